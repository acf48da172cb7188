//! After an eviction or a restore, a mount rescues what a program has appended, and exposes nothing
//! by that.

use crate::admin::backups::restore;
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
const BACKUP: &str = "backup";
const CONFIG: &str = "writer.toml";

fn committed() -> Vec<u8> {
    noise(1, LEN)
}

fn appended() -> Vec<u8> {
    noise(2, LEN)
}

/// A mount that holds data which it cannot store.
struct Unsaved {
    program: Child,
    writer: Mount,
    admin: Mount,
    cluster: Cluster,
}

impl Unsaved {
    /// The chunkservers are stopped.
    fn start(name: &str, export_flags: &str) -> Unsaved {
        need_fuse();
        let cluster = Cluster::start(name, Options::new(1, 2));
        let admin = cluster.mount("admin");
        fs::create_dir(admin.path("shared")).unwrap();
        fs::write(admin.path(FILE), committed()).unwrap();
        chown(admin.path(FILE), Some(USER), Some(USER)).unwrap();
        fs::set_permissions(admin.path(FILE), Permissions::from_mode(0o640)).unwrap();
        File::open(admin.path(FILE)).unwrap().sync_all().unwrap();

        let credential = cluster.export("writer", export_flags);
        cluster.admin(&format!("backup {}", cluster.temp.path().join(BACKUP).display()));
        let config = cluster.temp.path().join(CONFIG);
        fs::write(&config, "").unwrap();
        let writer =
            cluster.mount_with("writer", &[&credential, "--config", config.to_str().unwrap()]);

        // Another process has the descriptor, because each child of this one would close a copy.
        let mut program = Command::new("tee");
        program.arg("-a").arg(writer.path(FILE)).uid(USER).gid(USER);
        let quiet = program.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut program = quiet.spawn().unwrap();

        signal_all(&cluster.chunkservers, Signal::STOP);
        program.stdin.as_mut().unwrap().write_all(&appended()).unwrap();
        until("the mount has accepted the data", 30, || {
            (fs::metadata(writer.path(FILE)).ok()?.len() == 2 * LEN as u64).then_some(())
        });
        Unsaved { program, writer, admin, cluster }
    }

    /// The mount is stopped.
    fn evicted(name: &str, export_flags: &str) -> Unsaved {
        let unsaved = Unsaved::start(name, export_flags);
        let Unsaved { writer, cluster, .. } = &unsaved;
        let session = until("the mount names its directory", 30, || {
            let mounts = cluster.admin("mounts");
            let found =
                mounts.as_array()?.iter().find(|it| it["dir"] == writer.dir.to_str().unwrap());
            found.map(|it| it["mount"].to_string())
        });

        writer.daemon.as_ref().unwrap().signal(Signal::STOP);
        cluster.admin(&format!("mounts evict {session}"));
        signal_all(&cluster.chunkservers, Signal::CONT);
        unsaved
    }

    /// Returns when the mount has resumed, and its rescue has been refused.
    fn without_writable_dir(name: &str) -> Unsaved {
        let mut unsaved = Unsaved::evicted(name, &format!("--volume / --all-as {USER}:{USER}"));
        unsaved.resume();
        unsaved.await_warning("only in the client's memory");
        unsaved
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
    let mut unsaved = Unsaved::evicted("rescue-whole", "--volume /");
    unsaved.resume();

    let copy = unsaved.rescued("");
    assert!(fs::read(&copy).unwrap() == [committed(), appended()].concat());
    assert_eq!(owner_and_mode(&copy), (USER, 0o640));
    assert_eq!(owner_and_mode(&unsaved.rescue_dir()), (USER, 0o700));
    assert!(fs::read(unsaved.admin.path(FILE)).unwrap() == committed(), "the mount is fenced");
    unsaved.await_warning("was rescued to");

    let Unsaved { writer, cluster, .. } = &unsaved;
    writer.daemon.as_ref().unwrap().signal(Signal::TERM);
    until("an event outlasts the mount", 60, || {
        let events = text(&cluster.tool("events").stdout);
        events.lines().any(|it| it.contains("a client exited") && it.contains(FILE)).then_some(())
    });
}

#[test]
fn a_mount_that_may_write_no_directory_keeps_the_data_until_it_gets_one() {
    let _turn = turn();
    let unsaved = Unsaved::without_writable_dir("rescue-refused");
    unsaved.make_rescue_dir();
    assert!(fs::read(unsaved.rescued("")).unwrap() == [committed(), appended()].concat());
}

#[test]
fn a_rescue_takes_nothing_from_an_original_that_has_changed() {
    let _turn = turn();
    let unsaved = Unsaved::without_writable_dir("rescue-changed");
    let (original, later) = (unsaved.admin.path(FILE), noise(3, LEN));
    fs::write(&original, &later).unwrap();
    File::open(&original).unwrap().sync_all().unwrap();
    unsaved.make_rescue_dir();

    let copy = fs::read(unsaved.rescued(".partial")).unwrap();
    let before = copy.strip_suffix(&appended()[..]).expect("it ends with the unsaved bytes");
    assert!(before.iter().all(|byte| *byte == 0));
    assert!(fs::read(&original).unwrap() == later);
}

#[test]
fn a_running_mount_follows_a_restored_master_and_rescues_its_data() {
    let _turn = turn();
    let mut unsaved = Unsaved::start("rescue-restored", "--volume /");
    let temp = unsaved.cluster.temp.path().to_owned();
    restore(&mut unsaved.cluster, &temp.join(BACKUP), "1");

    let (_, survivor) = unsaved.cluster.options.env.last().unwrap();
    fs::write(temp.join(CONFIG), format!("[cluster]\nsurvivor = {survivor:?}\n")).unwrap();
    unsaved.writer.daemon.as_ref().unwrap().signal(Signal::HUP);
    unsaved.cluster.admin("restore finish --yes");
    unsaved.admin = unsaved.cluster.mount("restored");
    unsaved.resume();

    assert!(fs::read(unsaved.rescued("")).unwrap() == [committed(), appended()].concat());
    assert!(fs::read(unsaved.admin.path(FILE)).unwrap() == committed(), "the mount is fenced");
}
