//! A disk whose reads and writes hang, beside one that works.

use super::*;
use futures_util::future::join_all;
use mooseng_core::seam::real::WatchedDisk;
use mooseng_core::seam::{Condvar, DiskFile, Mutex};
use std::io;

/// Makes a disk hang: while the gate is shut, calls of the disk wait here.
#[derive(Default)]
struct Gate {
    state: Mutex<GateState>,
    changed: Condvar,
}

#[derive(Default)]
struct GateState {
    is_shut: bool,
    /// Number of calls that wait.
    waiting: usize,
}

impl Gate {
    fn shut(&self) {
        self.state.lock().is_shut = true;
    }

    fn open(&self) {
        self.state.lock().is_shut = false;
        self.changed.notify_all();
    }

    fn waiting(&self) -> usize {
        self.state.lock().waiting
    }

    fn pass(&self) {
        let mut state = self.state.lock();
        state.waiting += 1;
        while state.is_shut {
            self.changed.wait(&mut state);
        }
        state.waiting -= 1;
    }
}

struct HangingFile {
    inner: Arc<dyn DiskFile>,
    gate: Arc<Gate>,
}

impl DiskFile for HangingFile {
    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.gate.pass();
        self.inner.read_at(offset, buf)
    }

    fn write_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        self.gate.pass();
        self.inner.write_at(offset, buf)
    }

    fn write_vectored_at(&self, offset: u64, bufs: &[&[u8]]) -> io::Result<()> {
        self.gate.pass();
        self.inner.write_vectored_at(offset, bufs)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.gate.pass();
        self.inner.sync_data()
    }

    fn writeback_hint(&self, offset: u64, len: u64) {
        self.inner.writeback_hint(offset, len);
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.inner.set_len(len)
    }

    fn reserve(&self, len: u64) -> io::Result<()> {
        self.inner.reserve(len)
    }

    fn punch_hole(&self, offset: u64, len: u64) -> io::Result<()> {
        self.inner.punch_hole(offset, len)
    }

    fn map(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        self.gate.pass();
        self.inner.map(offset, len)
    }

    fn read_resident(&self, offset: u64, len: usize) -> Option<Bytes> {
        self.inner.read_resident(offset, len)
    }
}

/// Starts a chunkserver with two disks and stores a replica of one block on each. The gate makes
/// the first disk hang.
async fn two_disks(pool: &Arc<Pool>) -> (Node, Arc<Gate>, [ReplicaId; 2]) {
    let dir = TempDir::new();
    let gate = Arc::new(Gate::default());
    let mut config = config(&[]);
    let limits = Arc::get_mut(&mut config.limits).expect("not shared yet");
    limits.scrub_period = Duration::from_secs(3600);
    limits.receive_bytes_max = 5 << 20;
    limits.store_queue_bytes_max = 6 << 20;
    let mut hanging = WatchedDisk::new(dir.disk("disk0"));
    let of_files = gate.clone();
    hanging.wrap = Box::new(move |inner| Arc::new(HangingFile { inner, gate: of_files.clone() }));
    let disks: Vec<Arc<dyn Disk>> = vec![Arc::new(hanging), dir.disk("disk1")];
    let server = Chunkserver::start(config, disks).await.expect("starts");
    let address = server.local_addr().to_string();
    let mut found = [None, None];
    for chunk in 1..=64 {
        let id = copy_id(chunk);
        append(pool, &address, id, 0, &noise(chunk, BLOCK_BYTES), true).await.expect("appended");
        let on_first = dir.disk("disk0").list(&format!("chunks/{chunk:02x}"));
        let on_first = on_first.is_ok_and(|names| !names.is_empty());
        found[usize::from(!on_first)].get_or_insert(id);
        if found.iter().all(Option::is_some) {
            break;
        }
    }
    let [Some(first), Some(second)] = found else {
        panic!("all replicas are on one disk: {found:?}")
    };
    (Node { dir, disks: 2, server, address }, gate, [first, second])
}

/// Appends for a hanging disk take no more memory than its queue may hold, so appends for another
/// disk still succeed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_hangs_leaves_memory_to_the_others() {
    let pool = pool();
    let (node, gate, [hangs, works]) = two_disks(&pool).await;
    gate.shut();
    let long = noise(7, 2 << 20);
    let append_to = |id: ReplicaId| {
        let pool = pool.clone();
        let address = node.address.clone();
        let long = long.clone();
        async move { append(&pool, &address, id, BLOCK, &long, true).await.map(|a| a.length) }
    };
    let three = tokio::spawn(join_all((0..3).map(|_| append_to(hangs))));
    let quick = Duration::from_secs(4);
    // One of the three appends hangs in a disk call. The other two wait in the queue.
    while gate.waiting() == 0 || node.server.metrics().pending < 2 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let refused = tokio::time::timeout(quick, append_to(hangs)).await;
    assert_eq!(refused, Ok(Err(RefusalCode::Busy)), "the queue of the hanging disk is full");
    let whole = BLOCK + long.len() as u64;
    assert_eq!(tokio::time::timeout(quick, append_to(works)).await, Ok(Ok(whole)));
    gate.open();
    assert_eq!(three.await.expect("ends"), vec![Ok(whole); 3], "one append and its two duplicates");
    node.server.stop().await;
}

/// Only a few of the server's threads for blocking work may wait for one disk, because the other
/// disks need the rest.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_hangs_blocks_few_threads() {
    let pool = pool();
    let (node, gate, [hangs, works]) = two_disks(&pool).await;
    gate.shut();
    let checks = (0..100).map(|_| {
        let pool = pool.clone();
        let address = node.address.clone();
        async move { stat(&pool, &address, hangs, true).await }
    });
    let checks = tokio::spawn(join_all(checks));
    while gate.waiting() == 0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(gate.waiting() <= 32, "{} calls wait for one disk", gate.waiting());
    assert!(!stat(&pool, &node.address, works, true).await.corrupt);
    gate.open();
    assert!(checks.await.expect("end").iter().all(|state| state.present && !state.corrupt));
    node.server.stop().await;
}
