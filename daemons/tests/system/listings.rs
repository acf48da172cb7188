//! Listings of directories that change, and names that a mount has cached. The number of the
//! mount's queries to the masters shows whether it uses its cache.

use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::{need_fuse, pause, turn, until};
use rustix::fs::{RawDir, SeekFrom};
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Longer than the mount uses cached attributes and names without asking the masters.
const TTL_MS: u64 = 1_300;

#[test]
fn listings_end_and_are_exact() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("listings", Options::new(1, 2));
    let mount = cluster.mount("mount");
    let other = cluster.mount("other");
    names_renamed_while_they_are_read_come_once(&mount.path("few"), 20);
    names_renamed_while_they_are_read_come_once(&mount.path("many"), 3_000);
    a_rewound_listing_has_the_new_names(&mount, &other);
    positions_are_those_of_a_local_directory(&mount.path("positions"));
    dots_are_the_directory_and_its_parent(&mount);
    too_long_names_are_refused(&mount.path("new"));
}

#[test]
fn known_names_are_not_asked_for_one_by_one() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("known-names", Options::new(1, 2));
    let mount = cluster.mount("mount");
    let dir = mount.path("dir");
    make(&dir, 4_000);
    pause(TTL_MS);
    let stat_all = || (0..4_000).for_each(|n| _ = fs::symlink_metadata(dir.join(name(n))).unwrap());
    // The mount fetches the names in four pages, with a few lookups before each. It repeats that
    // when the names expire.
    asks_at_most(&mount, "attributes of known names", 100, stat_all);
    pause(TTL_MS);
    asks_at_most(&mount, "one more file", 6, || drop(File::create(dir.join("one more")).unwrap()));
    pause(TTL_MS);
    asks_at_most(&mount, "a listing", 20, || {
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 4_001)
    });
    asks_at_most(&mount, "positions of a listing", 100, || seek_to_all_positions(&dir, 4_001));
}

#[test]
fn the_kernel_caches_listings_and_targets_until_they_change() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("kernel-listings", Options::new(1, 2));
    let mount = cluster.mount("mount");
    let other = cluster.mount("other");
    let dir = mount.path("dir");
    let changed = other.path("dir");
    make(&changed, 300);
    std::os::unix::fs::symlink("old", changed.join("link")).unwrap();
    let look = || (fs::read_dir(&dir).unwrap().count(), fs::read_link(dir.join("link")).unwrap());
    let stats = || mount.stats();
    // Before Linux 6.2, which has the protocol 7.38, the mount lets the kernel cache no listings.
    let caches_listings = stats()["init"]["protocol"].as_str().unwrap() >= "7.38";
    let kinds = &["readlink", "readdir", "readdirplus"][..if caches_listings { 3 } else { 1 }];
    let requests = || {
        let stats = stats();
        kinds.iter().map(|kind| stats["requests"][kind].as_u64().unwrap_or(0)).sum::<u64>()
    };
    until("a look needs no request", 10, || {
        let before = requests();
        assert_eq!(look(), (301, "old".into()));
        (requests() == before).then_some(())
    });

    // The kernel compares only the directory's mtime, which rsync and tar set back.
    let mtime = fs::metadata(&changed).unwrap().modified().unwrap();
    fs::remove_file(changed.join("link")).unwrap();
    std::os::unix::fs::symlink("new", changed.join("link")).unwrap();
    File::create(changed.join("one more")).unwrap();
    File::open(&changed).unwrap().set_modified(mtime).unwrap();
    assert_eq!(look(), (302, "new".into()));
}

/// Fails if the mount sends the masters more than `most` queries during `work`.
fn asks_at_most(mount: &Mount, what: &str, most: u64, work: impl FnOnce()) {
    let asked = || mount.stats()["client"]["queries"].as_u64().unwrap();
    let before = asked();
    work();
    let queries = asked() - before;
    assert!(queries <= most, "{what}: {queries} queries to the masters");
}

fn name(number: usize) -> String {
    format!("file-{number:05}")
}

fn make(dir: &Path, files: usize) {
    fs::create_dir(dir).unwrap();
    (0..files).for_each(|number| drop(File::create(dir.join(name(number))).unwrap()));
}

/// An entry as getdents(2) returns it: name, inode number, position after it.
type Entry = (String, u64, u64);

/// The entries that one getdents(2) returns.
fn entries(dir: &File) -> Vec<Entry> {
    let mut buffer: Vec<u8> = Vec::with_capacity(4_096);
    let mut raw = RawDir::new(dir, buffer.spare_capacity_mut());
    let mut found = Vec::new();
    while let Some(entry) = raw.next() {
        let entry = entry.unwrap();
        let name = entry.file_name().to_str().unwrap().to_owned();
        found.push((name, entry.ino(), entry.next_entry_cookie()));
        if raw.is_buffer_empty() {
            break;
        }
    }
    found
}

fn all_entries(dir: &File) -> Vec<Entry> {
    let pieces = std::iter::repeat_with(|| entries(dir));
    pieces.take_while(|piece| !piece.is_empty()).flatten().collect()
}

fn names_renamed_while_they_are_read_come_once(dir: &Path, files: usize) {
    make(dir, files);
    let mut renamed = 0;
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        fs::rename(&path, path.with_extension("bak")).unwrap();
        renamed += 1;
        assert!(renamed <= files, "{} is listed after all names were renamed", path.display());
    }
    assert_eq!(renamed, files);
    let left: BTreeSet<_> = fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name()).collect();
    let expected = (0..files).map(|n| std::ffi::OsString::from(format!("{}.bak", name(n))));
    assert!(left.into_iter().eq(expected));
}

/// After rewinddir the listing has the names that exist then, also those that the other mount has
/// created.
fn a_rewound_listing_has_the_new_names(mount: &Mount, other: &Mount) {
    make(&mount.path("rewound"), 3);
    let open = File::open(other.path("rewound")).unwrap();
    assert_eq!(all_entries(&open).len(), 5);
    File::create(mount.path("rewound/more")).unwrap();
    File::create(other.path("rewound/and more")).unwrap();
    assert_eq!(all_entries(&open).len(), 0, "the listing had ended");
    rustix::fs::seek(&open, SeekFrom::Start(0)).unwrap();
    assert_eq!(all_entries(&open).len(), 7);
    assert_eq!(fs::read_dir(other.path("rewound")).unwrap().count(), 5);
}

/// After a seek to a position, the listing continues with the entries that came after it, even if
/// names before and after it were removed.
fn positions_are_those_of_a_local_directory(dir: &Path) {
    make(dir, 600);
    let open = File::open(dir).unwrap();
    let all = all_entries(&open);
    assert_eq!(all.len(), 602);
    for gone in (0..600).step_by(3) {
        fs::remove_file(dir.join(name(gone))).unwrap();
    }
    File::create(dir.join("added")).unwrap();
    for at in [1, 2, 3, 200, 301, 590] {
        rustix::fs::seek(&open, SeekFrom::Start(all[at - 1].2)).unwrap();
        let is_there = |entry: &&Entry| dir.join(&entry.0).exists();
        let expected: Vec<Entry> = all[at..].iter().filter(is_there).cloned().collect();
        assert_eq!(all_entries(&open), expected, "after entry {at}");
    }
}

/// Seeks to each position of a listing, the last one first, and reads the next entry.
fn seek_to_all_positions(dir: &Path, files: usize) {
    let open = File::open(dir).unwrap();
    let all = all_entries(&open);
    assert_eq!(all.len(), files + 2);
    for (index, entry) in all.iter().enumerate().rev() {
        rustix::fs::seek(&open, SeekFrom::Start(entry.2)).unwrap();
        assert_eq!(entries(&open).first(), all.get(index + 1));
    }
}

fn dots_are_the_directory_and_its_parent(mount: &Mount) {
    fs::create_dir_all(mount.path("a/b")).unwrap();
    fs::create_dir(mount.path("c")).unwrap();
    let inode = |path: &str| fs::metadata(mount.path(path)).unwrap().ino();
    let dots = |path: &str| {
        let found = all_entries(&File::open(mount.path(path)).unwrap());
        let dot = |name: &str| found.iter().find(|entry| entry.0 == name).unwrap().1;
        (dot("."), dot(".."))
    };
    assert_eq!(dots("a/b"), (inode("a/b"), inode("a")));
    assert_eq!(dots("a").0, inode("a"));
    fs::rename(mount.path("a/b"), mount.path("c/b")).unwrap();
    assert_eq!(dots("c/b"), (inode("c/b"), inode("c")));
}

/// The error is ENAMETOOLONG, not ENOENT, even if the mount has cached all names of the directory.
fn too_long_names_are_refused(dir: &Path) {
    fs::create_dir(dir).unwrap();
    let there = dir.join("there");
    fs::write(&there, b"").unwrap();
    let long = dir.join("n".repeat(256));
    let refused = |outcome: std::io::Result<()>, call: &str| {
        let errno = outcome.unwrap_err().raw_os_error();
        assert_eq!(errno, Some(Errno::NAMETOOLONG.raw_os_error()), "{call}");
    };
    refused(fs::symlink_metadata(&long).map(drop), "lstat");
    refused(File::open(&long).map(drop), "open");
    refused(File::create(&long).map(drop), "creat");
    refused(fs::create_dir(&long), "mkdir");
    refused(fs::remove_dir(&long), "rmdir");
    refused(fs::remove_file(&long), "unlink");
    refused(fs::rename(&there, &long), "rename");
    refused(fs::hard_link(&there, &long), "link");
    refused(std::os::unix::fs::symlink("target", &long), "symlink");
    fs::write(dir.join("n".repeat(255)), b"").unwrap();
}
