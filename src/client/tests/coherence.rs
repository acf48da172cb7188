//! Names, open files and several mounts.

use super::cluster::Cluster;
use super::*;
use crate::{ListedEntry, NewNode, OpenDir, SetAttr};
use bytes::Bytes;
use mooseng_core::pb::FileKind;
use std::time::Duration;

const DIR: NewNode = NewNode { kind: FileKind::Directory, mode: 0o755, uid: 0, gid: 0, rdev: 0 };

#[test]
fn close_to_open() {
    let cluster = Cluster::start("close-to-open", 1, 2, (1, 1));
    let a = cluster.mount();
    let b = cluster.mount();
    cluster.block_on(async {
        for round in 0..20u64 {
            let data = noise(round, 100 + round as usize * 3000);
            let (writer, reader) = if round % 2 == 0 { (&a, &b) } else { (&b, &a) };
            if round == 0 {
                let (_, handle) = create(writer, "f").await;
                write(writer, handle, 0, &data).await.unwrap();
                close(writer, handle).await.unwrap();
            } else {
                let (_, handle) = open(writer, "f", libc::O_RDWR | libc::O_TRUNC).await;
                write(writer, handle, 0, &data).await.unwrap();
                close(writer, handle).await.unwrap();
            }
            assert!(contents(reader, "f").await.unwrap() == data, "round {round}");
        }
    });
}

#[test]
fn unlinked_files_live_while_they_are_open() {
    let cluster = Cluster::start("unlinked", 1, 2, (1, 1));
    let a = cluster.mount();
    let b = cluster.mount();
    cluster.block_on(async {
        let data = noise(3, 150_000);
        let (ino, handle) = create(&a, "u").await;
        write(&a, handle, 0, &data[..100_000]).await.unwrap();
        a.unlink(ROOT, b"u").await.unwrap();
        assert_eq!(a.lookup(ROOT, b"u").await, Err(Errno::ENOENT));
        write(&a, handle, 100_000, &data[100_000..]).await.unwrap();
        a.fsync(handle, false).await.unwrap();
        a.drop_caches();
        assert!(read(&a, handle, 0, 200_000).await.unwrap() == data);
        assert_eq!(a.getattr(ino).await.unwrap().nlink, 0);
        write(&a, handle, 0, b"never committed").await.unwrap();
        close(&a, handle).await.unwrap();
        a.fsync_dir(ROOT).await.unwrap();
        wait_until_deleted(&b, ino).await;

        // Another mount removes the file after it has been open for long enough to be pinned.
        let (ino, handle) = create(&a, "v").await;
        write(&a, handle, 0, &data).await.unwrap();
        close(&a, handle).await.unwrap();
        let (_, handle) = open(&a, "v", libc::O_RDONLY).await;
        tokio::time::sleep(Duration::from_millis(700)).await;
        b.unlink(ROOT, b"v").await.unwrap();
        a.drop_caches();
        assert!(read(&a, handle, 0, 200_000).await.unwrap() == data);
        close(&a, handle).await.unwrap();
        a.fsync_dir(ROOT).await.unwrap();
        wait_until_deleted(&b, ino).await;
    });
}

/// Waits until the masters have deleted a file that has no name left. They do so a few seconds
/// after its last close.
async fn wait_until_deleted(client: &Client, ino: InodeId) {
    let end = mooseng_core::seam::now() + client.limits.attr_ttl * 10;
    while client.getattr(ino).await != Err(Errno::ESTALE) {
        assert!(mooseng_core::seam::now() < end, "{ino} is still there");
        client.drop_caches();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Another mount removes the directory after it has been open for long enough to be pinned. Without
/// a pin the masters would keep it for three times the time to live of attributes.
#[test]
fn an_open_directory_can_be_changed_after_its_removal() {
    let cluster = Cluster::start("removed-dir", 1, 2, (1, 1));
    let a = cluster.mount();
    let b = cluster.mount();
    cluster.block_on(async {
        let dir = InodeId(a.mkdir(ROOT, b"d", DIR).await.unwrap().inode);
        let open = a.open_dir(dir).await.unwrap();
        tokio::time::sleep(Duration::from_millis(700)).await;
        b.rmdir(ROOT, b"d").await.unwrap();
        tokio::time::sleep(cluster.limits.attr_ttl * 5).await;
        let mode = SetAttr { mode: Some(0o700), ..SetAttr::default() };
        assert_eq!(a.setattr(dir, mode).await.map(|attr| (attr.mode, attr.nlink)), Ok((0o700, 0)));
        a.setxattr(dir, b"user.k", b"value", 0).await.unwrap();
        assert_eq!(a.getxattr(dir, b"user.k").await.unwrap(), "value");
        drop(open);
        let end = mooseng_core::seam::now() + cluster.limits.attr_ttl * 10;
        while b.lookup_now(dir, b"x").await != Err(Errno::ESTALE) {
            assert!(mooseng_core::seam::now() < end, "the closed directory is still there");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
}

/// The path may lead to another file by now. Regression: the client had
/// forgotten the file, and so did not see that it had no name left.
#[test]
fn the_kernel_repeats_a_call_on_a_removed_file_that_the_client_has_forgotten() {
    let cluster = Cluster::start("in-vain", 1, 2, (1, 1));
    let a = cluster.mount();
    let b = cluster.mount();
    cluster.block_on(async {
        let (ino, handle) = create(&a, "f").await;
        close(&a, handle).await.unwrap();
        a.unlink(ROOT, b"f").await.unwrap();
        a.fsync_dir(ROOT).await.unwrap();
        let call = async {
            b.setxattr(ino, b"user.k", b"value", 0).await.unwrap();
            b.was_in_vain(ino)
        };
        let others = async {
            for other in 0..20_000 {
                b.cache.table.get_or_new(InodeId((1 << 40) + other));
                tokio::task::yield_now().await;
            }
        };
        assert!(tokio::join!(call, others).0);
    });
}

/// For a descriptor that bypasses the page cache the kernel asks for no attributes before it reads.
#[test]
fn reads_past_the_page_cache_see_what_another_mount_appends() {
    let cluster = Cluster::start("past-pages", 1, 2, (1, 1));
    let a = cluster.mount();
    let b = cluster.mount();
    cluster.block_on(async {
        let (_, writer) = create(&a, "log").await;
        write(&a, writer, 0, b"old").await.unwrap();
        a.fsync(writer, false).await.unwrap();
        for flags in [libc::O_RDWR | libc::O_APPEND, libc::O_RDONLY | libc::O_DIRECT] {
            let (ino, reader) = open(&b, "log", flags).await;
            let size = b.getattr(ino).await.unwrap().size;
            write(&a, writer, size, b" new").await.unwrap();
            a.fsync(writer, false).await.unwrap();
            tokio::time::sleep(cluster.limits.attr_ttl).await;
            assert_eq!(read(&b, reader, size, 100).await.unwrap(), b" new");
            let asked = b.stats().queries;
            for _ in 0..100 {
                read(&b, reader, 0, 100).await.unwrap();
            }
            let asked = b.stats().queries - asked;
            assert!(asked < 10, "{asked} queries for 100 reads");
            close(&b, reader).await.unwrap();
        }
        close(&a, writer).await.unwrap();
    });
}

/// The entries after `offset`, listed as the kernel does it.
async fn list(client: &Client, dir: &OpenDir, offset: u64) -> Vec<ListedEntry> {
    let mut listed: Vec<ListedEntry> = Vec::new();
    loop {
        let offset = listed.last().map_or(offset, |entry| entry.offset);
        let found = match client.list_cached(dir, offset, 100, false) {
            Some(found) => found,
            None => client.list(dir, offset, 100, false).await.unwrap(),
        };
        if found.is_empty() {
            return listed;
        }
        listed.extend(found);
    }
}

fn names(listed: &[ListedEntry]) -> Vec<Bytes> {
    listed.iter().map(|entry| entry.name.clone()).collect()
}

/// The kernel does not report a rewinddir. So the first listing after opendir must have the names
/// that were created in between.
#[test]
fn a_listing_begins_with_its_first_read() {
    let cluster = Cluster::start("first-read", 1, 2, (1, 1));
    let a = cluster.mount();
    let b = cluster.mount();
    cluster.block_on(async {
        let dir = InodeId(a.mkdir(ROOT, b"d", DIR).await.unwrap().inode);
        a.symlink(dir, b"old", b"target", 0, 0).await.unwrap();
        let ours = a.open_dir(dir).await.unwrap();
        let theirs = b.open_dir(dir).await.unwrap();
        a.symlink(dir, b"new", b"target", 0, 0).await.unwrap();
        let listed = list(&a, &ours, 0).await;
        assert_eq!(names(&listed), [".", "..", "old", "new"]);
        tokio::time::sleep(cluster.limits.attr_ttl).await;
        assert_eq!(names(&list(&b, &theirs, 0).await), [".", "..", "old", "new"]);
        a.symlink(dir, b"newer", b"target", 0, 0).await.unwrap();
        assert_eq!(list(&a, &ours, listed[3].offset).await, [], "the listing had ended");
        assert_eq!(list(&a, &ours, 0).await.len(), 5, "it was rewound");
    });
}

#[test]
fn a_renamed_file_has_its_data() {
    let cluster = Cluster::start("rename", 1, 2, (1, 1));
    let a = cluster.mount();
    let b = cluster.mount();
    cluster.block_on(async {
        let data = noise(4, 20_000);
        for round in 0..5 {
            let (_, handle) = create(&a, "new").await;
            write(&a, handle, 0, &data).await.unwrap();
            // Not closed and not synced: the rename itself has to commit the data first (invariant
            // B5).
            a.rename(ROOT, b"new", ROOT, b"kept", 0).await.unwrap();
            assert!(contents(&b, "kept").await.unwrap() == data, "round {round}");
            assert_eq!(b.lookup(ROOT, b"new").await, Err(Errno::ENOENT));
            close(&a, handle).await.unwrap();
        }
        let (_, handle) = create(&a, "linked").await;
        write(&a, handle, 0, &data).await.unwrap();
        let ino = InodeId(a.lookup(ROOT, b"linked").await.unwrap().inode);
        let attr = a.link(ino, ROOT, b"second").await.unwrap();
        assert_eq!(attr.nlink, 2);
        assert!(contents(&b, "second").await.unwrap() == data);
        close(&a, handle).await.unwrap();
    });
}

#[test]
fn names_are_seen_by_others_within_the_time_to_live() {
    // The cache has room for all names of the directory.
    let limits = mooseng_core::limits::Limits {
        inodes_cached_max: 64,
        ..mooseng_core::limits::Limits::tiny()
    };
    let cluster = Cluster::with("names", 1, 2, (1, 1), limits);
    let a = cluster.mount();
    let b = cluster.mount();
    cluster.block_on(async {
        let dir = InodeId(a.mkdir(ROOT, b"d", DIR).await.unwrap().inode);
        assert_eq!(a.mkdir(ROOT, b"d", DIR).await, Err(Errno::EEXIST));
        for i in 0..50 {
            let name = format!("n{i}");
            assert_eq!(a.lookup(dir, name.as_bytes()).await, Err(Errno::ENOENT));
            a.symlink(dir, name.as_bytes(), b"target", 1, 2).await.unwrap();
            assert_eq!(a.lookup_cached(dir, name.as_bytes()).unwrap().unwrap().uid, 1);
        }
        let mut seen = Vec::new();
        let mut cookie = 0;
        let mut end = false;
        while !end {
            let page;
            (page, end) = b.readdir(dir, cookie, 20).await.unwrap();
            cookie = page.last().map_or(cookie, |entry| entry.cookie);
            assert!(page.iter().all(|entry| entry.attr.is_some()));
            seen.extend(page.into_iter().map(|entry| entry.name));
        }
        let want: Vec<Vec<u8>> = (0..50).map(|i| format!("n{i}").into_bytes()).collect();
        assert_eq!(seen, want);
        assert_eq!(
            b.lookup_cached(dir, b"absent"),
            Some(Err(Errno::ENOENT)),
            "all names are cached"
        );
        let link = InodeId(b.lookup(dir, b"n7").await.unwrap().inode);
        assert_eq!(b.readlink(link).await.unwrap(), "target");
        a.unlink(dir, b"n7").await.unwrap();
        assert_eq!(a.lookup_cached(dir, b"n7"), Some(Err(Errno::ENOENT)));
        tokio::time::sleep(cluster.limits.attr_ttl).await;
        assert_eq!(b.lookup(dir, b"n7").await, Err(Errno::ENOENT));
        assert_eq!(a.rmdir(ROOT, b"d").await, Err(Errno::ENOTEMPTY));
    });
}

#[test]
fn looking_up_a_whole_directory_takes_few_queries() {
    let limits = mooseng_core::limits::Limits {
        inodes_cached_max: 4096,
        ..mooseng_core::limits::Limits::tiny()
    };
    let cluster = Cluster::with("sweep", 1, 2, (1, 1), limits);
    let a = cluster.mount();
    let b = cluster.mount();
    cluster.block_on(async {
        for i in 0..300 {
            let new = NewNode { kind: FileKind::Fifo, ..DIR };
            a.mknod(ROOT, format!("p{i}").as_bytes(), new).await.unwrap();
        }
        let before = b.stats().queries;
        for i in 0..300 {
            let name = format!("p{i}");
            if b.lookup_cached(ROOT, name.as_bytes()).is_none() {
                b.lookup(ROOT, name.as_bytes()).await.unwrap();
            }
            tokio::task::yield_now().await;
        }
        let queries = b.stats().queries - before;
        assert!(queries < 100, "{queries} queries for 300 names");
    });
}

#[test]
fn xattrs_and_modes() {
    let cluster = Cluster::start("xattrs", 1, 2, (1, 1));
    let a = cluster.mount();
    cluster.block_on(async {
        let (ino, handle) = create(&a, "x").await;
        assert_eq!(a.getxattr(ino, b"user.k").await, Err(Errno::ENODATA));
        a.setxattr(ino, b"user.k", b"", 0).await.unwrap();
        assert_eq!(a.getxattr(ino, b"user.k").await.unwrap(), "");
        a.setxattr(ino, b"user.k", b"value", 0).await.unwrap();
        assert_eq!(a.getxattr(ino, b"user.k").await.unwrap(), "value");
        assert_eq!(a.listxattr(ino).await.unwrap(), ["user.k"]);
        a.removexattr(ino, b"user.k").await.unwrap();
        assert!(a.listxattr(ino).await.unwrap().is_empty());
        let suid = crate::SetAttr { mode: Some(0o4755), ..Default::default() };
        assert_eq!(a.setattr(ino, suid).await.unwrap().mode, 0o4755);
        write(&a, handle, 0, b"by another").await.unwrap();
        a.kill_priv(handle);
        close(&a, handle).await.unwrap();
        assert_eq!(a.getattr(ino).await.unwrap().mode, 0o755);
        assert!(a.statfs().await.unwrap().inodes >= 2);
    });
}
