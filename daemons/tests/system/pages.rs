//! Mappings and descriptors of one file agree, whichever way the descriptors take through the
//! kernel. Kernels differ in that: `.ci/old-kernel pages::` runs these tests on an old one.

use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::{need_fuse, pause, turn, until};
use memmap2::{Mmap, MmapMut};
use std::fs::{self, File, FileTimes, OpenOptions};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

#[test]
fn mappings_and_descriptors_agree() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("pages", Options::new(1, 2));
    let here = cluster.mount("here");
    let there = cluster.mount("there");
    for writer_first in [false, true] {
        a_store_takes_no_synced_write_back(&here, &there, writer_first);
    }
    every_readable_descriptor_can_be_mapped(&make(&here, "flags"));
    a_write_shows_although_its_time_is_set_back(&make(&here, "time"));
    a_file_that_is_renamed_over_a_cached_name_is_read_anew(&here, &there);
    unchecked_pages_show_synced_writes_of_another_mount(&here, &there);
    own_writes_keep_the_pages(&here);
    sizes_of_another_mount_show_beside_reads_and_writes(&here, &there);
}

#[test]
fn a_mapping_shows_writes_of_another_mount_without_shares() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("timed-pages", Options::new(1, 2).limit("share_blocks_max", 0));
    let here = cluster.mount("here");
    let there = cluster.mount("there");
    // SAFETY: no reference into the mapping lives across a write.
    let map = unsafe { Mmap::map(&File::open(make(&here, "file")).unwrap()) }.unwrap();
    assert_eq!(map[100], b'a');
    writer(&there.path("file")).write_all_at(b"B", 100).unwrap();
    until("the mapping shows the write", 10, || (map[100] == b'B').then_some(()));
}

fn make(mount: &Mount, name: &str) -> PathBuf {
    let mut file = File::create(mount.path(name)).unwrap();
    file.write_all(&[b'a'; 8192]).unwrap();
    file.sync_all().unwrap();
    mount.path(name)
}

fn writer(path: &Path) -> File {
    OpenOptions::new().write(true).open(path).unwrap()
}

fn byte(file: &File, at: u64) -> u8 {
    let mut found = [0];
    file.read_exact_at(&mut found, at).unwrap();
    found[0]
}

fn a_store_takes_no_synced_write_back(here: &Mount, there: &Mount, writer_first: bool) {
    let name = format!("stored-{writer_first}");
    let path = make(here, &name);
    let first = writer_first.then(|| writer(&path));
    let mapped = OpenOptions::new().read(true).write(true).open(&path).unwrap();
    let writer = first.unwrap_or_else(|| writer(&path));
    // SAFETY: no reference into the mapping lives across a write.
    let mut map = unsafe { MmapMut::map_mut(&mapped) }.unwrap();
    map[1] = b'D';
    writer.write_all_at(b"B", 100).unwrap();
    writer.sync_all().unwrap();
    assert_eq!((map[1], map[100]), (b'D', b'B'), "in the mapping");
    map[0] = b'M';
    map.flush().unwrap();
    let stored = fs::read(there.path(&name)).unwrap();
    assert_eq!((stored[0], stored[1], stored[100]), (b'M', b'D', b'B'), "on another mount");
}

/// Neither a mapping nor sendfile(2), which splices, makes the kernel check the file's attributes.
fn unchecked_pages_show_synced_writes_of_another_mount(here: &Mount, there: &Mount) {
    let [mapped, sent] = ["mapped", "sent"].map(|name| File::open(make(here, name)).unwrap());
    let writers = ["mapped", "sent"].map(|name| writer(&there.path(name)));
    // SAFETY: no reference into the mapping lives across a write.
    let map = unsafe { Mmap::map(&mapped) }.unwrap();
    let (socket, mut peer) = UnixStream::pair().unwrap();
    for round in b'a'..=b'z' {
        let mut found = [0];
        assert_eq!(rustix::fs::sendfile(&socket, &sent, Some(&mut 5_000), 1), Ok(1));
        peer.read_exact(&mut found).unwrap();
        assert_eq!((map[5_000], found[0]), (round, round), "in the mapping, and by sendfile");
        for writer in &writers {
            writer.write_all_at(&[round + 1], 5_000).unwrap();
            writer.sync_all().unwrap();
        }
    }
}

fn own_writes_keep_the_pages(here: &Mount) {
    let path = make(here, "kept");
    let reads = || here.stats()["requests"]["read"].as_u64().unwrap();
    let mut first = None;
    for round in 0..10 {
        let file = OpenOptions::new().read(true).write(true).open(&path).unwrap();
        file.write_all_at(&[round], 100).unwrap();
        file.sync_all().unwrap();
        assert_eq!((byte(&file, 100), byte(&file, 5_000)), (round, b'a'));
        assert_eq!(reads(), *first.get_or_insert_with(reads), "requests for pages");
    }
}

/// Each write makes the kernel ignore the sizes in the answers that are under way. The file never
/// has a zero.
fn sizes_of_another_mount_show_beside_reads_and_writes(here: &Mount, there: &Mount) {
    let file = OpenOptions::new().read(true).write(true).open(make(here, "resized")).unwrap();
    let other = writer(&there.path("resized"));
    let is_over = AtomicBool::new(false);
    let tail = || {
        let mut found = vec![0; 20_000];
        let len = loop {
            match file.read_at(&mut found, 8_192) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => break read.unwrap(),
            }
        };
        found.truncate(len);
        found
    };
    let repeat = |step: &dyn Fn()| {
        while !is_over.load(Ordering::Relaxed) {
            step();
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| repeat(&|| file.write_all_at(&[b'a'; 4096], 0).unwrap()));
        scope.spawn(|| repeat(&|| assert!(!tail().contains(&0), "a read shows zeros")));
        let resizes = scope.spawn(|| {
            for round in 1..=4 {
                other.write_all_at(&[round; 10_001], 8_192).unwrap();
                other.sync_all().unwrap();
                assert!(tail() == [round; 10_001], "after the write");
                other.set_len(8_200).unwrap();
                assert!(tail() == [round; 8], "after the truncation");
            }
        });
        let outcome = resizes.join();
        is_over.store(true, Ordering::Relaxed);
        outcome.unwrap();
    });
}

fn every_readable_descriptor_can_be_mapped(path: &Path) {
    for flag in [libc::O_APPEND, libc::O_DIRECT] {
        let file = OpenOptions::new().read(true).write(true).custom_flags(flag).open(path).unwrap();
        // SAFETY: the file does not change meanwhile.
        assert_eq!(unsafe { Mmap::map(&file) }.unwrap()[5], b'a');
    }
}

/// The mtime then does not show the change.
fn set_time_back(file: &File, change: impl FnOnce()) {
    let old = file.metadata().unwrap().modified().unwrap();
    change();
    file.set_times(FileTimes::new().set_modified(old)).unwrap();
}

fn a_write_shows_although_its_time_is_set_back(path: &Path) {
    let writer = writer(path);
    let reader = File::open(path).unwrap();
    assert_eq!(byte(&reader, 100), b'a');
    set_time_back(&writer, || writer.write_all_at(b"B", 100).unwrap());
    assert_eq!(byte(&reader, 100), b'B');
}

/// The kernel sends FORGET for the open file when it finds it under the other name.
fn a_file_that_is_renamed_over_a_cached_name_is_read_anew(here: &Mount, there: &Mount) {
    let reader = File::open(make(here, "first")).unwrap();
    make(here, "second");
    assert_eq!(byte(&reader, 100), b'a');
    fs::rename(there.path("first"), there.path("second")).unwrap();
    // Longer than a mount caches names and attributes.
    pause(1_200);
    fs::metadata(here.path("second")).unwrap();
    assert_eq!(byte(&reader, 100), b'a');
    let writer = writer(&there.path("second"));
    set_time_back(&writer, || writer.write_all_at(b"B", 100).unwrap());
    drop(writer);
    pause(1_200);
    assert_eq!(byte(&reader, 100), b'B');
}
