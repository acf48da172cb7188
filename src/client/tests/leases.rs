//! Inodes that one mount holds and others want.

use super::cluster::Cluster;
use super::locks::mounts;
use super::*;
use crate::{Attempt, NewNode, SetAttr, SetTime};
use mooseng_core::limits::Limits;
use mooseng_core::pb::FileKind;
use mooseng_core::seam;
use mooseng_wire::calls;
use std::time::Duration;

const DIR: NewNode = NewNode { kind: FileKind::Directory, mode: 0o755, uid: 0, gid: 0, rdev: 0 };
const FILE: NewNode = NewNode { kind: FileKind::Regular, ..DIR };

/// A cluster with two mounts that hold inodes.
pub fn start(name: &str) -> (Cluster, Arc<Client>, Arc<Client>) {
    let limits = Limits {
        inodes_held_max: 1000,
        inodes_cached_max: 1000,
        inode_range: 1000,
        ..Limits::tiny()
    };
    let cluster = Cluster::with(name, 1, 2, (1, 1), limits);
    let (a, b) = mounts(&cluster);
    (cluster, a, b)
}

fn is_held(client: &Client, inode: InodeId) -> bool {
    client.cache.table.get(inode).is_some_and(|inode| inode.lock().is_held(seam::now()))
}

async fn mkdir(client: &Client, name: &str) -> InodeId {
    InodeId(client.mkdir(ROOT, name.as_bytes(), DIR).await.unwrap().inode)
}

#[test]
fn a_mount_need_not_ask_about_what_it_holds() {
    let (cluster, a, _) = start("held");
    cluster.block_on(async {
        let made = mkdir(&a, "made").await;
        assert!(is_held(&a, made), "from its creation");
        a.mknod(made, b"x", FILE).await.unwrap();
        assert!(!is_held(&a, ROOT));
        mkdir(&a, "second").await;
        mkdir(&a, "third").await;
        a.fsync_dir(ROOT).await.unwrap();
        assert!(is_held(&a, ROOT), "its names have changed twice within a second");
        let asked = a.stats().queries;
        tokio::time::sleep(cluster.limits.attr_ttl * 3 / 2).await;
        assert!(a.getattr_cached(made).is_some());
        assert!(a.lookup_cached(made, b"x").is_some_and(|found| found.is_ok()));
        assert_eq!(a.lookup_cached(made, b"absent"), Some(Err(Errno::ENOENT)));
        assert_eq!(a.stats().queries, asked);
    });
}

#[test]
fn a_holder_gets_back_what_another_mount_has_only_read() {
    let (cluster, a, b) = start("lent");
    cluster.block_on(async {
        let dir = mkdir(&a, "d").await;
        let (log, handle) = create(&a, "log").await;
        close(&a, handle).await.unwrap();
        wait_for_room(&a).await;
        for (round, written) in [(0, 0), (1, 2)] {
            assert_eq!(b.readdir(dir, 0, 100).await.unwrap().0.len(), written);
            assert_eq!(contents(&b, "log").await.unwrap().len(), written);
            assert!(!is_held(&a, dir) && !is_held(&a, log));
            // Longer than the pause after a reader, and shorter than that after a writer.
            tokio::time::sleep(Duration::from_millis(100)).await;
            for n in 0..2 {
                a.mknod(dir, format!("{round}-{n}").as_bytes(), FILE).await.unwrap();
                let handle = a.open(log, libc::O_WRONLY | libc::O_APPEND).await.unwrap();
                write(&a, handle, 0, b"x").await.unwrap();
                close(&a, handle).await.unwrap();
            }
            a.fsync_dir(dir).await.unwrap();
            assert!(is_held(&a, dir) && is_held(&a, log));
        }
    });
}

#[test]
fn names_stay_cached_while_another_mount_fills_their_directory() {
    let (cluster, a, b) = start("lasting");
    cluster.block_on(async {
        let dir = mkdir(&a, "d").await;
        let old = a.mknod(dir, b"old", FILE).await.unwrap().inode;
        // Changes by turns keep both mounts from holding the directory.
        b.mknod(dir, b"b", FILE).await.unwrap();
        a.mknod(dir, b"a", FILE).await.unwrap();
        b.readdir(dir, 0, 100).await.unwrap();
        a.mknod(dir, b"new", FILE).await.unwrap();
        assert_eq!(b.lookup_cached(dir, b"old").map(|found| found.unwrap().inode), Some(old));
        assert_eq!(b.lookup_cached(dir, b"new"), None);
        a.rename(dir, b"old", dir, b"moved", 0).await.unwrap();
        b.getattr(InodeId(old)).await.unwrap();
        assert_eq!(b.lookup(dir, b"old").await, Err(Errno::ENOENT));
    });
}

/// Each mount repeatedly needs inodes that the other holds.
#[test]
fn two_mounts_work_in_one_directory() {
    let (cluster, a, b) = start("shared");
    cluster.block_on(async {
        let dir = mkdir(&a, "d").await;
        for i in 0..30 {
            let (writer, other) = if i % 3 == 0 { (&b, &a) } else { (&a, &b) };
            let name = format!("f{i}");
            let (attr, handle) = writer.create(dir, name.as_bytes(), READ_WRITE).await.unwrap();
            write(writer, handle, 0, name.as_bytes()).await.unwrap();
            close(writer, handle).await.unwrap();
            let theirs = other.open(InodeId(attr.inode), libc::O_RDONLY).await.unwrap();
            assert_eq!(read(other, theirs, 0, 9).await.unwrap(), name.as_bytes());
            close(other, theirs).await.unwrap();
            if i % 2 == 0 {
                other.unlink(dir, name.as_bytes()).await.unwrap();
            }
        }
        for client in [&a, &b] {
            let (entries, end) = client.readdir(dir, 0, 100).await.unwrap();
            assert_eq!((entries.len(), end), (15, true));
        }
    });
}

#[test]
fn a_held_file_that_was_replaced_is_not_opened_by_its_old_name() {
    let (cluster, a, b) = start("replaced");
    cluster.block_on(async {
        let (old, handle) = create(&a, "f").await;
        close(&a, handle).await.unwrap();
        b.mknod(ROOT, b"g", FILE).await.unwrap();
        b.rename(ROOT, b"g", ROOT, b"f", 0).await.unwrap();
        let opened = a.open_by_path(old, libc::O_RDONLY, Attempt::First).await;
        assert_eq!(opened, Err(Errno::ESTALE), "the path leads to another file");
    });
}

/// When a directory is given back, so are the directories in it. Then other mounts reach the files
/// below.
#[test]
fn other_mounts_link_files_that_are_open_in_inner_directories() {
    let (cluster, a, b) = start("inner");
    cluster.block_on(async {
        let dir = mkdir(&a, "d").await;
        wait_for_room(&a).await;
        let inner = InodeId(a.mkdir(dir, b"inner", DIR).await.unwrap().inode);
        let (attr, _) = a.create(inner, b"open", READ_WRITE).await.unwrap();
        let file = InodeId(attr.inode);
        b.readdir(dir, 0, 10).await.unwrap();
        assert!(!is_held(&a, inner) && is_held(&a, file));
        b.link(file, dir, b"link").await.unwrap();
        let mode = SetAttr { mode: Some(0o600), ..SetAttr::default() };
        assert_eq!(a.setattr(file, mode).await.unwrap().nlink, 2);
    });
}

#[test]
fn what_a_dead_mount_held_is_free_after_a_while() {
    let (cluster, a, b) = start("dead-holder");
    let dir = cluster.block_on(mkdir(&a, "d"));
    // The mount goes silent without closing its session.
    drop(a);
    cluster.block_on(async {
        let began = seam::now();
        b.mknod(dir, b"x", FILE).await.unwrap();
        let waited = seam::now().since(began);
        assert!(waited < cluster.limits.session_ttl, "{waited:?}");
        assert!(waited > Duration::from_secs(2), "the mount still relied on its lease");
    });
}

#[test]
fn the_next_mount_of_a_machine_ends_the_session_of_a_dead_one() {
    let (cluster, a, b) = start("successor");
    let dir = cluster.block_on(mkdir(&a, "d"));
    let nonce = a.session_nonce();
    assert_ne!(nonce, b.session_nonce());
    drop(a);
    cluster.block_on(async {
        let began = seam::now();
        b.end_dead_session(nonce).await.unwrap();
        b.end_dead_session(nonce).await.unwrap();
        b.mknod(dir, b"x", FILE).await.unwrap();
        assert!(seam::now().since(began) < Duration::from_secs(2));
    });
}

#[test]
fn the_next_mount_keeps_trying_to_end_a_dead_session_while_no_master_answers() {
    let (mut cluster, a, b) = start("patient-successor");
    let nonce = a.session_nonce();
    drop(a);
    cluster.kill_leader();
    cluster.block_on(async {
        let longer = Client::DEAD_SESSION_WAIT + Duration::from_secs(1);
        let patient = tokio::time::timeout(longer, b.end_dead_session_eventually(nonce));
        let (patient, bounded) = tokio::join!(patient, b.end_dead_session(nonce));
        assert!(patient.is_err(), "the mount has given up with {patient:?}");
        assert_eq!(bounded, Err(Errno::EIO));
    });
}

/// Waits until the masters have said that there is room for early answers.
async fn wait_for_room(client: &Client) {
    seam::testing::eventually("the masters have room", || {
        client.session.leases.current().has_space()
    })
    .await;
}

/// Creates the file `f`, and ends both chunkservers when the mount may close it early.
fn create_without_servers(cluster: &mut Cluster, client: &Arc<Client>) -> (InodeId, Handle) {
    let made = cluster.block_on(create(client, "f"));
    cluster.block_on(wait_for_room(client));
    (0..2).for_each(|server| cluster.kill_server(server));
    made
}

#[test]
fn close_of_a_new_file_does_not_wait_but_other_mounts_do() {
    let (mut cluster, a, b) = start("early-close");
    let data = noise(1, 20_000);
    let (_, handle) = create_without_servers(&mut cluster, &a);
    cluster.block_on(async {
        let began = seam::now();
        write(&a, handle, 0, &data).await.unwrap();
        close(&a, handle).await.unwrap();
        assert!(seam::now().since(began) < Duration::from_secs(1));
        assert_eq!(a.stats().dirty_bytes, data.len() as u64);
    });
    (0..2).for_each(|server| cluster.start_server(server));
    cluster.block_on(async {
        assert!(contents(&b, "f").await.unwrap() == data);
        a.set_sync_close(true);
        let (_, handle) = create(&a, "g").await;
        write(&a, handle, 0, &data).await.unwrap();
        close(&a, handle).await.unwrap();
        assert_eq!(a.stats().dirty_bytes, 0);
    });
}

/// The file was closed before, and cannot be written back for a moment.
#[test]
fn close_waits_while_another_mount_wants_the_file() {
    let (mut cluster, a, b) = start("wanted");
    let data = noise(1, 20_000);
    let (file, handle) = create_without_servers(&mut cluster, &a);
    cluster.block_on(async {
        write(&a, handle, 0, &data).await.unwrap();
        a.flush(handle).await.unwrap();
    });
    let reading = cluster.spawn(async move { contents(&b, "f").await });
    cluster.block_on(async {
        tokio::time::sleep(Duration::from_millis(700)).await;
        let inode = a.cache.table.get(file).unwrap();
        assert!(a.session.leases.current().has_space() && !a.closes_early(&inode));
        let released = tokio::time::timeout(Duration::from_secs(1), a.release(handle)).await;
        assert!(released.is_ok(), "the program has closed the file already");
    });
    (0..2).for_each(|server| cluster.start_server(server));
    assert!(cluster.block_on(reading).unwrap().unwrap() == data);
}

/// The chunkservers are down for a while during the unmount.
#[test]
fn what_was_closed_before_an_unmount_is_stored() {
    let (mut cluster, a, b) = start("early-unmount");
    let data = noise(1, 20_000);
    let (_, handle) = create_without_servers(&mut cluster, &a);
    cluster.block_on(async {
        write(&a, handle, 0, &data).await.unwrap();
        close(&a, handle).await.unwrap();
    });
    let client = a.clone();
    let ending = cluster.spawn(async move { client.shutdown().await });
    cluster.block_on(async {
        let until = seam::now() + Duration::from_secs(60);
        while a.stats().failed_writebacks == 0 {
            assert!(seam::now() < until, "no write-back has failed");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    (0..2).for_each(|server| cluster.start_server(server));
    cluster.block_on(async {
        assert_eq!(ending.await.unwrap(), Ok(()));
        assert!(contents(&b, "f").await.unwrap() == data);
    });
}

/// Runs ten operations of the kinds that are answered early, in a directory that the mount holds.
async fn work(client: &Arc<Client>, dir: InodeId) {
    let mode = SetAttr { mode: Some(0o600), ..SetAttr::default() };
    let sub = InodeId(client.mkdir(dir, b"sub", DIR).await.unwrap().inode);
    let (attr, handle) = client.create(sub, b"file", READ_WRITE).await.unwrap();
    let file = InodeId(attr.inode);
    assert_eq!(client.setattr(file, mode).await.unwrap().mode, 0o600);
    close(client, handle).await.unwrap();
    client.rename(sub, b"file", dir, b"moved", 0).await.unwrap();
    client.rmdir(dir, b"sub").await.unwrap();
    client.symlink(dir, b"link", b"moved", 0, 0).await.unwrap();
    client.mknod(dir, b"gone", FILE).await.unwrap();
    client.rename(dir, b"gone", dir, b"link", 0).await.unwrap();
    client.mknod(dir, b"removed", FILE).await.unwrap();
    client.unlink(dir, b"removed").await.unwrap();
}

#[test]
fn a_mount_does_not_wait_where_it_is_alone() {
    let (cluster, a, b) = start("early");
    cluster.block_on(async {
        let dir = mkdir(&a, "d").await;
        wait_for_room(&a).await;
        work(&a, dir).await;
        assert_eq!(a.stats().answered_early, 10);
        let shown = a.getattr(dir).await.unwrap();
        assert_eq!((shown.nlink, shown.change), (2, 9));
        assert_eq!(a.lookup_cached(dir, b"sub"), Some(Err(Errno::ENOENT)));
        assert_eq!(a.mkdir(dir, b"moved", DIR).await, Err(Errno::EEXIST), "the masters say that");
        a.fsync_dir(dir).await.unwrap();
        assert_eq!(a.getattr_now(dir).await.unwrap(), shown);
        let (entries, _) = b.readdir(dir, 0, 100).await.unwrap();
        let names: Vec<_> = entries.iter().map(|entry| entry.name.clone()).collect();
        assert_eq!(names, ["moved", "link"]);
        assert_eq!(entries[0].attr.unwrap().mode, 0o600);
    });
}

/// Mount `b` caches the file's name before mount `a` gets the lease of the directory.
#[test]
fn a_file_that_another_mount_may_know_is_removed_at_once() {
    let (cluster, a, b) = start("known-elsewhere");
    cluster.block_on(async {
        wait_for_room(&a).await;
        a.mknod(ROOT, b"known", FILE).await.unwrap();
        let known = InodeId(b.lookup(ROOT, b"known").await.unwrap().inode);
        for name in ["1", "2", "3", "new"] {
            a.mknod(ROOT, name.as_bytes(), FILE).await.unwrap();
        }
        a.fsync_dir(ROOT).await.unwrap();
        assert!(is_held(&a, ROOT) && !is_held(&a, known));
        let early = a.stats().answered_early;
        a.unlink(ROOT, b"known").await.unwrap();
        assert_eq!(a.stats().answered_early, early, "only the masters can end its use");
        let opened = b.open_by_path(known, libc::O_RDONLY, Attempt::First).await;
        assert_eq!(opened.err(), Some(Errno::ESTALE));
        a.unlink(ROOT, b"new").await.unwrap();
        assert_eq!(a.stats().answered_early, early + 1, "no other mount knows this file");
    });
}

#[test]
fn times_and_names_of_new_files_do_not_wait_for_chunkservers() {
    let (mut cluster, a, b) = start("early-content");
    let small = noise(1, 300);
    let large = noise(2, 20_000);
    let time = SetAttr { mtime: Some(SetTime::At(5)), ..SetAttr::default() };
    let dir = cluster.block_on(async {
        let dir = mkdir(&a, "d").await;
        wait_for_room(&a).await;
        // From this first file the client learns that the masters store content of this length
        // inline.
        let (_, handle) = a.create(dir, b"first", READ_WRITE).await.unwrap();
        write(&a, handle, 0, &small).await.unwrap();
        a.fsync(handle, false).await.unwrap();
        close(&a, handle).await.unwrap();
        dir
    });
    (0..2).for_each(|server| cluster.kill_server(server));
    cluster.block_on(async {
        let began = seam::now();
        for data in [&large, &small] {
            let name = format!("new{}", data.len());
            let (attr, handle) = a.create(dir, name.as_bytes(), READ_WRITE).await.unwrap();
            write(&a, handle, 0, data).await.unwrap();
            let shown = a.setattr(InodeId(attr.inode), time).await.unwrap();
            assert_eq!((shown.mtime_ns, shown.size), (5, data.len() as u64));
            close(&a, handle).await.unwrap();
        }
        assert_eq!(a.stats().dirty_bytes, large.len() as u64);
        a.rename(dir, b"new300", dir, b"first", 0).await.unwrap();
        assert!(seam::now().since(began) < Duration::from_secs(1));
    });
    (0..2).for_each(|server| cluster.start_server(server));
    cluster.block_on(async {
        for (name, data) in [("first", &small), ("new20000", &large)] {
            let found = b.lookup(dir, name.as_bytes()).await.unwrap();
            assert_eq!((found.mtime_ns, found.size), (5, data.len() as u64), "{name}");
            let handle = b.open(InodeId(found.inode), libc::O_RDONLY).await.unwrap();
            assert!(read(&b, handle, 0, data.len()).await.unwrap() == *data);
            close(&b, handle).await.unwrap();
        }
    });
}

#[test]
fn changes_that_were_lost_with_the_session_are_reported_once() {
    let (cluster, a, b) = start("early-loss");
    cluster.block_on(async {
        let dir = mkdir(&a, "d").await;
        wait_for_room(&a).await;
        a.fsync_dir(ROOT).await.unwrap();
        // Without its Watch the client does not hear at once that its session is over.
        a.tasks.lock()[0].abort();
        let session = a.session.current().id.get();
        let request = mooseng_core::pb::CloseSessionRequest { session };
        let until = seam::now() + Duration::from_secs(5);
        b.masters.call::<calls::CloseSession>(&request, until).await.unwrap();
        a.mknod(dir, b"lost", FILE).await.unwrap();
        assert_eq!(a.stats().answered_early, 1);
        assert_eq!(a.fsync_dir(dir).await, Err(Errno::EIO));
        assert_eq!(a.fsync_dir(dir).await, Ok(()));
        assert_eq!(a.lookup(dir, b"lost").await, Err(Errno::ENOENT));
        a.mknod(dir, b"lost", FILE).await.unwrap();
        assert_eq!(a.fsync_dir(dir).await, Ok(()));
    });
}

/// A cluster whose chunkservers are dead. The first mount has replaced the file `old`, whose
/// content was `before`, by a new one with uncommitted data, and has then made a directory.
fn replace(name: &str, before: &[u8], after: &[u8]) -> (Cluster, [Arc<Client>; 2], InodeId) {
    let (mut cluster, a, b) = start(name);
    let dir = cluster.block_on(async {
        let dir = mkdir(&a, "d").await;
        wait_for_room(&a).await;
        let (_, handle) = a.create(dir, b"old", READ_WRITE).await.unwrap();
        write(&a, handle, 0, before).await.unwrap();
        a.fsync(handle, false).await.unwrap();
        close(&a, handle).await.unwrap();
        dir
    });
    (0..2).for_each(|server| cluster.kill_server(server));
    cluster.block_on(async {
        let began = seam::now();
        let (_, handle) = a.create(dir, b"new", READ_WRITE).await.unwrap();
        write(&a, handle, 0, after).await.unwrap();
        close(&a, handle).await.unwrap();
        a.rename(dir, b"new", dir, b"old", 0).await.unwrap();
        a.mkdir(dir, b"later", DIR).await.unwrap();
        assert!(seam::now().since(began) < Duration::from_secs(1));
        assert_eq!(a.lookup_cached(dir, b"new"), Some(Err(Errno::ENOENT)));
        assert_eq!(a.lookup(dir, b"old").await.unwrap().size, after.len() as u64);
        assert_eq!(a.stats().dirty_bytes, after.len() as u64);
    });
    (cluster, [a, b], dir)
}

/// All names in the directory, and the content of `old`, as another mount sees them.
async fn found(client: &Arc<Client>, dir: InodeId) -> (Vec<bytes::Bytes>, Vec<u8>) {
    let (entries, _) = client.readdir(dir, 0, 100).await.unwrap();
    let old = client.lookup(dir, b"old").await.unwrap();
    let handle = client.open(InodeId(old.inode), libc::O_RDONLY).await.unwrap();
    let content = read(client, handle, 0, old.size as usize).await.unwrap();
    close(client, handle).await.unwrap();
    (entries.into_iter().map(|entry| entry.name).collect(), content)
}

#[test]
fn a_rename_does_not_wait_for_data_but_comes_after_it() {
    let before = noise(1, 20_000);
    let after = noise(2, 30_000);
    let (mut cluster, [a, b], dir) = replace("early-rename", &before, &after);
    (0..2).for_each(|server| cluster.start_server(server));
    cluster.block_on(async {
        let (names, content) = found(&b, dir).await;
        assert_eq!(names, ["old", "later"]);
        assert!(content == after);
        assert_eq!(a.fsync_dir(dir).await, Ok(()));
        assert_eq!((a.stats().dirty_bytes, a.stats().sessions_lost), (0, 0));
    });
}

#[test]
fn a_rename_is_lost_with_the_data_and_the_session_stays() {
    let before = noise(1, 20_000);
    let after = noise(2, 30_000);
    let (mut cluster, [a, b], dir) = replace("lost-rename", &before, &after);
    cluster.block_on(async {
        let file = a.lookup(dir, b"old").await.unwrap().inode;
        a.writeback.give_up(&a.cache.table.get(InodeId(file)).unwrap(), Errno::EIO);
        assert_eq!(a.fsync_dir(dir).await, Err(Errno::EIO));
        assert_eq!(a.fsync_dir(dir).await, Ok(()));
    });
    (0..2).for_each(|server| cluster.start_server(server));
    cluster.block_on(async {
        let (names, content) = found(&b, dir).await;
        assert_eq!(names, ["old", "new"], "nothing after the rename is left either");
        assert!(content == before);
        a.mkdir(dir, b"later", DIR).await.unwrap();
        assert_eq!((a.fsync_dir(dir).await, a.stats().sessions_lost), (Ok(()), 0));
    });
}
