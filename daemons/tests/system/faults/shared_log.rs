//! Programs on several mounts append to one file while the leader dies.
//!
//! `MOOSENG_TEST_RECORDS=100000 MOOSENG_TEST_FAILOVERS=5` makes it a long run.

use crate::common::cluster::{Cluster, Options};
use crate::common::{knob, need_fuse, turn, until};
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const MOUNTS: u64 = 4;

/// A line that names its mount and its number. Now and then one is longer than an inline piece.
fn record(mount: u64, number: u64) -> String {
    let len = if number % 499 == 498 { 9_000 } else { number * 7 % 90 };
    format!("{mount} {number} {}\n", "x".repeat(len as usize))
}

/// Each mount appends in another way: with O_DSYNC, with a close after some records, with a read of
/// the file's end after some records, or with an fsync. Returns the reads, each with its offset.
fn append(path: &Path, mount: u64, records: u64, written: &AtomicU64) -> Vec<(usize, Vec<u8>)> {
    let flags = if mount == 0 { libc::O_DSYNC } else { 0 };
    let open = || {
        let mut options = OpenOptions::new();
        options.read(mount == 3).append(true).create(true).custom_flags(flags).open(path).unwrap()
    };
    let mut file = open();
    let reader = fs::File::open(path).unwrap();
    let mut reads = Vec::new();
    for number in 0..records {
        let record = record(mount, number);
        assert_eq!(file.write(record.as_bytes()).unwrap(), record.len());
        written.fetch_add(1, Relaxed);
        match mount {
            1 if number % 3 == 0 => file = open(),
            2 if number % 50 == 0 => {
                let off = reader.metadata().unwrap().len().saturating_sub(100);
                let mut found = vec![0; 200];
                let len = reader.read_at(&mut found, off).unwrap();
                found.truncate(len);
                reads.push((off as usize, found));
            }
            3 if number % 3 == 0 => file.sync_data().unwrap(),
            _ => {}
        }
    }
    file.sync_all().unwrap();
    reads
}

#[test]
fn each_record_of_four_mounts_is_there_once_and_in_order_although_the_leader_dies() {
    let _turn = turn();
    need_fuse();
    let records = knob("MOOSENG_TEST_RECORDS", 2_000) / MOUNTS;
    let failovers = knob("MOOSENG_TEST_FAILOVERS", 1);
    let mut cluster = Cluster::start("shared-log", Options::new(3, 3));
    let mounts: Vec<_> = (0..MOUNTS).map(|number| cluster.mount(&format!("m{number}"))).collect();
    let written = [(); MOUNTS as usize].map(|()| AtomicU64::new(0));
    let reads = std::thread::scope(|scope| {
        let writers = (0..).zip(mounts.iter().zip(&written)).map(|(number, (mount, written))| {
            let path = mount.path("log");
            scope.spawn(move || append(&path, number, records, written))
        });
        let writers: Vec<_> = writers.collect();
        for done in 1..=failovers {
            // The first mount is the slowest, so it still appends at each failover.
            let due = records * done / (failovers + 1) / 3;
            until("enough records", 300, || {
                written.iter().all(|count| count.load(Relaxed) >= due).then_some(())
            });
            let leader = cluster.leader();
            cluster.masters[leader].take().unwrap().kill();
            eprintln!("leader killed after {written:?} records");
            cluster.start_master(leader);
            cluster.wait_until_up();
        }
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect::<Vec<_>>()
    });
    let content = fs::read_to_string(mounts[1].path("log")).unwrap();
    let mut next = [0; MOUNTS as usize];
    for line in content.split_inclusive('\n') {
        let mount: usize = line[..1].parse().unwrap_or_else(|_| panic!("torn record {line:?}"));
        assert_eq!(line, record(mount as u64, next[mount]));
        next[mount] += 1;
    }
    assert_eq!(next, [records; MOUNTS as usize]);
    for (off, found) in reads {
        assert!(content.as_bytes()[off..].starts_with(&found), "the bytes at {off} have moved");
    }
}
