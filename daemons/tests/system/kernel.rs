//! What the kernel does by itself: it writes mapped pages back, cuts large writes into pieces, and
//! caches pages, and also the names and attributes of listings.

use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::forked::is_apart;
use crate::common::{aio, need_fuse, pause, turn};
use rustix::fs::{FileType, Mode};
use rustix::process::Signal;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::process::Command;

#[test]
fn what_the_kernel_does_by_itself_is_done_right() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("kernel", Options::new(1, 2));
    let mount = cluster.mount("mount");
    pages_of_an_appending_descriptor_stay_where_they_are(&mount.dir);
    a_large_asynchronous_append_is_in_order(&mount.dir);
    a_listing_brings_no_old_attributes_back(&mount.dir);
    removed_files_have_no_links_while_they_are_open(&mount.dir);
}

/// When a session expires, its uncommitted data is lost, but is still in the kernel's page cache.
/// The kernel keeps the pages, because the file's version has not changed, so the mount must make
/// the kernel drop them.
#[test]
fn what_was_lost_is_not_read_from_memory() {
    if !is_apart("kernel::what_was_lost_is_not_read_from_memory") {
        return;
    }
    let cluster = cluster_with_short_sessions("lost");
    let mount = cluster.mount("mount");
    let file = lose_a_write(&mount, "file");
    file.sync_all().unwrap_err();
    drop(file);
    is_as_before(&fs::read(mount.path("file")).unwrap());

    // A program that has the file open already reads the right bytes once it has a lock.
    let file = lose_a_write(&mount, "locked");
    file.sync_all().unwrap_err();
    file.lock().unwrap();
    let mut found = [0; 8192];
    file.read_exact_at(&mut found, 0).unwrap();
    is_as_before(&found);
}

fn is_as_before(found: &[u8]) {
    let is_whole = found == [b'a'; 8192];
    assert!(is_whole, "{} bytes are there, the first is {:?}", found.len(), found.first());
}

/// A child process inherits the descriptors and closes them when it starts its program. The kernel
/// ignores the errors of those closes, so they must not count as the report of a loss.
#[test]
fn a_child_process_hides_no_loss_from_its_parent() {
    if !is_apart("kernel::a_child_process_hides_no_loss_from_its_parent") {
        return;
    }
    let cluster = cluster_with_short_sessions("child");
    let mount = cluster.mount("mount");
    let start_child = || assert!(Command::new("true").status().unwrap().success());
    let file = lose_a_write(&mount, "synced");
    start_child();
    assert_eq!(file.sync_all().unwrap_err().raw_os_error(), Some(libc::EIO));
    file.sync_all().expect("fsync reports a loss once");

    let file = lose_a_write(&mount, "damaged");
    start_child();
    drop(file);
    let renamed = fs::rename(mount.path("damaged"), mount.path("synced"));
    assert_eq!(renamed.unwrap_err().raw_os_error(), Some(libc::EIO));
}

fn cluster_with_short_sessions(name: &str) -> Cluster {
    need_fuse();
    let options = Options::new(1, 2).limit("session_ttl_ms", 2_000).limit("keepalive_ms", 400);
    Cluster::start(name, options.limit("dirty_age_ms_max", 60_000))
}

/// Makes a file of synced `a`s and overwrites them. Then the mount is stopped until its session has
/// expired, so the file loses the new bytes. The caller must run apart: the close in a child process of
/// another test would commit the bytes.
fn lose_a_write(mount: &Mount, name: &str) -> File {
    // A session that has lost a lock is not resumed.
    let locked = File::create(mount.path("lock")).unwrap();
    locked.lock().unwrap();
    fs::write(mount.path(name), [b'a'; 8192]).unwrap();
    let mut file = OpenOptions::new().read(true).write(true).open(mount.path(name)).unwrap();
    file.sync_all().unwrap();
    // Now the kernel knows the current version of the file, so a lock finds nothing outdated.
    file.metadata().unwrap();
    file.write_all(&[b'b'; 8192]).unwrap();
    let daemon = mount.daemon.as_ref().unwrap();
    daemon.signal(Signal::STOP);
    pause(5_000);
    daemon.signal(Signal::CONT);
    file
}

/// A removed pipe or directory shows 0 links while it is in use. The mount cannot tell whether it
/// is: the kernel opens pipes by itself, and a directory may be a working directory.
fn removed_files_have_no_links_while_they_are_open(dir: &Path) {
    let pipe = dir.join("pipe");
    let held = dir.join("held");
    rustix::fs::mknodat(rustix::fs::CWD, &pipe, FileType::Fifo, Mode::RWXU, 0).unwrap();
    fs::create_dir(&held).unwrap();
    let pipe_file = OpenOptions::new().read(true).write(true).open(&pipe).unwrap();
    let held_file = File::open(&held).unwrap();
    fs::remove_file(&pipe).unwrap();
    fs::remove_dir(&held).unwrap();
    // Longer than the kernel uses attributes without asking the mount.
    std::thread::sleep(std::time::Duration::from_millis(1_500));
    assert_eq!(pipe_file.metadata().unwrap().nlink(), 0);
    assert_eq!(held_file.metadata().unwrap().nlink(), 0);
}

/// The kernel writes the pages of a shared mapping back through a descriptor with O_APPEND. The
/// mount must not append them.
fn pages_of_an_appending_descriptor_stay_where_they_are(dir: &Path) {
    let path = dir.join("mapped");
    fs::write(&path, vec![b'a'; 10_000]).unwrap();
    let file = OpenOptions::new().read(true).append(true).open(&path).unwrap();
    // SAFETY: no other process has the file open.
    let mut map = unsafe { memmap2::MmapMut::map_mut(&file) }.unwrap();
    map[0] = b'b';
    map[9_999] = b'c';
    map.flush().unwrap();
    drop((map, file));
    let found = fs::read(&path).unwrap();
    assert_eq!((found.len(), found[0], found[1], found[9_999]), (10_000, b'b', b'a', b'c'));
}

/// The kernel cuts a large append into pieces. The mount must store them in order, although several
/// threads serve it.
fn a_large_asynchronous_append_is_in_order(dir: &Path) {
    const PIECE: usize = 1 << 20;
    let path = dir.join("appended");
    let bytes: Vec<u8> = (0..8).flat_map(|piece| vec![piece; PIECE]).collect();
    for round in 0..10 {
        let file = OpenOptions::new().append(true).create(true).open(&path).unwrap();
        assert_eq!(aio::write(&file, &bytes), bytes.len() as i64);
        drop(file);
        let found = fs::read(&path).unwrap();
        let pieces: Vec<u8> = found.chunks(PIECE).map(|piece| piece[0]).collect();
        assert!(found == bytes, "round {round}: pieces {pieces:?}");
        fs::remove_file(&path).unwrap();
    }
}

/// A program reads a directory slowly while files in it are removed and written. The names and
/// attributes that the kernel takes from the listing must not replace newer ones.
fn a_listing_brings_no_old_attributes_back(dir: &Path) {
    let dir = dir.join("listed");
    fs::create_dir(&dir).unwrap();
    let name = |number: usize| dir.join(format!("a-rather-long-name-so-that-few-fit-{number:04}"));
    for number in 0..400 {
        fs::write(name(number), b"1").unwrap();
    }
    // After this call the kernel asks for attributes together with the names.
    fs::metadata(name(0)).unwrap();
    let mut listing = fs::read_dir(&dir).unwrap();
    listing.next().unwrap().unwrap();
    for number in 0..400 {
        match number % 2 {
            0 => fs::remove_file(name(number)).unwrap(),
            _ => fs::write(name(number), b"longer than before").unwrap(),
        }
    }
    listing.by_ref().for_each(drop);
    for number in 0..400 {
        let found = fs::metadata(name(number));
        match number % 2 {
            0 => assert!(found.is_err(), "{number} was removed and still exists"),
            _ => assert_eq!(found.unwrap().len(), 18, "{number} has its old length"),
        }
    }
}
