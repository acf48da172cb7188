//! Calls each public method that `Client` had in version 0.3.0 (commit 5362a23d), with the paths
//! and types of that version. If this program does not compile, a user's program does not either:
//! change the library, and not this file.
#![expect(dead_code, reason = "the program only has to compile")]

use bytes::Bytes;
use mooseng::admission::Admission;
use mooseng::client::{
    Attempt, Client, ClientConfig, ConnectError, Handle, ListedEntry, Manner, NewFile, NewNode,
    NotDurable, OldPages, OpenDir, Pages, SetAttr, SetTime, Stats, with_umask,
};
use mooseng::errno::Errno;
use mooseng::ids::{InodeId, Uuid};
use mooseng::limits::Limits;
use mooseng::pb::{AdminAnswer, Attr, DirEntry, FileKind, Grant, Owner, StatfsResult};
use mooseng::seam::Disk;
use mooseng::trust::Trust;
use mooseng::trust::credential::Place;
use std::sync::Arc;
use std::time::Duration;

/// A program may run the calls on any thread.
fn calls_can_be_spawned(client: &Client, disk: Arc<dyn Disk>, ino: InodeId, handle: Handle) {
    fn is_send(_: impl Future + Send) {}
    is_send(connects(disk.clone()));
    is_send(is_configured(client, disk));
    is_send(follows_sessions(client));
    is_send(finds_names(client, ino, b"name"));
    is_send(changes_names(client, ino, b"name"));
    is_send(lists(client, ino));
    is_send(has_attributes(client, ino));
    is_send(has_extended_attributes(client, ino, b"user.name"));
    is_send(has_classes(client, ino));
    is_send(opens(client, ino, b"name"));
    is_send(reads(client, handle));
    is_send(writes(client, handle, Bytes::new()));
    is_send(syncs(client, ino, handle));
}

async fn connects(disk: Arc<dyn Disk>) {
    let config = ClientConfig {
        masters: vec![String::from("10.0.0.1:9420")],
        cluster: None::<Uuid>,
        host: String::from("host"),
        limits: Arc::new(Limits::production()),
    };
    let credential = Some(Place { disk, name: String::from("all.credential") });
    let admission = Some(Admission { credential, ..Admission::default() });
    let _: Result<Arc<Client>, ConnectError> = Client::connect(config.clone()).await;
    let connected: Result<Arc<Client>, ConnectError> =
        Client::connect_with(config, admission).await;
    let _: Option<String> = match connected {
        Ok(_) | Err(ConnectError::NoMasters) => None,
        Err(ConnectError::Unreachable { masters, reason }) => Some(masters + &reason),
        Err(ConnectError::Refused(reason)) => Some(reason),
    };
}

async fn is_configured(client: &Client, disk: Arc<dyn Disk>) {
    client.set_open_age(Duration::ZERO);
    client.set_exact();
    client.set_sync_close(true);
    client.set_mount_point("/mnt/moose");
    client.set_region("eu").await;
    client.drop_caches();
    let _: std::io::Result<()> = client.set_cache(disk, 1_u64).await;
    let _: Result<(), Errno> = client.enter(b"dir".as_slice()).await;
}

fn describes_itself(client: &Client) {
    let _: Uuid = client.cluster();
    let _: bool = client.has_locks();
    let _: u64 = client.losses();
    let _: usize = client.open_files();
    let _: Grant = client.grant();
    let _: InodeId = client.root();
    let _: &Trust = client.trust();
    let stats: Stats = client.stats();
    let _: [u64; 22] = [
        stats.operations,
        stats.answered_early,
        stats.batches,
        stats.queries,
        stats.appends,
        stats.syncs,
        stats.reads,
        stats.read_bytes,
        stats.written_bytes,
        stats.retries,
        stats.chunks_lost,
        stats.corrupt_reads,
        stats.degraded_bytes,
        stats.dirty_bytes,
        stats.failed_writebacks,
        stats.lost_bytes,
        stats.sessions,
        stats.sessions_lost,
        stats.inodes_cached,
        stats.cache_size,
        stats.cache_read_bytes,
        stats.cache_dropped_bytes,
    ];
}

async fn follows_sessions(client: &Client) {
    let nonce: u64 = client.session_nonce();
    let _: u64 = client.next_session_nonce(nonce).await;
    let _: Result<(), Errno> = client.end_dead_session(nonce).await;
    let _: Result<(), Errno> = client.end_dead_session_eventually(nonce).await;
    let _: Option<String> = client.unreachable_servers().await;
}

async fn finds_names(client: &Client, dir: InodeId, name: &[u8]) {
    let _: Result<Attr, Errno> = client.lookup(dir, name).await;
    let _: Result<Attr, Errno> = client.lookup_now(dir, name).await;
    let _: Option<Result<Attr, Errno>> = client.lookup_cached(dir, name);
    let _: Result<Attr, Errno> = client.parent_of(dir).await;
    let _: Result<Bytes, Errno> = client.readlink(dir).await;
}

async fn changes_names(client: &Client, dir: InodeId, name: &[u8]) {
    let mode: u32 = with_umask(0o777_u32, 0o022_u32);
    let new = NewNode { kind: FileKind::Directory, mode, uid: 0_u32, gid: 0_u32, rdev: 0_u32 };
    let whiteout = Some(Owner { uid: 0_u32, gid: 0_u32 });
    let _: Result<Attr, Errno> = client.mkdir(dir, name, new).await;
    let _: Result<Attr, Errno> = client.mknod(dir, name, new).await;
    let _: Result<Attr, Errno> = client.symlink(dir, name, name, 0_u32, 0_u32).await;
    let _: Result<Attr, Errno> = client.link(InodeId(2), dir, name).await;
    let _: Result<(), Errno> = client.rename(dir, name, dir, name, 0_u32).await;
    let _: Result<(), Errno> =
        client.rename_leaving(whiteout, (dir, name), (dir, name), 0_u32).await;
    let _: Result<(), Errno> = client.unlink(dir, name).await;
    let _: Result<(), Errno> = client.rmdir(dir, name).await;
}

async fn lists(client: &Client, ino: InodeId) {
    let dir = OpenDir::new(ino);
    let _: Result<OpenDir, Errno> = client.open_dir(ino).await;
    let _: Result<(Vec<DirEntry>, bool), Errno> = client.readdir(ino, 0_u64, 1_usize).await;
    let _: Option<Vec<ListedEntry>> = client.list_cached(&dir, 0_u64, 1_usize, true);
    let listed: Result<Vec<ListedEntry>, Errno> = client.list(&dir, 0_u64, 1_usize, true).await;
    for ListedEntry { offset, name, inode, kind, attr, .. } in listed.unwrap_or_default() {
        let _: (u64, Bytes, InodeId, FileKind, Option<Attr>) = (offset, name, inode, kind, attr);
    }
}

async fn has_attributes(client: &Client, ino: InodeId) {
    let set = SetAttr {
        mode: None::<u32>,
        uid: None::<u32>,
        gid: None::<u32>,
        size: None::<u64>,
        atime: Some(SetTime::Now),
        mtime: Some(SetTime::At(0_i64)),
        kill_priv: false,
    };
    let _: Result<Attr, Errno> = client.getattr(ino).await;
    let _: Result<Attr, Errno> = client.getattr_now(ino).await;
    let _: Option<Attr> = client.getattr_cached(ino);
    let _: Option<Attr> = client.known_attr(ino);
    let _: Duration = client.usable_for(Some(ino), ino);
    let _: Result<Attr, Errno> = client.setattr(ino, set).await;
    let _: Result<Attr, Errno> = client.setattr_by(ino, set, 0_u32).await;
    let _: Result<(), Errno> = client.permit(ino, 4_u32).await;
    let _: Result<StatfsResult, Errno> = client.statfs().await;
    let _: Result<StatfsResult, Errno> = client.statfs_of(ino).await;
}

async fn has_extended_attributes(client: &Client, ino: InodeId, name: &[u8]) {
    let value: &[u8] = b"value";
    let _: Result<(), Errno> = client.setxattr(ino, name, value, 0_u32).await;
    let _: Result<(), Errno> = client.set_acl(ino, name, value, false).await;
    let _: Result<Bytes, Errno> = client.getxattr(ino, name).await;
    let _: Result<Bytes, Errno> = client.computed_xattr(ino, name).await;
    let _: Option<Result<Bytes, Errno>> = client.getxattr_cached(ino, name);
    let _: Result<Vec<Bytes>, Errno> = client.listxattr(ino).await;
    let _: Result<(), Errno> = client.removexattr(ino, name).await;
}

async fn has_classes(client: &Client, ino: InodeId) {
    let _: Result<AdminAnswer, Errno> = client.list_classes().await;
    let _: Result<AdminAnswer, Errno> = client.file_info(ino, 0_u64, 1_usize).await;
    let _: Result<(), Errno> = client.set_class(ino, "archive").await;
    let _: Result<(), Errno> = client.convert(ino, 1_u32).await;
}

async fn opens(client: &Client, ino: InodeId, name: &[u8]) {
    let new = NewFile { mode: 0o644_u32, uid: 0_u32, gid: 0_u32, flags: 0_i32 };
    let _: Result<(Attr, Handle), Errno> = client.create(ino, name, new).await;
    let _: Result<(Attr, Handle), Errno> =
        client.create_by_path(ino, name, new, Attempt::First).await;
    let _: Result<(Attr, Handle), Errno> = client.create_nameless(ino, new).await;
    let _: Result<Handle, Errno> = client.open(ino, 0_i32).await;
    let _: Result<Handle, Errno> = client.open_by_path(ino, 0_i32, Attempt::Second).await;
    let _: bool = client.was_in_vain(ino);
}

async fn reads(client: &Client, handle: Handle) {
    let _: Result<Vec<Bytes>, Errno> = client.read(handle, 0_u64, 1_usize).await;
    let _: Option<Vec<Bytes>> = client.read_cached(handle, 0_u64, 1_usize);
    let _: Result<u64, Errno> = client.lseek_data_hole(handle, 0_u64, 3_i32).await;
    let _: Result<Pages, Errno> = client.read_pages(handle, 0_u64, 1_usize, 0_u32).await;
    let pages: Option<Pages> = client.read_pages_cached(handle, 0_u64, 1_usize, 0_u32);
    let _: Option<(Vec<Bytes>, Option<OldPages>)> = pages.map(|pages| (pages.pieces, pages.old));
}

async fn writes(client: &Client, handle: Handle, data: Bytes) {
    let manner = Manner { appends: false, synchronous: false };
    let _: Option<InodeId> = client.kill_priv(handle);
    let _: Option<Result<usize, Errno>> = client.write_buffered(handle, 0_u64, &data[..], manner);
    let _: Result<usize, Errno> = client.write(handle, 0_u64, data.clone()).await;
    let _: Result<usize, Errno> = client.write_with(handle, 0_u64, data.clone(), manner).await;
    #[expect(deprecated, reason = "the old name is released too")]
    let _: Result<usize, Errno> = client.write_so(handle, 0_u64, data, manner).await;
    let _: Result<(), Errno> = client.allocate(handle, 0_u64, 1_u64, false).await;
    let _: Result<(), Errno> = client.punch(handle, (0_u64, 1_u64), true, false).await;
    let _: Result<u64, Errno> =
        client.clone_range((handle, 0_u64), (handle, 1_u64), 1_u64, false).await;
}

async fn syncs(client: &Client, dir: InodeId, handle: Handle) {
    let _: Result<(), Errno> = client.fsync(handle, false).await;
    let _: Result<(), Errno> = client.fsync_dir(dir).await;
    let _: Result<(), Errno> = client.flush(handle).await;
    client.release(handle).await;
    let _: Result<(), Errno> = client.write_back_all().await;
    let _: bool = client.is_durable();
    let _: Result<(), NotDurable> = client.sync_all().await;
    let _: Result<(), Errno> = client.shutdown().await;
    let ended: Result<(), NotDurable> = client.end().await;
    if let Err(lost) = ended {
        let _: (Errno, Vec<InodeId>, bool) = (lost.errno, lost.files, lost.changes_wait);
        let _: [u64; 3] = [lost.waiting_bytes, lost.lost_bytes, lost.lost_changes];
    }
}
