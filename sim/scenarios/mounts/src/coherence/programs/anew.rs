//! A program makes a file, a symbolic link and a directory, and makes them anew later: it removes
//! them and makes others under the same names, or renames new files over the old ones. Another
//! program has used the names before, on the same mount or on another one, so its kernel has cached
//! them.
//!
//! Checked (O1): the other program's next calls succeed, and act on the new inodes. Not checked:
//! calls while a name is missing (`names`).

use super::SEEN_AFTER;
use mooseng_core::errno::Errno;
use mooseng_core::pb::Attr;
use mooseng_sim_support::files::calm;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{Kernel, O_CREAT, O_RDONLY, O_TRUNC, O_WRONLY, Process};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::stats;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

/// How often the names are made anew. Each time the files hold another version.
const VERSIONS: u8 = 6;
const BYTES: usize = 64;
const TOP: &str = "anew";
const FILE: &str = "anew/file";
const LINK: &str = "anew/link";
const DIR: &str = "anew/dir";
const INSIDE: &str = "anew/dir/file";
/// A new file, before the maker renames it.
const DRAFT: &str = "anew/draft";
/// Names that the user makes for a moment.
const OTHER: &str = "anew/other";
const OTHER_INSIDE: &str = "anew/dir/other";
/// Attributes that the process `user` sets on the file.
const MODE: u32 = 0o600;
const TIME_NS: i64 = 1_000;
const XATTR: &str = "user.a";
const VALUE: &[u8] = b"1";

/// Calls on the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OnFile {
    Read,
    Chmod,
    Truncate,
    Touch,
    Setxattr,
    Link,
    Rename,
}

const ON_FILE: [OnFile; 7] = [
    OnFile::Read,
    OnFile::Chmod,
    OnFile::Truncate,
    OnFile::Touch,
    OnFile::Setxattr,
    OnFile::Link,
    OnFile::Rename,
];

/// Calls on the directory and on names in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InDirectory {
    List,
    Read,
    Create,
    Mkdir,
    Unlink,
}

const IN_DIRECTORY: [InDirectory; 5] = [
    InDirectory::List,
    InDirectory::Read,
    InDirectory::Create,
    InDirectory::Mkdir,
    InDirectory::Unlink,
];

/// A process on the kernel `making` creates the names, and a process on the kernel `using` uses
/// them.
pub async fn program(making: Arc<Kernel>, using: Arc<Kernel>, mut rng: Rng) {
    let mut maker = making.process();
    let mut user = using.process();
    calm(maker.mkdir(TOP).await);
    make(&mut maker, 0).await;
    for version in 1..=VERSIONS {
        tokio::time::sleep(SEEN_AFTER).await;
        use_some(&user, &mut rng).await;
        // Let the mount finish reading the directory. Otherwise it could cache the names as absent
        // while the maker recreates them.
        tokio::time::sleep(Duration::from_millis(rng.range(50, 200))).await;
        make_anew(&mut maker, version, &mut rng).await;
        let call = *rng.pick(&IN_DIRECTORY);
        check(call, in_directory(&mut user, call, version).await);
        check("readlink", user.readlink(LINK).await.map(|_| true));
        let call = *rng.pick(&ON_FILE);
        check(call, on_file(&mut user, call, version).await);
    }
    maker.exit().await;
    user.exit().await;
}

/// O1: checks the outcome of a call on a recreated name. The value in `Ok` says whether the call
/// acted on the new inode.
fn check(call: impl Debug, outcome: Result<bool, Errno>) {
    stats::count("calls on names made anew");
    match outcome {
        Ok(true) => {}
        Ok(false) => violation(
            Oracle::Linearizability,
            format!("{call:?} did not act on what has the name now"),
        ),
        Err(errno) => violation(
            Oracle::Linearizability,
            format!("{call:?} ends in {errno:?}, although the name was made anew before"),
        ),
    }
}

// ---- the program that makes the names ----

async fn make(maker: &mut Process, version: u8) {
    calm(write(maker, FILE, version).await);
    calm(maker.symlink("file", LINK).await);
    calm(maker.mkdir(DIR).await);
    calm(write(maker, INSIDE, version).await);
}

/// Removes all names and makes them anew, or replaces the files by renames.
async fn make_anew(maker: &mut Process, version: u8, rng: &mut Rng) {
    if rng.chance(1, 3) {
        for path in [FILE, INSIDE] {
            calm(write(maker, DRAFT, version).await);
            calm(maker.rename(DRAFT, path).await);
        }
        return;
    }
    for path in [FILE, LINK, INSIDE] {
        calm(maker.unlink(path).await);
    }
    calm(maker.rmdir(DIR).await);
    make(maker, version).await;
}

/// Writes this version of a file.
async fn write(process: &mut Process, path: &str, version: u8) -> Result<(), Errno> {
    let fd = process.open(path, O_WRONLY | O_CREAT | O_TRUNC).await?;
    let written = process.write(fd, &[version; BYTES]).await;
    written.and(process.close(fd).await)
}

// ---- the program that uses them ----

/// Uses some of the names, so that the kernel caches them.
async fn use_some(user: &Process, rng: &mut Rng) {
    for path in [FILE, LINK, DIR, INSIDE] {
        if rng.chance(1, 2) {
            calm(user.stat(path).await);
        }
    }
}

async fn on_file(user: &mut Process, call: OnFile, version: u8) -> Result<bool, Errno> {
    match call {
        OnFile::Read => {}
        OnFile::Chmod => user.chmod(FILE, MODE).await?,
        OnFile::Truncate => user.truncate(FILE, 1).await?,
        OnFile::Touch => user.utimens(FILE, Some(TIME_NS)).await?,
        OnFile::Setxattr => user.setxattr(FILE, XATTR, VALUE).await?,
        OnFile::Link => user.link(FILE, OTHER).await?,
        OnFile::Rename => user.rename(FILE, OTHER).await?,
    }
    let path = if call == OnFile::Rename { OTHER } else { FILE };
    // open(2) always finds the file that has the name now.
    let Some(attr) = open(user, path, version).await? else { return Ok(false) };
    Ok(match call {
        OnFile::Read => true,
        OnFile::Chmod => attr.mode & 0o777 == MODE,
        OnFile::Truncate => attr.size == 1,
        OnFile::Touch => attr.mtime_ns == TIME_NS,
        OnFile::Setxattr => user.getxattr(FILE, XATTR).await.is_ok_and(|found| found == VALUE),
        OnFile::Link => {
            let is_same = user.stat(OTHER).await?.inode == attr.inode;
            user.unlink(OTHER).await?;
            is_same
        }
        OnFile::Rename => user.rename(OTHER, FILE).await.is_ok(),
    })
}

async fn in_directory(user: &mut Process, call: InDirectory, version: u8) -> Result<bool, Errno> {
    match call {
        InDirectory::List => return Ok(list(user).await? == [".", "..", "file"]),
        InDirectory::Read => return Ok(open(user, INSIDE, version).await?.is_some()),
        InDirectory::Create => {
            write(user, OTHER_INSIDE, version).await?;
            user.unlink(OTHER_INSIDE).await?;
        }
        InDirectory::Mkdir => {
            user.mkdir(OTHER_INSIDE).await?;
            user.rmdir(OTHER_INSIDE).await?;
        }
        InDirectory::Unlink => {
            user.unlink(INSIDE).await?;
            write(user, INSIDE, version).await?;
        }
    }
    Ok(true)
}

/// Opens and reads a file. Returns its attributes if it holds this version.
async fn open(user: &mut Process, path: &str, version: u8) -> Result<Option<Attr>, Errno> {
    let fd = user.open(path, O_RDONLY).await?;
    let attr = user.fstat(fd).await;
    let found = user.pread(fd, 0, BYTES).await;
    user.close(fd).await?;
    let attr = attr?;
    let found = found?;
    let is_right = !found.is_empty() && found.iter().all(|byte| *byte == version);
    Ok(is_right.then_some(attr))
}

/// The names in the directory.
async fn list(user: &mut Process) -> Result<Vec<String>, Errno> {
    let fd = user.opendir(DIR).await?;
    let entries = user.readdir(fd, usize::MAX).await;
    user.closedir(fd).await?;
    Ok(entries?.into_iter().map(|entry| entry.name).collect())
}
