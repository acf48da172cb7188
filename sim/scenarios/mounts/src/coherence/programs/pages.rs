//! Programs whose reads depend on which pages the kernel keeps.
//!
//! Checked (O3): a mapping shows what a write on the same mount has put there, whichever of the two
//! descriptors was opened first, and later what another mount has written. A program that keeps a
//! file open reads what another mount has written, also after that mount has renamed the file over
//! a cached name. A reader finds an append at the end of the file, although its kernel knew an
//! older end. Not checked: stores through a mapping (the tests on real mounts do).

use super::SEEN_AFTER;
use mooseng_sim_support::files::calm;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{
    Fd, Kernel, O_APPEND, O_CREAT, O_RDONLY, O_RDWR, O_WRONLY, Process,
};
use std::sync::Arc;

/// How often a program looks for a change within [`SEEN_AFTER`].
const POLLS: u32 = 60;

pub async fn program(here: Arc<Kernel>, there: Arc<Kernel>) {
    let mut reader = here.process();
    let mut other = there.process();
    calm(reader.mkdir("pages").await);
    mappings_show_writes(&mut reader).await;
    tokio::time::sleep(SEEN_AFTER).await;
    a_renamed_file_is_read_anew(&mut reader, &mut other).await;
    appends_are_read_at_the_end(&mut reader, &mut other).await;
    mappings_show_writes_of_another_mount(&mut reader, &mut other).await;
    reader.exit().await;
    other.exit().await;
}

/// Makes a file, and leaves its page in the kernel's cache.
async fn make(process: &mut Process, path: &str) {
    let fd = calm(process.open(path, O_RDWR | O_CREAT).await);
    calm(process.write(fd, b"old").await);
    calm(process.fsync(fd).await);
    calm(process.close(fd).await);
    let fd = calm(process.open(path, O_RDONLY).await);
    calm(process.pread(fd, 0, 9).await);
    calm(process.close(fd).await);
    // The kernel reports the last close in the background.
    tokio::time::sleep(SEEN_AFTER / 10).await;
}

async fn expect(process: &Process, fd: Fd, content: &[u8], after: &str) {
    let found = calm(process.pread(fd, 0, 99).await);
    if found != content {
        violation(
            Oracle::Durability,
            format!("a read returns {:?} after {after}", found.escape_ascii()),
        );
    }
}

async fn mappings_show_writes(process: &mut Process) {
    let path = "pages/mapped";
    make(process, path).await;
    let early = calm(process.open(path, O_WRONLY).await);
    calm(process.pwrite(early, 0, b"1").await);
    let mapped = calm(process.open(path, O_RDONLY).await);
    let late = calm(process.open(path, O_WRONLY).await);
    for (writer, byte) in [(None, b'1'), (Some(early), b'2'), (Some(late), b'3')] {
        if let Some(fd) = writer {
            calm(process.pwrite(fd, 0, &[byte]).await);
        }
        let found = calm(process.load(mapped, 0).await);
        if found != byte {
            violation(
                Oracle::Durability,
                format!("a mapping shows {found} where a write has put {byte}"),
            );
        }
    }
}

async fn mappings_show_writes_of_another_mount(reader: &mut Process, other: &mut Process) {
    let path = "pages/watched";
    make(reader, path).await;
    tokio::time::sleep(SEEN_AFTER).await;
    let mapped = calm(reader.open(path, O_RDONLY).await);
    calm(reader.load(mapped, 0).await);
    let fd = calm(other.open(path, O_WRONLY).await);
    calm(other.pwrite(fd, 0, b"n").await);
    calm(other.close(fd).await);
    // Without shares, the mount's periodic check finds the change after the time to live.
    tokio::time::sleep(SEEN_AFTER * 3 / 2).await;
    if calm(reader.load(mapped, 0).await) != b'n' {
        violation(Oracle::Durability, "a mapping does not show what another mount has written");
    }
}

async fn a_renamed_file_is_read_anew(reader: &mut Process, other: &mut Process) {
    let first = "pages/first";
    let second = "pages/second";
    make(reader, first).await;
    make(reader, second).await;
    tokio::time::sleep(SEEN_AFTER).await;
    calm(reader.utimens(first, Some(1_000)).await);
    let open = calm(reader.open(first, O_RDONLY).await);
    expect(reader, open, b"old", "its open").await;
    calm(other.rename(first, second).await);
    tokio::time::sleep(SEEN_AFTER).await;
    calm(reader.stat(second).await);
    expect(reader, open, b"old", "a rename").await;
    let old = calm(reader.stat(second).await).change;
    let fd = calm(other.open(second, O_WRONLY).await);
    calm(other.pwrite(fd, 0, b"new").await);
    calm(other.close(fd).await);
    calm(other.utimens(second, Some(1_000)).await);
    // The read comes as soon as the change shows, and so before the mount's periodic check of open
    // files.
    for _ in 0..POLLS {
        if calm(reader.stat(second).await).change != old {
            break;
        }
        tokio::time::sleep(SEEN_AFTER / POLLS).await;
    }
    expect(reader, open, b"new", "another mount has written and set the old time").await;
}

async fn appends_are_read_at_the_end(reader: &mut Process, other: &mut Process) {
    let path = "pages/appended";
    make(reader, path).await;
    tokio::time::sleep(SEEN_AFTER).await;
    let log = calm(reader.open(path, O_RDWR | O_APPEND).await);
    let open = calm(reader.open(path, O_RDONLY).await);
    expect(reader, open, b"old", "its open").await;
    let fd = calm(other.open(path, O_WRONLY | O_APPEND).await);
    calm(other.write(fd, b" theirs").await);
    calm(other.close(fd).await);
    tokio::time::sleep(SEEN_AFTER).await;
    calm(reader.write(log, b" ours").await);
    for fd in [open, log] {
        expect(reader, fd, b"old theirs ours", "appends of two mounts").await;
    }
}
