//! A program works in a directory of its own. Nothing else changes the names and files there, so
//! the result of each call is certain.
//!
//! Checked (O1): names that are too long are refused. `.` and `..` are the directory and its
//! parent. A file loses setuid and setgid when another user than root changes its content, and its
//! capabilities at each change of its content. stat and getxattr show that at once. Not checked: a
//! group that may not execute the file, which then keeps setgid.

use mooseng_core::errno::Errno;
use mooseng_core::limits::NAME_BYTES_MAX;
use mooseng_sim_support::files::calm;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{Fd, Kernel, O_CREAT, O_RDONLY, O_RDWR, O_WRONLY, Process};
use std::sync::Arc;

const TOP: &str = "alone";
const FILE: &str = "alone/file";
const CAPABILITY: &str = "security.capability";
/// The mode of an executable with setuid and setgid, and without them.
const PRIVILEGED: u32 = 0o6755;
const PLAIN: u32 = 0o755;

pub async fn program(kernel: Arc<Kernel>) {
    let mut process = kernel.process();
    calm(process.mkdir(TOP).await);
    let fd = calm(process.open(FILE, O_WRONLY | O_CREAT).await);
    calm(process.close(fd).await);
    long_names_are_refused(&mut process).await;
    dots_are_right(&mut process).await;
    for access in [O_WRONLY, O_RDWR] {
        privileges_go(&kernel, &mut process, access).await;
        capabilities_go(&mut process, access).await;
    }
    process.exit().await;
}

/// The mount knows that the new directory has no such name, but ENOENT would be the wrong answer.
async fn long_names_are_refused(process: &mut Process) {
    let longest = format!("{TOP}/{}", "n".repeat(NAME_BYTES_MAX));
    let too_long = format!("{longest}n");
    let opened = process.open(&too_long, O_RDONLY).await.map(drop);
    let outcomes = [
        ("open", opened),
        ("stat", process.stat(&too_long).await.map(drop)),
        ("unlink", process.unlink(&too_long).await),
        ("rmdir", process.rmdir(&too_long).await),
        ("mkdir", process.mkdir(&too_long).await),
        ("link", process.link(FILE, &too_long).await),
        ("rename", process.rename(FILE, &too_long).await),
    ];
    for (call, outcome) in outcomes {
        if outcome != Err(Errno::ENAMETOOLONG) {
            violation(
                Oracle::Linearizability,
                format!("{call} with a name that is too long ends in {outcome:?}"),
            );
        }
    }
    calm(process.mkdir(&longest).await);
    calm(process.rmdir(&longest).await);
}

/// Lists a directory before and after it is moved to another parent.
async fn dots_are_right(process: &mut Process) {
    for dir in ["a", "b", "a/moved"] {
        calm(process.mkdir(&format!("{TOP}/{dir}")).await);
    }
    check_dots(process, "alone/a").await;
    calm(process.rename("alone/a/moved", "alone/b/moved").await);
    check_dots(process, "alone/b").await;
}

async fn check_dots(process: &mut Process, parent: &str) {
    let dir = format!("{parent}/moved");
    let right = [calm(process.stat(&dir).await).inode, calm(process.stat(parent).await).inode];
    let fd = calm(process.opendir(&dir).await);
    let found: Vec<u64> =
        calm(process.readdir(fd, 2).await).iter().map(|entry| entry.ino.get()).collect();
    calm(process.closedir(fd).await);
    if found != right {
        violation(
            Oracle::Linearizability,
            format!("`.` and `..` of {dir} are {found:?} instead of {right:?}"),
        );
    }
}

/// Changes the file's content. The change need not be committed before the file is closed.
async fn write(process: &mut Process, access: i32) -> Fd {
    let fd = calm(process.open(FILE, access).await);
    calm(process.pwrite(fd, 0, b"w").await);
    fd
}

async fn privileges_go(kernel: &Arc<Kernel>, process: &mut Process, access: i32) {
    calm(process.chmod(FILE, PRIVILEGED).await);
    let fd = write(process, access).await;
    check_mode(process, PRIVILEGED, "root has written to it").await;
    calm(process.close(fd).await);
    let mut user = kernel.process_of_user();
    let fd = write(&mut user, access).await;
    check_mode(process, PLAIN, "a user has written to it").await;
    calm(user.close(fd).await);
    check_mode(process, PLAIN, "a user has closed it").await;
    calm(process.chmod(FILE, PRIVILEGED).await);
    calm(user.truncate(FILE, 0).await);
    check_mode(process, PLAIN, "a user has truncated it").await;
    user.exit().await;
}

async fn check_mode(process: &Process, right: u32, what: &str) {
    let mode = calm(process.stat(FILE).await).mode & 0o7777;
    if mode != right {
        violation(
            Oracle::Linearizability,
            format!("after {what}, a file has the mode {mode:o}, not {right:o}"),
        );
    }
}

async fn capabilities_go(process: &mut Process, access: i32) {
    calm(process.setxattr(FILE, CAPABILITY, b"all").await);
    calm(process.getxattr(FILE, CAPABILITY).await);
    let fd = write(process, access).await;
    check_no_capabilities(process, "written").await;
    calm(process.close(fd).await);
    check_no_capabilities(process, "closed").await;
}

async fn check_no_capabilities(process: &Process, what: &str) {
    let found = process.getxattr(FILE, CAPABILITY).await;
    if found != Err(Errno::ENODATA) {
        violation(
            Oracle::Linearizability,
            format!("a file that was {what} still has capabilities: {found:?}"),
        );
    }
}
