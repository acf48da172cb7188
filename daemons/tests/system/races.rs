//! Programs replace, remove and create names while other programs use them, on one mount and on
//! two.

use crate::common::cluster::{Cluster, Options};
use crate::common::{TempDir, knob, need_fuse, pause, turn, until};
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

/// So few names that calls collide. Each may be a file or a link.
const NAMES: [&str; 10] = ["a", "b", "c", "d", "a/x", "a/y", "b/x", "b/y", "c/x", "d/y"];
/// So many of the first names may also be directories. They are never moved to another directory:
/// if another mount has moved a directory that is in use here, the kernel itself may return ESTALE.
const DIRECTORIES: usize = 4;
/// Programs that use each mount at once.
const PROGRAMS: u64 = 4;
const RECORD: [u8; 64] = [b'r'; 64];

/// A call on a path. Some calls need a second path.
type Call = fn(&Path, &Path) -> io::Result<()>;

/// Calls, and the errors that they gave in such a mix on ext4 (Linux 6.18, 650,000 calls by eight
/// processes, which also moved directories).
const CALLS: [(&str, Call, &[Errno]); 18] = [
    ("append", append, &[Errno::ISDIR, Errno::LOOP, Errno::NOENT, Errno::NOTDIR]),
    ("write", write, &[Errno::ISDIR, Errno::LOOP, Errno::NOENT, Errno::NOTDIR]),
    ("create", create, &[Errno::EXIST, Errno::LOOP, Errno::NOENT, Errno::NOTDIR]),
    ("read", read, &[Errno::ISDIR, Errno::LOOP, Errno::NOENT, Errno::NOTDIR]),
    (
        "unlink",
        |at, _| fs::remove_file(at),
        &[Errno::ISDIR, Errno::LOOP, Errno::NOENT, Errno::NOTDIR],
    ),
    (
        "mkdir",
        |at, _| fs::create_dir(at),
        &[Errno::EXIST, Errno::LOOP, Errno::NOENT, Errno::NOTDIR],
    ),
    (
        "rmdir",
        |at, _| fs::remove_dir(at),
        &[Errno::LOOP, Errno::NOENT, Errno::NOTDIR, Errno::NOTEMPTY],
    ),
    ("rename", |at, to| fs::rename(at, to), &RENAMES),
    ("replace", replace, &RENAMES),
    (
        "link",
        |at, to| fs::hard_link(at, to),
        &[Errno::EXIST, Errno::LOOP, Errno::NOENT, Errno::NOTDIR, Errno::PERM],
    ),
    (
        "symlink",
        |at, _| symlink("a/x", at),
        &[Errno::EXIST, Errno::LOOP, Errno::NOENT, Errno::NOTDIR],
    ),
    (
        "readlink",
        |at, _| fs::read_link(at).map(drop),
        &[Errno::INVAL, Errno::LOOP, Errno::NOENT, Errno::NOTDIR],
    ),
    ("list", list, &ON_EXISTING),
    ("chmod", |at, _| fs::set_permissions(at, Permissions::from_mode(0o777)), &ON_EXISTING),
    ("touch", touch, &ON_EXISTING),
    ("stat", |at, _| fs::symlink_metadata(at).map(drop), &ON_EXISTING),
    ("truncate", truncate, &[Errno::ISDIR, Errno::LOOP, Errno::NOENT, Errno::NOTDIR]),
    ("setxattr", setxattr, &ON_EXISTING),
];
const ON_EXISTING: [Errno; 3] = [Errno::LOOP, Errno::NOENT, Errno::NOTDIR];
const RENAMES: [Errno; 6] =
    [Errno::INVAL, Errno::ISDIR, Errno::LOOP, Errno::NOENT, Errno::NOTDIR, Errno::NOTEMPTY];

fn append(at: &Path, _: &Path) -> io::Result<()> {
    OpenOptions::new().append(true).create(true).open(at)?.write_all(&RECORD)
}

fn write(at: &Path, _: &Path) -> io::Result<()> {
    File::create(at)?.write_all(&RECORD.repeat(11))
}

fn create(at: &Path, _: &Path) -> io::Result<()> {
    File::create_new(at).map(drop)
}

fn read(at: &Path, _: &Path) -> io::Result<()> {
    File::open(at)?.read_to_end(&mut Vec::new()).map(drop)
}

/// Writes a new file and renames it over the old one.
fn replace(at: &Path, to: &Path) -> io::Result<()> {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let top = if at.parent() < to.parent() { at } else { to }.parent().expect("a directory");
    let new = top.join(format!("new{}", NEXT.fetch_add(1, Relaxed)));
    write(&new, to)?;
    let renamed = fs::rename(&new, at);
    if renamed.is_err() {
        fs::remove_file(&new)?;
    }
    renamed
}

fn list(at: &Path, _: &Path) -> io::Result<()> {
    fs::read_dir(at)?.try_for_each(|entry| entry.map(drop))
}

fn touch(at: &Path, _: &Path) -> io::Result<()> {
    let now = rustix::fs::Timespec { tv_sec: 0, tv_nsec: rustix::fs::UTIME_NOW };
    let times = rustix::fs::Timestamps { last_access: now, last_modification: now };
    let flags = rustix::fs::AtFlags::empty();
    Ok(rustix::fs::utimensat(rustix::fs::CWD, at, &times, flags)?)
}

fn truncate(at: &Path, _: &Path) -> io::Result<()> {
    let at = std::ffi::CString::new(at.as_os_str().as_bytes())?;
    // SAFETY: a string that ends with NUL.
    match unsafe { libc::truncate(at.as_ptr(), 1) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

fn setxattr(at: &Path, _: &Path) -> io::Result<()> {
    Ok(rustix::fs::setxattr(at, "user.a", b"1", rustix::fs::XattrFlags::empty())?)
}

/// How often each call returned each errno (0 is success).
type Outcomes = BTreeMap<(&'static str, i32), u64>;

/// Makes random calls on the [`NAMES`] in `top` for this time.
fn program(top: &Path, seed: u64, time: Duration) -> Outcomes {
    let mut state = seed * 2 + 1;
    let mut below = |end: usize| {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % end
    };
    let mut outcomes = Outcomes::new();
    let until = Instant::now() + time;
    while Instant::now() < until {
        let (name, call, _) = CALLS[below(CALLS.len())];
        let first = below(if name == "mkdir" { DIRECTORIES } else { NAMES.len() });
        let keeps_parent = name == "rename" && first < DIRECTORIES;
        let second = below(if keeps_parent { DIRECTORIES } else { NAMES.len() });
        let paths = [top.join(NAMES[first]), top.join(NAMES[second])];
        let errno =
            call(&paths[0], &paths[1]).map_or_else(|e| e.raw_os_error().unwrap_or(-1), |()| 0);
        *outcomes.entry((name, errno)).or_default() += 1;
    }
    outcomes
}

/// Runs programs that use one directory, which has all these paths. Returns the errors that ext4
/// would not have returned.
fn strange_errors(tops: &[PathBuf], time: Duration) -> BTreeSet<String> {
    let mut all = Outcomes::new();
    // A busy machine makes too few calls in one round for each kind to succeed.
    for round in 0..5 {
        let count = PROGRAMS * tops.len() as u64;
        let outcomes: Vec<Outcomes> = thread::scope(|scope| {
            let programs: Vec<_> = (round * count..(round + 1) * count)
                .map(|seed| {
                    let top = &tops[seed as usize % tops.len()];
                    scope.spawn(move || program(top, seed, time))
                })
                .collect();
            programs.into_iter().map(|program| program.join().expect("no panic")).collect()
        });
        for (what, count) in outcomes.into_iter().flatten() {
            *all.entry(what).or_default() += count;
        }
        if CALLS.iter().all(|(call, ..)| all.contains_key(&(*call, 0))) {
            break;
        }
    }
    println!("{} calls", all.values().sum::<u64>());
    for (call, ..) in CALLS {
        assert!(all.contains_key(&(call, 0)), "{call} never succeeded: {all:?}");
    }
    let strange = |call: &str, errno: i32| {
        let known = CALLS.iter().find(|(name, ..)| *name == call).expect("a call").2;
        errno != 0 && !known.iter().any(|one| one.raw_os_error() == errno)
    };
    let strange = all.iter().filter(|((call, errno), _)| strange(call, *errno));
    strange
        .map(|((call, errno), count)| {
            format!("{call}: {} ({count} times)", io::Error::from_raw_os_error(*errno))
        })
        .collect()
}

/// Checks the table [`CALLS`] itself.
#[test]
fn a_local_directory_gives_only_errors_of_the_table() {
    let _turn = turn();
    let temp = TempDir::new("races");
    let strange = strange_errors(&[temp.path().to_owned()], Duration::from_secs(2));
    assert!(strange.is_empty(), "not in the table: {strange:#?}");
}

/// `MOOSENG_RACES_SECONDS=600` makes each of the two runs that long.
#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn programs_hear_only_errors_that_ext4_gives() {
    let _turn = turn();
    need_fuse();
    let time = Duration::from_secs(knob("MOOSENG_RACES_SECONDS", 12));
    let cluster = Cluster::start("races", Options::new(1, 2));
    let a = cluster.mount("a");
    let b = cluster.mount("b");
    // A run may leave all its directories full, and mkdir would never succeed in the next one.
    for tops in [vec![a.path("one")], vec![a.path("two"), b.path("two")]] {
        fs::create_dir(&tops[0]).unwrap();
        let strange = strange_errors(&tops, time);
        assert!(strange.is_empty(), "by {} mounts: {strange:#?}", tops.len());
    }
}

/// The kernel cannot move its old name of a directory while a rename holds its locks.
#[test]
fn a_directory_that_another_mount_has_moved_can_be_moved_on() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("moved", Options::new(1, 2).limit("share_blocks_max", 0));
    let mounts = [cluster.mount("a"), cluster.mount("b")];
    for dir in ["0", "1", "2", "0/moved"] {
        fs::create_dir(mounts[0].path(dir)).unwrap();
    }
    for turn in 0..4 {
        // Without shares no notice drops the old name, and it only expires.
        crate::common::pause(1_200);
        let [from, to] =
            [turn, turn + 1].map(|at| mounts[(turn + 1) % 2].path(&format!("{}/moved", at % 3)));
        fs::rename(from, to).unwrap();
    }
}

/// No name of such a busy directory has a time to live, so no notice drops one.
#[test]
fn two_mounts_move_a_directory_in_quick_turns() {
    const PLACES: [&str; 5] = ["x/a", "y/a", "x/b", "y/b", "y/c"];
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("moved-quickly", Options::new(1, 2));
    let mounts = [cluster.mount("a"), cluster.mount("b")];
    for dir in ["x", "y", PLACES[0]] {
        fs::create_dir(mounts[0].path(dir)).unwrap();
    }
    for turn in 0..200 {
        let [from, to] = [turn, turn + 1].map(|at| mounts[turn % 2].path(PLACES[at % 5]));
        fs::rename(from, to).unwrap_or_else(|error| panic!("turn {turn}: {error}"));
    }
}

/// The first attempt of the open finds its file removed, and the kernel ends the second one with ENOTDIR.
/// So the next lookup of that file's name looks like a part of the open, but is for the rename.
#[test]
fn a_rename_after_a_failed_open_does_not_succeed_twice() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("twice", Options::new(1, 2).limit("share_blocks_max", 0));
    let rival = cluster.mount("rival");
    let blind = crate::mounting::mount_without_tracing(&cluster, "blind");
    let sync = || File::open(&rival.dir).unwrap().sync_all().unwrap();
    let names = |queue| ["dir", "link", queue].map(|it| format!("{queue}/{it}"));

    // The source is beside the target, and then in another directory.
    for [dir, _, queue] in ["dir", "other"].map(names) {
        fs::create_dir_all(rival.path(&dir)).unwrap();
        fs::create_dir_all(rival.path(&queue)).unwrap();
        symlink("dir", rival.path(&dir).with_file_name("link")).unwrap();
        fs::write(rival.path(&dir).join("claimed"), "").unwrap();
        fs::write(rival.path(&queue).join("job"), "").unwrap();
    }
    sync();

    for [dir, link, queue] in ["dir", "other"].map(names) {
        let [claimed, by_link] = [&dir, &link].map(|it| format!("{it}/claimed"));
        let job = format!("{queue}/job");
        fs::metadata(blind.path(&by_link)).unwrap();
        fs::remove_file(rival.path(&claimed)).unwrap();
        fs::remove_file(rival.path(&link)).unwrap();
        fs::write(rival.path(&link), "").unwrap();
        sync();
        File::open(blind.path(&by_link)).unwrap_err();

        fs::metadata(blind.path(&job)).unwrap();
        fs::rename(rival.path(&job), rival.path(&claimed)).unwrap();
        sync();
        let again = fs::rename(blind.path(&job), blind.path(&claimed));
        assert_eq!(again.map_err(|error| error.kind()), Err(io::ErrorKind::NotFound), "{job}");
    }
}

#[test]
fn what_another_mount_makes_anew_is_used_at_once() {
    let _turn = turn();
    need_fuse();
    // Each call waits for seconds until caches have expired, so several clusters share the calls.
    std::thread::scope(|scope| {
        for calls in CALLS_ON_REPLACED.chunks(6) {
            scope.spawn(|| calls_reach_the_new_files(calls));
        }
        let cluster = Cluster::start("replaced", Options::new(1, 2));
        let a = cluster.mount("a");
        let b = cluster.mount("b");
        open_files_are_read_though_they_are_replaced(&a.dir, &b.dir);
    });
}

fn calls_reach_the_new_files(calls: &[(&str, Call, &str, Check)]) {
    let cluster = Cluster::start("anew", Options::new(1, 2));
    let a = cluster.mount("a");
    let b = cluster.mount("b");
    let mut failed = Vec::new();
    for &(name, call, used, done) in calls {
        make_all(&a.dir);
        until("the other mount sees all names", 5, || b.path("s").symlink_metadata().ok());
        // The cached names of mount b have expired. The next calls fetch them again, so that they
        // count as valid although mount a replaces all files.
        pause(1_100);
        let _ = (list(&b.dir, &b.dir), list(&b.path("d"), &b.dir), fs::metadata(b.path("f")));
        let _ =
            (read(&b.path("f"), &b.dir), fs::read_link(b.path("s")), fs::metadata(b.path("d/x")));
        remove_all(&a.dir);
        make_all(&a.dir);
        if let Err(error) = call(&b.path(used), &b.path("g")) {
            failed.push(format!("{name}: {error}"));
        } else if !is_seen(&a.dir, done) {
            failed.push(format!("{name} did not change the new file"));
        }
        remove_all(&a.dir);
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

/// Whether the check succeeds within three seconds, after which the mount's cached attributes have
/// expired.
fn is_seen(top: &Path, done: fn(&Path) -> bool) -> bool {
    let end = Instant::now() + Duration::from_secs(3);
    while !done(top) {
        if Instant::now() > end {
            return false;
        }
        pause(50);
    }
    true
}

/// Whether the effect of a call is seen in a directory.
type Check = fn(&Path) -> bool;

/// Calls on files that another mount has just replaced: name, call, path, and whether the other
/// mount sees the effect.
const CALLS_ON_REPLACED: [(&str, Call, &str, Check); 16] = [
    ("create in a directory", create, "d/new", |top| top.join("d/new").exists()),
    ("mkdir in a directory", |at, _| fs::create_dir(at), "d/new", |top| top.join("d/new").exists()),
    (
        "symlink in a directory",
        |at, _| symlink("x", at),
        "d/new",
        |top| top.join("d/new").symlink_metadata().is_ok(),
    ),
    ("unlink in a directory", |at, _| fs::remove_file(at), "d/x", |top| !top.join("d/x").exists()),
    ("read in a directory", read, "d/x", |_| true),
    (
        "list a directory",
        |at, _| match fs::read_dir(at)?.count() {
            1 => Ok(()),
            found => Err(io::Error::other(format!("{found} entries"))),
        },
        "d",
        |_| true,
    ),
    (
        "chmod",
        |at, _| fs::set_permissions(at, Permissions::from_mode(0o600)),
        "f",
        |top| {
            top.join("f").metadata().is_ok_and(|found| found.permissions().mode() & 0o777 == 0o600)
        },
    ),
    ("truncate", truncate, "f", |top| top.join("f").metadata().is_ok_and(|found| found.len() == 1)),
    ("touch", touch, "f", |_| true),
    ("setxattr", setxattr, "f", |top| {
        rustix::fs::getxattr(top.join("f"), "user.a", &mut [0; 8][..]) == Ok(1)
    }),
    ("append", append, "f", |top| top.join("f").metadata().is_ok_and(|found| found.len() == 128)),
    ("read", read, "f", |_| true),
    ("link", |at, to| fs::hard_link(at, to), "f", |top| top.join("g").exists()),
    ("rename", |at, to| fs::rename(at, to), "f", |top| top.join("g").exists()),
    ("readlink", |at, _| fs::read_link(at).map(drop), "s", |_| true),
    (
        "rmdir",
        |at, _| fs::remove_file(at.join("x")).and_then(|()| fs::remove_dir(at)),
        "d",
        |top| !top.join("d").exists(),
    ),
];

fn make_all(top: &Path) {
    fs::create_dir(top.join("d")).unwrap();
    fs::write(top.join("d/x"), RECORD).unwrap();
    fs::write(top.join("f"), RECORD).unwrap();
    symlink("f", top.join("s")).unwrap();
}

fn remove_all(top: &Path) {
    let _ = fs::remove_dir_all(top.join("d"));
    for name in ["f", "g", "s"] {
        let _ = fs::remove_file(top.join(name));
    }
}

/// A mount tells the masters of an open file only a moment after open(2). If another mount replaces
/// the file before that, it must stay readable too.
fn open_files_are_read_though_they_are_replaced(a: &Path, b: &Path) {
    const BYTES: usize = 6 << 20;
    const WAITS: [u64; 4] = [0, 50, 150, 400];
    let name = |wait: u64| format!("big{wait}");
    for wait in WAITS {
        fs::write(a.join(name(wait)), vec![b'0' + (wait % 7) as u8; BYTES]).unwrap();
    }
    until("the other mount sees all files", 5, || {
        WAITS.iter().all(|wait| b.join(name(*wait)).exists()).then_some(())
    });
    pause(1_100);
    let open = WAITS.map(|wait| {
        let file = File::open(b.join(name(wait))).unwrap();
        pause(wait);
        fs::write(a.join("new"), "new").unwrap();
        fs::rename(a.join("new"), a.join(name(wait))).unwrap();
        (wait, file)
    });
    // This is longer than the masters keep a removed file that no mount has open.
    pause(5_000);
    for (wait, file) in open {
        let mut end = vec![0; 100_000];
        let read = file.read_exact_at(&mut end, (BYTES - 100_000) as u64);
        read.unwrap_or_else(|error| panic!("replaced {wait} ms after the open: {error}"));
        assert!(end.iter().all(|byte| *byte == b'0' + (wait % 7) as u8), "wrong bytes");
    }
}
