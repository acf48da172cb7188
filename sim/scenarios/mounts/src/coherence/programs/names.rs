//! Programs make random calls on a few names, so that these collide. Each name may be a file or a
//! symbolic link, and some also a directory.
//!
//! Checked (O7): a call succeeds, or gives one of the errors that it gives in such a race on ext4.
//! Not checked: the results of calls that succeed.

use mooseng_core::errno::Errno;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{
    Kernel, O_APPEND, O_CREAT, O_EXCL, O_RDONLY, O_TRUNC, O_WRONLY, Process,
};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::time::Duration;

pub const NAMES: [&str; 10] = ["a", "b", "c", "d", "a/x", "a/y", "b/x", "b/y", "c/x", "d/y"];
/// So many of the first names may also be directories. They are never moved to another directory:
/// if another mount has done that, Linux itself gives ESTALE while the directory is in use.
const DIRECTORIES: usize = 4;
/// Calls of each program.
const CALLS_EACH: u32 = 120;
const RECORD: [u8; 64] = [b'r'; 64];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    Append,
    Write,
    Create,
    Read,
    Unlink,
    Mkdir,
    Rmdir,
    Rename,
    Replace,
    Link,
    Symlink,
    Readlink,
    List,
    Chmod,
    Touch,
    Stat,
    Truncate,
    Setxattr,
}

/// Calls, and the errors that they may give. `daemons/tests/system/races.rs` checks these errors on
/// ext4.
const CALLS: [(Call, &[Errno]); 18] = [
    (Call::Append, &ON_FILE),
    (Call::Write, &ON_FILE),
    (Call::Create, &[Errno::EEXIST, Errno::ELOOP, Errno::ENOENT, Errno::ENOTDIR]),
    (Call::Read, &ON_FILE),
    (Call::Unlink, &ON_FILE),
    (Call::Mkdir, &[Errno::EEXIST, Errno::ELOOP, Errno::ENOENT, Errno::ENOTDIR]),
    (Call::Rmdir, &[Errno::ELOOP, Errno::ENOENT, Errno::ENOTDIR, Errno::ENOTEMPTY]),
    (Call::Rename, &RENAMES),
    (Call::Replace, &RENAMES),
    (Call::Link, &[Errno::EEXIST, Errno::ELOOP, Errno::ENOENT, Errno::ENOTDIR, Errno::EPERM]),
    (Call::Symlink, &[Errno::EEXIST, Errno::ELOOP, Errno::ENOENT, Errno::ENOTDIR]),
    (Call::Readlink, &[Errno::EINVAL, Errno::ELOOP, Errno::ENOENT, Errno::ENOTDIR]),
    (Call::List, &ON_EXISTING),
    (Call::Chmod, &ON_EXISTING),
    (Call::Touch, &ON_EXISTING),
    (Call::Stat, &ON_EXISTING),
    (Call::Truncate, &ON_FILE),
    (Call::Setxattr, &ON_EXISTING),
];
const ON_EXISTING: [Errno; 3] = [Errno::ELOOP, Errno::ENOENT, Errno::ENOTDIR];
const ON_FILE: [Errno; 4] = [Errno::EISDIR, Errno::ELOOP, Errno::ENOENT, Errno::ENOTDIR];
const RENAMES: [Errno; 6] =
    [Errno::EINVAL, Errno::EISDIR, Errno::ELOOP, Errno::ENOENT, Errno::ENOTDIR, Errno::ENOTEMPTY];

/// The calls of a run: each is off in a quarter of the runs, except one that makes files.
pub fn swarm(rng: &mut Rng) -> Vec<Call> {
    let mut calls: Vec<Call> = CALLS.iter().map(|(call, _)| *call).collect();
    calls.retain(|call| *call == Call::Write || rng.chance(3, 4));
    calls
}

/// Makes random calls. `id` differs from that of other programs.
pub async fn program(kernel: Arc<Kernel>, calls: Vec<Call>, id: String, mut rng: Rng) {
    let mut process = kernel.process();
    for number in 0..CALLS_EACH {
        let call = *rng.pick(&calls);
        let first = rng.index(if call == Call::Mkdir { DIRECTORIES } else { NAMES.len() });
        let keeps_parent = call == Call::Rename && first < DIRECTORIES;
        let second = rng.index(if keeps_parent { DIRECTORIES } else { NAMES.len() });
        let at = NAMES[first];
        let to = NAMES[second];
        let new = format!("new{id}-{number}");
        let outcome = carry_out(&mut process, call, at, to, &new).await;
        stats::count("calls on racing names");
        if let Err(errno) = outcome {
            check(call, errno, at, to);
        }
        if rng.chance(1, 10) {
            tokio::time::sleep(Duration::from_millis(rng.below(400))).await;
        }
    }
    process.exit().await;
}

fn check(call: Call, errno: Errno, at: &str, to: &str) {
    let known = CALLS.iter().find(|(known, _)| *known == call);
    if !known.is_some_and(|(_, errors)| errors.contains(&errno)) {
        violation(Oracle::Availability, format!("{call:?} of {at} ({to}) ends in {errno:?}"));
    }
}

/// Carries out a call on the path `at`. Some calls need a second path, or a name that is not used
/// otherwise.
async fn carry_out(
    process: &mut Process,
    call: Call,
    at: &str,
    to: &str,
    new: &str,
) -> Result<(), Errno> {
    match call {
        Call::Append => write(process, at, O_CREAT | O_APPEND, &RECORD).await,
        Call::Write => write(process, at, O_CREAT | O_TRUNC, &RECORD.repeat(11)).await,
        Call::Create => write(process, at, O_CREAT | O_EXCL, &[]).await,
        Call::Read => read(process, at).await,
        Call::Unlink => process.unlink(at).await,
        Call::Mkdir => process.mkdir(at).await,
        Call::Rmdir => process.rmdir(at).await,
        Call::Rename => process.rename(at, to).await,
        Call::Replace => replace(process, at, new).await,
        Call::Link => process.link(at, to).await,
        Call::Symlink => process.symlink(to, at).await,
        Call::Readlink => process.readlink(at).await.map(drop),
        Call::List => list(process, at).await,
        Call::Chmod => process.chmod(at, 0o777).await,
        Call::Touch => process.utimens(at, None).await,
        Call::Stat => process.stat(at).await.map(drop),
        Call::Truncate => process.truncate(at, 1).await,
        Call::Setxattr => process.setxattr(at, "user.a", b"1").await,
    }
}

async fn write(process: &mut Process, at: &str, flags: i32, data: &[u8]) -> Result<(), Errno> {
    let fd = process.open(at, O_WRONLY | flags).await?;
    let written = process.write(fd, data).await;
    let closed = process.close(fd).await;
    written.and(closed)
}

async fn read(process: &mut Process, at: &str) -> Result<(), Errno> {
    let fd = process.open(at, O_RDONLY).await?;
    let outcome = loop {
        match process.read(fd, 4096).await {
            Ok(found) if found.is_empty() => break Ok(()),
            Ok(_) => {}
            Err(errno) => break Err(errno),
        }
    };
    outcome.and(process.close(fd).await)
}

/// Writes a new file and renames it over the old one.
async fn replace(process: &mut Process, at: &str, new: &str) -> Result<(), Errno> {
    write(process, new, O_CREAT | O_TRUNC, &RECORD).await?;
    let renamed = process.rename(new, at).await;
    if renamed.is_err() {
        process.unlink(new).await?;
    }
    renamed
}

async fn list(process: &mut Process, at: &str) -> Result<(), Errno> {
    let fd = process.opendir(at).await?;
    let outcome = loop {
        match process.readdir(fd, 10).await {
            Ok(entries) if entries.is_empty() => break Ok(()),
            Ok(_) => {}
            Err(errno) => break Err(errno),
        }
    };
    outcome.and(process.closedir(fd).await)
}
