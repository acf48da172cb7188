//! A client creates files and keeps the leases of all of them. It acknowledges no reply, and never
//! watches for recalls. The masters' memory must stay bounded, and a normal mount must keep
//! working.

use crate::common::cluster::{Cluster, Options};
use crate::common::probe::{Peak, rss};
use crate::common::{identity, knob, need_fuse, turn};
use mooseng_core::ids::ROOT;
use mooseng_core::pb::{self, op::Op};
use mooseng_wire::{Pool, calls};
use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Most bytes by which the master's memory may grow. This allows for its tables, its log and its
/// caches.
const GROWTH_MAX: u64 = 600 << 20;
/// Operations in one call.
const BATCH: u64 = 200;
/// The masters end the session of a silent client after 10 s if another one waits.
const WAIT_MAX: Duration = Duration::from_secs(30);

struct Greedy {
    pool: Arc<Pool>,
    master: String,
    session: u64,
    next_seq: u64,
}

impl Greedy {
    async fn open(master: String, export: &str) -> Greedy {
        let pool = identity::pool(&identity::credential(export), 0);
        let host = "greedy".to_owned();
        let request = pb::OpenSessionRequest {
            client_nonce: 7,
            host,
            leases: true,
            acls: true,
            ..Default::default()
        };
        let wait = Duration::from_secs(10);
        let opened = pool.call::<calls::OpenSession>(&master, &request, vec![], wait).await;
        let session = opened.expect("the master is up").0.session;
        Greedy { pool, master, session, next_seq: 1 }
    }

    /// Carries out the operations, and confirms none of the replies.
    async fn run(&mut self, ops: Vec<Op>) -> pb::BatchReply {
        let first_seq = self.next_seq;
        self.next_seq += ops.len() as u64;
        let ops = ops.into_iter().map(|op| pb::Op { op: Some(op), ..pb::Op::default() }).collect();
        let batch =
            pb::Batch { session: self.session, first_seq, acked_seq: 0, ops, settles: false };
        let wait = Duration::from_secs(30);
        let done = self.pool.call::<calls::SubmitBatch>(&self.master, &batch, vec![], wait).await;
        done.expect("the master answers").0
    }

    /// Creates and holds files or directories in `parent`. Returns the inode of the first one.
    async fn make(&mut self, parent: u64, kind: pb::FileKind, names: Vec<String>) -> u64 {
        let count = names.len() as u32;
        let granted = self.run(vec![Op::AllocInodes(pb::AllocInodesOp { count })]).await;
        let first = granted.results[0].first_inode;
        let create = |(inode, name): (u64, String)| {
            let kind = kind.into();
            let name = name.into();
            let mode = 0o755;
            let hold = true;
            Op::Create(pb::CreateOp { parent, name, inode, kind, mode, hold, ..Default::default() })
        };
        let reply = self.run((first..).zip(names).map(create).collect()).await;
        let held = reply.results.iter().filter(|made| made.errno == 0 && made.holds).count();
        assert_eq!((reply.errno, held), (0, count as usize), "all are made and held");
        first
    }
}

/// With `MOOSENG_HELD_FILES=1000000` the client holds a million files.
#[test]
fn a_client_that_keeps_everything_harms_no_other() {
    let _turn = turn();
    need_fuse();
    let files = knob("MOOSENG_HELD_FILES", 10_000);
    let cluster = Cluster::start("greedy", Options::new(1, 2));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut greedy = runtime.block_on(Greedy::open(
        cluster.master_address(0),
        &cluster.export("all", "--volume / --root"),
    ));
    let dir = greedy.make(ROOT.get(), pb::FileKind::Directory, vec!["greedy".to_owned()]);
    let dir = runtime.block_on(dir);
    let mount = cluster.mount("mount");
    let master = cluster.masters[0].as_ref().unwrap().pid();
    let before = rss(master);
    let peak = Peak::of(master);
    for first in (0..files).step_by(BATCH as usize) {
        let names = (first..files.min(first + BATCH)).map(|number| format!("f{number}")).collect();
        runtime.block_on(greedy.make(dir, pb::FileKind::Regular, names));
        let path = mount.path(&format!("file{}", first / BATCH % 100));
        fs::write(&path, format!("{first}")).unwrap();
        assert_eq!(fs::read(&path).unwrap(), format!("{first}").as_bytes());
    }
    let grown = peak.end().saturating_sub(before);
    eprintln!("{files} held files: the master has grown by {} MiB", grown >> 20);
    assert!(grown < GROWTH_MAX, "the master has grown by {grown} bytes");
    // The client ignores recalls, so the masters end its session when the mount wants its
    // directory.
    let began = Instant::now();
    assert_eq!(fs::read_dir(mount.path("greedy")).unwrap().count() as u64, files);
    assert!(began.elapsed() < WAIT_MAX, "the mount had to wait for {:?}", began.elapsed());
    let late = runtime.block_on(greedy.run(vec![Op::Release(pb::ReleaseOp::default())]));
    assert_eq!(late.errno, libc::ESTALE, "the session is over");
}
