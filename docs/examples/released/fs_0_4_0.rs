//! Uses each public item that `mooseng::fs` had in version 0.4.0 (commit c4317619), with the paths
//! and types of that version. If this program does not compile, a user's program does not either:
//! change the library, and not this file.
#![cfg(not(feature = "sim"))]
#![expect(dead_code, reason = "the program only has to compile")]
#![expect(clippy::disallowed_types, reason = "the public interface has the times of std")]

use mooseng::client::Client;
use mooseng::fs::{Caller, DirEntry, File, FileType, Filesystem, Metadata, OpenOptions, ReadDir};
use std::ffi::{OsStr, OsString};
use std::fmt::Debug;
use std::fs::Permissions;
use std::hash::Hash;
use std::io::Result;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;
use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite};

fn types_have_their_traits() {
    fn is_plain<T: Debug + Send + Sync + Unpin + 'static>() {}
    fn is_clone<T: Clone>() {}
    fn is_comparable<T: Eq>() {}
    fn is_key<T: Copy + Eq + Hash>() {}
    fn is_options<T: Copy + Default>() {}
    fn is_stream<T: AsyncRead + AsyncWrite + AsyncSeek>() {}
    is_plain::<(Filesystem, Caller, OpenOptions, File, Metadata, FileType, ReadDir, DirEntry)>();
    is_clone::<(Filesystem, Caller, Metadata, DirEntry)>();
    is_comparable::<Caller>();
    is_key::<FileType>();
    is_options::<OpenOptions>();
    is_stream::<File>();
}

/// A program may run the calls on any thread.
fn calls_can_be_spawned(
    client: Arc<Client>,
    files: &Filesystem,
    file: File,
    dir: ReadDir,
    mode: Permissions,
) {
    fn is_send(_: impl Future + Send) {}
    is_send(connects(client));
    is_send(opens(files));
    is_send(uses_a_file(file));
    is_send(changes_names(files));
    is_send(looks(files));
    is_send(lists(dir));
    is_send(changes_attributes(files, mode));
}

async fn connects(client: Arc<Client>) {
    let _: Result<Filesystem> = Filesystem::connect("data.credential").await;
    let _: Result<Caller> = Caller::current();
    let caller: Caller = Caller::new(1000_u32, 1000_u32).groups([100_u32]).umask(0o077_u32);
    let files: Filesystem = Filesystem::over(client, caller.clone());
    let _: Filesystem = files.as_caller(caller);
    let _: Result<()> = files.sync_all().await;
    let _: Result<()> = files.close().await;
}

async fn opens(files: &Filesystem) {
    let options: OpenOptions = OpenOptions::new()
        .read(true)
        .write(true)
        .append(false)
        .truncate(false)
        .create(true)
        .create_new(false)
        .mode(0o600_u32);
    let _: Result<File> = files.open_with("a", options).await;
    let _: Result<File> = files.open(Path::new("a")).await;
    let _: Result<File> = files.create(PathBuf::from("a")).await;
    let _: Result<Vec<u8>> = files.read("a").await;
    let _: Result<String> = files.read_to_string("a").await;
    let _: Result<()> = files.write("a", "text").await;
    let _: Result<()> = files.write("a", vec![0_u8]).await;
    let _: Result<u64> = files.copy("a", Path::new("b")).await;
}

async fn uses_a_file(mut file: File) {
    let _: Result<Metadata> = file.metadata().await;
    let _: Result<()> = file.set_len(0_u64).await;
    let _: Result<()> = file.sync_all().await;
    let _: Result<()> = file.close().await;
}

async fn changes_names(files: &Filesystem) {
    let _: Result<()> = files.create_dir("a").await;
    let _: Result<()> = files.create_dir_all("a/b").await;
    let _: Result<()> = files.symlink("a", Path::new("b")).await;
    let _: Result<()> = files.hard_link("a", Path::new("b")).await;
    let _: Result<()> = files.rename("a", Path::new("b")).await;
    let _: Result<()> = files.remove_file("a").await;
    let _: Result<()> = files.remove_dir("a").await;
    let _: Result<()> = files.remove_dir_all("a").await;
}

async fn looks(files: &Filesystem) {
    let _: Result<Metadata> = files.metadata("a").await;
    let _: Result<Metadata> = files.symlink_metadata("a").await;
    let _: Result<bool> = files.try_exists("a").await;
    let _: Result<PathBuf> = files.read_link("a").await;
    let _: Result<ReadDir> = files.read_dir("a").await;
}

async fn lists(mut dir: ReadDir) {
    let next: Result<Option<DirEntry>> = dir.next_entry().await;
    let Ok(Some(entry)) = next else { return };
    let _: &Path = entry.path();
    let _: &OsStr = entry.file_name();
    let _: FileType = entry.file_type();
    let _: Result<Metadata> = entry.metadata();
}

fn reads_attributes(metadata: &Metadata) {
    let _: [bool; 3] = [metadata.is_file(), metadata.is_dir(), metadata.is_symlink()];
    let _: [u64; 3] = [metadata.len(), metadata.ino(), metadata.nlink()];
    let _: [u32; 2] = [metadata.uid(), metadata.gid()];
    let _: Permissions = metadata.permissions();
    let _: [SystemTime; 3] = [metadata.accessed(), metadata.modified(), metadata.changed()];
    let _: Option<SystemTime> = metadata.created();
    // A program may match without a `_` arm, so a new variant would break it.
    let _: char = match metadata.file_type() {
        FileType::File => '-',
        FileType::Dir => 'd',
        FileType::Symlink => 'l',
        FileType::Fifo => 'p',
        FileType::Socket => 's',
        FileType::CharDevice => 'c',
        FileType::BlockDevice => 'b',
    };
}

async fn changes_attributes(files: &Filesystem, mode: Permissions) {
    let time = Some(SystemTime::UNIX_EPOCH);
    let _: Result<()> = files.set_permissions("a", mode).await;
    let _: Result<()> = files.chown("a", Some(1000_u32), Some(1000_u32)).await;
    let _: Result<()> = files.set_times("a", time, time).await;
    let _: Result<()> = files.set_xattr("a", "user.name", b"value").await;
    let _: Result<Vec<u8>> = files.xattr("a", OsStr::new("user.name")).await;
    let _: Result<Vec<OsString>> = files.xattr_names("a").await;
    let _: Result<()> = files.remove_xattr("a", "user.name").await;
}
