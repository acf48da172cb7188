//! How long a writer waits when the leader dies.
//!
//! `MOOSENG_TEST_FAILOVERS=20` kills 20 leaders. `MOOSENG_TEST_SESSIONS=500` connects as many other
//! clients over TLS.

use crate::common::cluster::{Cluster, Options};
use crate::common::{Stop, alone, knob, need_fuse, pause, until};
use mooseng_client::{Client, ClientConfig};
use mooseng_core::limits::Limits;
use std::fs::File;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn the_leader_dies_and_the_writer_hardly_notices() {
    let _turn = alone();
    need_fuse();
    let failovers = knob("MOOSENG_TEST_FAILOVERS", 5) as usize;
    let mut cluster = Cluster::start("failover", Options::new(3, 3));
    let mount = cluster.mount("mount");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _others = runtime.block_on(connect(&cluster, knob("MOOSENG_TEST_SESSIONS", 20)));
    let dir = mount.path("written");
    std::fs::create_dir(&dir).unwrap();
    let stop = AtomicBool::new(false);
    let longest = AtomicU64::new(0);
    let written = AtomicU64::new(0);
    let mut gaps = Vec::new();
    std::thread::scope(|scope| {
        let stopper = Stop(&stop);
        let writer = scope.spawn(|| {
            let mut last = Instant::now();
            while !stop.load(Relaxed) {
                let number = written.fetch_add(1, Relaxed);
                let mut file = File::create(dir.join(number.to_string()))?;
                file.write_all(&[1; 4096])?;
                file.sync_all()?;
                longest.fetch_max(last.elapsed().as_millis() as u64, Relaxed);
                last = Instant::now();
            }
            std::io::Result::Ok(())
        });
        for _ in 0..failovers {
            pause(1000);
            let leader = cluster.leader();
            longest.store(0, Relaxed);
            cluster.masters[leader].take().unwrap().kill();
            // The writer begins its next file after the leader's death, so this one needs another
            // leader.
            let next = written.load(Relaxed);
            until("the writer has written the next file", 5, || {
                (written.load(Relaxed) > next + 1).then_some(())
            });
            pause(500);
            gaps.push(longest.load(Relaxed));
            cluster.start_master(leader);
            cluster.wait_until_up();
        }
        drop(stopper);
        writer.join().unwrap().expect("the writer gets no error");
    });
    gaps.sort_unstable();
    let median = Duration::from_millis(gaps[gaps.len() / 2]);
    eprintln!("longest gap of each of {failovers} failovers, ms: {gaps:?}, median {median:?}");
    // A short run may share the machine with other programs, so it only shows that the writer does
    // not wait for a deadline. A long run (MOOSENG_TEST_FAILOVERS=20) checks the goals for
    // failover.
    let worst = *gaps.last().unwrap();
    assert!(worst < 5000, "{gaps:?} ms");
    if failovers >= 20 {
        assert!(median < Duration::from_secs(1), "median of {gaps:?} ms");
        assert!(worst < 2000, "{gaps:?} ms");
    }
}

async fn connect(cluster: &Cluster, count: u64) -> Vec<Arc<Client>> {
    let limits = Arc::new(Limits { local_sockets: false, ..Limits::production() });
    let config = ClientConfig {
        masters: vec![cluster.master_address(0)],
        cluster: None,
        host: "idle".into(),
        limits,
    };
    let mut clients = Vec::new();
    for _ in 0..count {
        clients
            .push(Client::connect(config.clone()).await.expect("the user's credential is found"));
    }
    clients
}
