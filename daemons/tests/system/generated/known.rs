//! Programs of the generator's kind that are written out, because each has lost data or hung.

use super::mapping::Mapping;
use super::program::{Verb, Way};
use super::{calls, transfer};
use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::forked::is_apart;
use crate::common::{need_fuse, until};
use libc::{O_APPEND, O_CREAT, O_DIRECT, O_DSYNC, O_RDONLY, O_RDWR, O_WRONLY};
use rustix::fs::{SeekFrom, fstat, fsync, ftruncate};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

const MIB: usize = 1 << 20;

/// Runs a test in a process of its own, because the close in another test's child would write dirty
/// pages back.
fn on_two_mounts(name: &str, test: impl FnOnce(&Cluster, &Mount, &Mount)) {
    if is_apart(&format!("generated::known::{name}")) {
        need_fuse();
        let cluster = Cluster::start("known", Options::new(1, 2));
        test(&cluster, &cluster.mount("here"), &cluster.mount("there"));
    }
}

fn open(mount: &Mount, name: &str, flags: i32) -> OwnedFd {
    calls::open(&mount.path(name), flags | O_CREAT).unwrap()
}

fn synced(mount: &Mount, name: &str, bytes: &[u8]) {
    let fd = open(mount, name, O_WRONLY);
    assert_eq!(transfer::write(&fd, Way::Positioned, 0, bytes), Ok(bytes.len()));
    fsync(&fd).unwrap();
}

#[test]
fn a_failed_direct_write_cuts_nothing_off() {
    on_two_mounts("a_failed_direct_write_cuts_nothing_off", |cluster, here, there| {
        let theirs = vec![b'B'; MIB];
        let ours = vec![b'a'; MIB];
        cluster.admin("volume create /full");
        cluster.admin("quota /full --bytes 2M");
        for (name, flags) in [("full/refused", O_DIRECT | O_DSYNC), ("bad", O_DIRECT)] {
            let fd = open(here, name, O_RDWR | flags);
            synced(there, name, &theirs);
            let written = match name {
                "bad" => transfer::write_bad_buffer(&fd, Way::Aio, MIB, &ours, 0),
                _ => transfer::write(&fd, Way::Aio, 4 * MIB, &ours.repeat(3)),
            };
            // Linux 6.1 reports the part that has fitted into the quota, and not the error of the
            // next one.
            let is_short = name != "bad" && written == Ok(MIB);
            assert!(written.is_err() || is_short, "{name}: {written:?}");
            assert!(transfer::content(&there.path(name)).unwrap().starts_with(&theirs), "{name}");
            ftruncate(&fd, 0).unwrap();
            assert_eq!(
                there.path(name).metadata().unwrap().len(),
                0,
                "a program's truncation cuts"
            );
        }
    });
}

/// Runs `work`, and meanwhile direct writes behind the end of the file that fail before the mount
/// gets them.
fn beside_failures(mount: &Mount, name: &str, work: impl FnOnce() + Send) {
    let fd = open(mount, name, O_RDWR | O_DIRECT);
    std::thread::scope(|scope| {
        let work = scope.spawn(work);
        while !work.is_finished() {
            transfer::write_bad_buffer(&fd, Way::Aio, 64 * MIB, &[0; 4096], 0).unwrap_err();
        }
    });
}

#[test]
fn failing_writes_undo_no_change_at_the_same_time() {
    const RECORDS: usize = 40;
    on_two_mounts("failing_writes_undo_no_change_at_the_same_time", |_, here, there| {
        let append = |log: OwnedFd| {
            for _ in 0..RECORDS {
                assert_eq!(rustix::io::write(&log, b"record\n"), Ok(7));
                fsync(&log).unwrap();
            }
        };
        let logs = [here, there].map(|mount| open(mount, "log", O_WRONLY | O_APPEND));
        beside_failures(here, "log", || {
            std::thread::scope(|scope| drop(logs.map(|log| scope.spawn(|| append(log)))));
        });
        assert_eq!(transfer::content(&there.path("log")).unwrap().len(), 2 * RECORDS * 7);
        let fd = open(there, "resized", O_WRONLY);
        beside_failures(here, "resized", || {
            for size in [MIB as u64, 4096].repeat(20) {
                ftruncate(&fd, size).unwrap();
                crate::common::pause(10);
                assert_eq!(fstat(&fd).unwrap().st_size as u64, size);
            }
        });
    });
}

#[test]
fn a_dirty_mapping_undoes_no_truncation() {
    on_two_mounts("a_dirty_mapping_undoes_no_truncation", |_, here, there| {
        synced(there, "file", &vec![b'a'; MIB]);
        let map = Mapping::new(&open(here, "file", O_RDWR), O_RDWR, true).unwrap();
        map.store(0, b"M").and_then(|()| map.store(MIB - 1, b"M")).unwrap();
        ftruncate(open(there, "file", O_WRONLY), 2).unwrap();
        map.sync().unwrap();
        assert_eq!(transfer::content(&there.path("file")).unwrap(), b"Ma");
    });
}

#[test]
fn a_truncation_beside_a_dirty_mapping_ends() {
    static ROUNDS: AtomicU32 = AtomicU32::new(0);
    const LAST: u32 = 400;
    on_two_mounts("a_truncation_beside_a_dirty_mapping_ends", |_, here, _| {
        synced(here, "file", &vec![b'a'; 65_536]);
        let fd = open(here, "file", O_RDWR);
        let reads = [(); 2].map(|()| {
            let reader = open(here, "file", O_RDONLY);
            std::thread::spawn(move || {
                while ROUNDS.load(Relaxed) < LAST {
                    calls::drop_cache(&reader).unwrap();
                    transfer::read(&reader, Way::Positioned, 0, 65_536).unwrap();
                    crate::common::pause(1);
                }
            })
        });
        let truncates = std::thread::spawn(move || {
            // SAFETY: no reference into the mapping lives across a truncation, and its first byte
            // stays in the file.
            let mut map = unsafe { memmap2::MmapMut::map_mut(&fd) }.unwrap();
            while ROUNDS.fetch_add(1, Relaxed) < LAST {
                for size in [100, 65_536] {
                    map[0] = b'M';
                    ftruncate(&fd, size).unwrap();
                }
                transfer::write(&fd, Way::Positioned, 100, &vec![b'y'; 60_000]).unwrap();
                fsync(&fd).unwrap();
            }
        });
        until("the truncations end", 120, || truncates.is_finished().then_some(()));
        reads.into_iter().chain([truncates]).for_each(|thread| thread.join().unwrap());
    });
}

#[test]
fn the_mapping_of_any_descriptor_shows_another_mount_s_write() {
    on_two_mounts("the_mapping_of_any_descriptor_shows_another_mount_s_write", |_, here, there| {
        for flags in [O_APPEND, O_DIRECT] {
            synced(there, "file", b"old old");
            let fd = open(here, "file", O_RDWR | flags);
            let map = Mapping::new(&fd, O_RDWR, true).unwrap();
            assert_eq!(map.load(0, 7).unwrap(), b"old old");
            synced(there, "file", b"new");
            map.store(6, b"!").and_then(|()| map.sync()).unwrap();
            assert_eq!(transfer::content(&there.path("file")).unwrap(), b"new ol!", "{flags:#o}");
        }
    });
}

#[test]
fn a_hole_that_a_mapping_has_filled_is_data() {
    on_two_mounts("a_hole_that_a_mapping_has_filled_is_data", |_, here, _| {
        for name in ["sought", "counted"] {
            let fd = open(here, name, O_RDWR);
            ftruncate(&fd, 2 * MIB as u64).unwrap();
            let map = Mapping::new(&fd, O_RDWR, true).unwrap();
            map.store(MIB, b"data").unwrap();
            if name == "counted" {
                assert!(fstat(&fd).unwrap().st_blocks > 0);
            }
            assert_eq!(calls::seek(&fd, SeekFrom::Data(0)), Ok(MIB), "{name}");
        }
    });
}

#[test]
fn every_way_to_read_finds_another_mount_s_size() {
    on_two_mounts("every_way_to_read_finds_another_mount_s_size", |_, here, there| {
        let direct = open(here, "file", O_RDONLY | O_DIRECT);
        let paged = open(here, "file", O_RDWR);
        let grown = |pages: usize| {
            synced(there, "file", &vec![b'a'; pages * 4096]);
            Ok(pages * 4096)
        };
        let found = |fd, way| transfer::read(fd, way, 0, MIB).map(|bytes| bytes.len());
        assert_eq!(grown(1), found(&direct, Way::Aio));
        assert_eq!(grown(2), found(&paged, Way::Sendfile));
        let copy = open(here, "copy", O_WRONLY);
        assert_eq!(grown(3), transfer::copy((&paged, 0), (&copy, 0), MIB));
        ftruncate(open(there, "file", O_WRONLY), 2).unwrap();
        transfer::write(&paged, Way::RwfAppend, 0, b"!").unwrap();
        assert_eq!(transfer::content(&here.path("file")).unwrap(), b"aa!", "after a truncation");
    });
}

#[test]
fn a_hole_beside_a_dirty_mapping_leaves_no_wrong_page() {
    on_two_mounts("a_hole_beside_a_dirty_mapping_leaves_no_wrong_page", |_, here, there| {
        synced(here, "file", &[b'a'; 8192]);
        let fd = open(here, "file", O_RDWR);
        let map = Mapping::new(&fd, O_RDWR, true).unwrap();
        for round in 0..100 {
            map.store(0, &[b'a'; 8192]).and_then(|()| map.sync()).unwrap();
            std::thread::scope(|scope| {
                let punch = scope.spawn(|| calls::allocate(&fd, Verb::PunchHole, 1000, 5000));
                while !punch.is_finished() {
                    // Unlike msync, this writes the pages back without the inode's lock.
                    map.store(0, b"M").and_then(|()| calls::drop_cache(&fd)).unwrap();
                }
                punch.join().unwrap().unwrap();
            });
            fsync(&fd).unwrap();
            let stored = transfer::content(&there.path("file")).unwrap();
            until(&format!("the mounts agree in round {round}"), 5, || {
                (map.load(0, 8192).unwrap() == stored).then_some(())
            });
        }
    });
}
