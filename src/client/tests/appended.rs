//! When the kernel gets the new size of a file to which a program has appended.

use super::cluster::Cluster;
use super::*;
use crate::SetAttr;
use crate::kernel::{
    Call, Caller, Dropping, Frontend, KernelCache, NameChange, Probing, ReadRequest, Request,
    Route, WriteRequest,
};
use mooseng_core::limits::Limits;
use mooseng_core::seam::Mutex;
use std::time::Duration;

/// A fake kernel whose cache invalidations complete at once. It records from which offsets on it
/// has dropped pages.
#[derive(Default)]
struct Kernel(Mutex<Vec<u64>>);

impl KernelCache for Kernel {
    fn drop_attributes(&self, _: InodeId) {}

    fn drop_pages(&self, _: InodeId, bytes: std::ops::Range<u64>) -> Dropping {
        self.0.lock().push(bytes.start);
        Box::pin(std::future::ready(()))
    }

    fn probe_size(&self, _: InodeId, _: usize) -> Probing {
        Box::pin(std::future::ready(None))
    }

    fn raise_size(&self, _: InodeId, _: u64) -> Dropping {
        Box::pin(std::future::ready(()))
    }

    fn drop_names(&self, _: InodeId, _: Vec<(bytes::Bytes, NameChange)>) -> Dropping {
        Box::pin(std::future::ready(()))
    }
}

/// A cluster whose clients cache attributes for longer than a test takes. It grants no shares,
/// whose notices would bring the kernel up to date before the tests' own requests do.
pub fn cluster(name: &str) -> Cluster {
    let limits =
        Limits { attr_ttl: Duration::from_secs(60), share_blocks_max: 0, ..Limits::tiny() };
    Cluster::with(name, 1, 2, (1, 1), limits)
}

pub fn frontend(client: &Arc<Client>) -> Frontend {
    let frontend =
        Frontend::new(client.clone(), Duration::from_secs(1), Arc::new(Kernel::default()));
    frontend.allow_direct_io();
    frontend
}

/// Opens a file and reads its only page. Returns a call for further requests, and the handle.
pub async fn read_page(frontend: &Frontend, ino: InodeId, content: &[u8]) -> (Call, Handle) {
    let call = frontend.begin(Caller { thread: 1, user: 0 }, Request::Other, ino);
    let file = frontend.open(call, libc::O_RDWR).await.unwrap();
    let read = ReadRequest { handle: file.handle, off: 0, len: 4096, for_pages: true };
    let page = match frontend.read_cached(call, read) {
        Some(page) => page,
        None => frontend.read(call, read).await.unwrap(),
    };
    assert_eq!(page.concat(), content);
    (call, file.handle)
}

/// The size that the kernel gets without waiting.
pub fn size_now(frontend: &Frontend, call: Call) -> Option<u64> {
    frontend.getattr_cached(call).map(|found| found.unwrap().attr.size)
}

#[test]
fn only_what_other_mounts_append_costs_the_page_with_the_old_end() {
    let cluster = cluster("grown");
    let a = cluster.mount();
    let b = cluster.mount();
    cluster.block_on(async {
        let kernel = Arc::new(Kernel::default());
        let frontend = Frontend::new(a.clone(), Duration::from_secs(1), kernel.clone());
        let (ino, ours) = create(&a, "f").await;
        write(&a, ours, 0, b"old").await.unwrap();
        let (call, handle) = read_page(&frontend, ino, b"old").await;
        // The open has dropped what the kernel may have had before.
        kernel.0.lock().clear();
        let request =
            WriteRequest { flags: libc::O_RDWR, route: Route::Pages, clears_setid: false };
        let writes = frontend.begin(call.caller, Request::Write, ino);
        let writing = frontend.begin_write(writes, handle, request);
        let written = frontend.write_buffered(writing, 3, b" and new").expect("there is room");
        assert_eq!(written.now(), Some(Ok(8)));
        assert_eq!(size_now(&frontend, call), Some(11), "the kernel has these bytes");

        a.fsync(ours, false).await.unwrap();
        let (_, theirs) = open(&b, "f", libc::O_RDWR).await;
        read_page(&frontend, ino, b"old and new").await;
        write(&b, theirs, 11, b"er").await.unwrap();
        b.fsync(theirs, false).await.unwrap();
        assert_eq!(*kernel.0.lock(), [0; 0]);
        let mode = SetAttr { mode: Some(0o600), ..SetAttr::default() };
        assert_eq!(frontend.setattr(call, mode).await.unwrap().attr.size, 13);
        assert!(kernel.0.lock().iter().any(|from| *from <= 11), "before the kernel has the size");
    });
}
