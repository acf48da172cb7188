//! An evicted mount rescues what a program has appended, and exposes nothing by that.

use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::{need_fuse, noise, signal_all, text, turn, until};
use mooseng_core::posix::RESCUE_DIR;
use rustix::process::Signal;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

const USER: u32 = 1000;
/// Too long for an inode, so that the data needs the chunkservers.
const LEN: usize = 100_000;
/// The user may write this file, but neither of the directories above it.
const FILE: &str = "shared/log";

fn committed() -> Vec<u8> {
    noise(1, LEN)
}

fn appended() -> Vec<u8> {
    noise(2, LEN)
}

/// A writer's mount that has been evicted with unsaved data, and is stopped.
struct Evicted {
    program: Child,
    writer: Mount,
    admin: Mount,
    cluster: Cluster,
}

impl Evicted {
    fn start(name: &str, export_flags: &str) -> Evicted {
        need_fuse();
        let cluster = Cluster::start(name, Options::new(1, 2));
        let admin = cluster.mount("admin");
        fs::create_dir(admin.path("shared")).unwrap();
        fs::write(admin.path(FILE), committed()).unwrap();
        chown(admin.path(FILE), Some(USER), Some(USER)).unwrap();
        fs::set_permissions(admin.path(FILE), Permissions::from_mode(0o640)).unwrap();
        File::open(admin.path(FILE)).unwrap().sync_all().unwrap();

        // Another process has the descriptor, because each child of this one would close a copy.
        let writer = cluster.mount_with("writer", &[&cluster.export("writer", export_flags)]);
        let mut program = Command::new("tee");
        program.arg("-a").arg(writer.path(FILE)).uid(USER).gid(USER);
        let quiet = program.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut program = quiet.spawn().unwrap();
        let session = until("the mount names its directory", 30, || {
            let mounts = cluster.admin("mounts");
            let found =
                mounts.as_array()?.iter().find(|it| it["dir"] == writer.dir.to_str().unwrap());
            found.map(|it| it["mount"].to_string())
        });

        signal_all(&cluster.chunkservers, Signal::STOP);
        program.stdin.as_mut().unwrap().write_all(&appended()).unwrap();
        until("the mount has accepted the data", 30, || {
            (fs::metadata(writer.path(FILE)).ok()?.len() == 2 * LEN as u64).then_some(())
        });
        writer.daemon.as_ref().unwrap().signal(Signal::STOP);
        cluster.admin(&format!("mounts evict {session}"));
        signal_all(&cluster.chunkservers, Signal::CONT);
        Evicted { program, writer, admin, cluster }
    }

    /// Returns when the mount has resumed, and its rescue has been refused.
    fn without_writable_dir(name: &str) -> Evicted {
        let mut evicted = Evicted::start(name, &format!("--volume / --all-as {USER}:{USER}"));
        evicted.resume();
        evicted.await_warning("only in the mount's memory");
        evicted
    }

    fn make_rescue_dir(&self) {
        // The mount would pass over a directory of root's.
        let draft = self.admin.path("draft");
        DirBuilder::new().mode(0o700).create(&draft).unwrap();
        chown(&draft, Some(USER), Some(USER)).unwrap();
        fs::rename(draft, self.rescue_dir()).unwrap();
    }

    fn resume(&mut self) {
        self.writer.daemon.as_ref().unwrap().signal(Signal::CONT);
        drop(self.program.stdin.take());
        assert!(!self.program.wait().unwrap().success(), "the program is told of the loss");
    }

    fn rescue_dir(&self) -> PathBuf {
        self.admin.path(&format!("{RESCUE_DIR}{USER}"))
    }

    /// Waits for the rescued copy that has this ending.
    fn rescued(&self, ending: &str) -> PathBuf {
        until("the file is rescued", 60, || {
            let session = fs::read_dir(self.rescue_dir()).ok()?.next()?.ok()?.path();
            Some(session.join(format!("{FILE}{ending}"))).filter(|copy| copy.exists())
        })
    }

    fn await_warning(&self, words: &str) {
        until(words, 60, || {
            let health = text(&self.cluster.tool("health").stdout);
            (health.contains(FILE) && health.contains(words)).then_some(())
        });
    }
}

fn owner_and_mode(path: &Path) -> (u32, u32) {
    let metadata = fs::metadata(path).unwrap();
    (metadata.uid(), metadata.mode() & 0o7777)
}

#[test]
fn a_rescued_file_is_whole_and_private() {
    let _turn = turn();
    let mut evicted = Evicted::start("rescue-whole", "--volume /");
    evicted.resume();

    let copy = evicted.rescued("");
    assert!(fs::read(&copy).unwrap() == [committed(), appended()].concat());
    assert_eq!(owner_and_mode(&copy), (USER, 0o640));
    assert_eq!(owner_and_mode(&evicted.rescue_dir()), (USER, 0o700));
    assert!(fs::read(evicted.admin.path(FILE)).unwrap() == committed(), "the mount is fenced");
    evicted.await_warning("is rescued to");
}

#[test]
fn a_mount_that_may_write_no_directory_keeps_the_data_until_it_gets_one() {
    let _turn = turn();
    let evicted = Evicted::without_writable_dir("rescue-refused");
    evicted.make_rescue_dir();
    assert!(fs::read(evicted.rescued("")).unwrap() == [committed(), appended()].concat());
}

#[test]
fn a_rescue_takes_nothing_from_an_original_that_has_changed() {
    let _turn = turn();
    let evicted = Evicted::without_writable_dir("rescue-changed");
    let (original, later) = (evicted.admin.path(FILE), noise(3, LEN));
    fs::write(&original, &later).unwrap();
    File::open(&original).unwrap().sync_all().unwrap();
    evicted.make_rescue_dir();

    let copy = fs::read(evicted.rescued(".partial")).unwrap();
    let before = copy.strip_suffix(&appended()[..]).expect("it ends with the unsaved bytes");
    assert!(before.iter().all(|byte| *byte == 0));
    assert!(fs::read(&original).unwrap() == later);
}
