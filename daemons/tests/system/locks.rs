//! flock(2) and fcntl(2) between programs on two mounts.

use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::forked::{Forked, is_apart};
use crate::common::{knob, need_fuse, ok, pause, turn, until, xattr};
use rustix::process::Signal;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// A call that locks files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    /// flock(2).
    Flock,
    /// fcntl(2) with F_SETLK: the process owns the lock.
    Process,
    /// fcntl(2) with F_OFD_SETLK: the open file description owns the lock.
    Description,
}

const CALLS: [Call; 3] = [Call::Flock, Call::Process, Call::Description];

const SHARED: i32 = libc::F_RDLCK;
const EXCLUSIVE: i32 = libc::F_WRLCK;
const NONE: i32 = libc::F_UNLCK;
/// First byte and length of a whole file.
const WHOLE: (i64, i64) = (0, 0);

/// Locks or unlocks the whole file. If the lock is not free, waits for it.
fn lock(file: &File, call: Call, kind: i32) -> io::Result<()> {
    set_lock(file, call, kind, WHOLE, true)
}

/// Whether the whole file can be locked now.
fn try_lock(file: &File, call: Call, kind: i32) -> bool {
    try_range(file, call, kind, WHOLE)
}

fn try_range(file: &File, call: Call, kind: i32, range: (i64, i64)) -> bool {
    match set_lock(file, call, kind, range, false) {
        Ok(()) => true,
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => false,
        Err(error) => panic!("{call:?}: {error}"),
    }
}

fn set_lock(file: &File, call: Call, kind: i32, range: (i64, i64), waits: bool) -> io::Result<()> {
    let command = match (call, waits) {
        (Call::Flock, _) => return flock(file, kind, waits),
        (Call::Process, false) => libc::F_SETLK,
        (Call::Process, true) => libc::F_SETLKW,
        (Call::Description, false) => libc::F_OFD_SETLK,
        (Call::Description, true) => libc::F_OFD_SETLKW,
    };
    fcntl(file, command, kind, range).map(drop)
}

fn flock(file: &File, kind: i32, waits: bool) -> io::Result<()> {
    let operation = match kind {
        SHARED => libc::LOCK_SH,
        EXCLUSIVE => libc::LOCK_EX,
        _ => libc::LOCK_UN,
    };
    let operation = if waits { operation } else { operation | libc::LOCK_NB };
    // SAFETY: the descriptor is open.
    match unsafe { libc::flock(file.as_raw_fd(), operation) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Returns the lock that the kernel has written: its kind, first byte and length.
fn fcntl(
    file: &File,
    command: i32,
    kind: i32,
    (start, len): (i64, i64),
) -> io::Result<(i32, i64, i64)> {
    // SAFETY: the structure has only integer fields, for which zeros are valid.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = kind as i16;
    lock.l_start = start;
    lock.l_len = len;
    // SAFETY: the structure lives until the call has ended.
    match unsafe { libc::fcntl(file.as_raw_fd(), command, &raw mut lock) } {
        0 => Ok((i32::from(lock.l_type), lock.l_start, lock.l_len)),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Opens a file for reading and writing. Creates it if it is missing.
fn open(dir: &Path, name: &str) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).open(dir.join(name))
}

/// Mounts the cluster, repeatedly until the masters support locks. A new group enables them only
/// after a moment.
fn mount(cluster: &Cluster, name: &str) -> Mount {
    until("the masters keep locks", 20, || {
        let mount = cluster.mount(name);
        let stats = String::from_utf8(xattr(&mount.dir, mooseng_fuse::STATS)).unwrap();
        stats.contains("FUSE_FLOCK_LOCKS").then_some(mount)
    })
}

#[test]
fn programs_on_two_mounts_lock_files_as_on_one_machine() {
    if !is_apart("locks::programs_on_two_mounts_lock_files_as_on_one_machine") {
        return;
    }
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("locks", Options::new(1, 2));
    let a = mount(&cluster, "a");
    let b = mount(&cluster, "b");
    for call in CALLS {
        locks_exclude_each_other(call, &a.dir, &b.dir);
    }
    for call in [Call::Process, Call::Description] {
        ranges_are_locked_one_by_one(call, &a.dir, &b.dir);
    }
    a_program_may_use_both_calls(&a.dir, &b.dir);
    flock_and_fcntl_do_not_meet(&a.dir, &b.dir);
    two_programs_make_their_flock_exclusive(&a.dir, &b.dir);
    a_child_has_the_locks_of_its_description(&a.dir, &b.dir);
    locks_end_with_their_program(&a.dir, &b.dir);
    signals_end_a_wait(&a.dir, &b.dir);
    a_signal_for_the_process_leaves_other_threads_waiting(&a.dir, &b.dir);
    let inside = crate::mounting::mount_in_container(&cluster, "inside");
    a_program_may_use_both_calls(&inside.dir, &b.dir);
    signals_end_a_wait(&inside.dir, &b.dir);
    without_the_masters_locks_are_local(&cluster, &a.dir);
}

fn locks_exclude_each_other(call: Call, a: &Path, b: &Path) {
    let name = format!("whole {call:?}");
    let one = open(a, &name).unwrap();
    let two = open(b, &name).unwrap();
    assert!(try_lock(&one, call, EXCLUSIVE));
    assert!(!try_lock(&two, call, SHARED) && !try_lock(&two, call, EXCLUSIVE));
    assert!(try_lock(&one, call, SHARED) && try_lock(&two, call, SHARED));
    assert!(!try_lock(&one, call, EXCLUSIVE), "another program has a shared lock");
    assert!(try_lock(&two, call, NONE) && try_lock(&one, call, EXCLUSIVE));
    assert!(!try_lock(&two, call, SHARED));
    drop(one);
    // close(2) may return before the mount hears of it.
    until("the lock ends with the close", 5, || try_lock(&two, call, EXCLUSIVE).then_some(()));
}

fn ranges_are_locked_one_by_one(call: Call, a: &Path, b: &Path) {
    let name = format!("ranges {call:?}");
    let one = open(a, &name).unwrap();
    let two = open(b, &name).unwrap();
    assert!(try_range(&one, call, EXCLUSIVE, (100, 50)));
    let query = if call == Call::Process { libc::F_GETLK } else { libc::F_OFD_GETLK };
    assert_eq!(fcntl(&two, query, SHARED, WHOLE).unwrap(), (EXCLUSIVE, 100, 50));
    assert_eq!(fcntl(&two, query, SHARED, (150, 7)).unwrap(), (NONE, 150, 7));
    assert_eq!(fcntl(&one, query, SHARED, WHOLE).unwrap().0, NONE, "the program's own lock");
    assert!(try_range(&two, call, EXCLUSIVE, (0, 100)) && try_range(&two, call, SHARED, (150, 0)));
    for range in [WHOLE, (99, 2), (149, 1), (149, 0)] {
        assert!(!try_range(&two, call, SHARED, range), "{range:?}");
    }
    assert_eq!(fcntl(&one, query, EXCLUSIVE, (120, 0)).unwrap(), (SHARED, 150, 0));
    assert!(try_range(&one, call, NONE, (110, 10)) && try_range(&two, call, SHARED, (110, 10)));
    assert!(!try_range(&two, call, SHARED, (109, 1)) && !try_range(&two, call, SHARED, (120, 1)));
}

/// Some programs lock a file with flock(2) and with fcntl(2). They must not wait for themselves.
fn a_program_may_use_both_calls(a: &Path, b: &Path) {
    let one = open(a, "both").unwrap();
    let two = open(b, "both").unwrap();
    for (first, second) in [(Call::Flock, Call::Process), (Call::Process, Call::Flock)] {
        assert!(try_lock(&one, first, EXCLUSIVE) && try_lock(&one, second, EXCLUSIVE));
        assert!(try_lock(&one, first, NONE));
        assert!(!try_lock(&two, second, SHARED), "the second lock is still there");
        assert!(try_lock(&one, second, NONE) && try_lock(&two, first, EXCLUSIVE));
        assert!(try_lock(&two, first, NONE));
    }
}

fn flock_and_fcntl_do_not_meet(a: &Path, b: &Path) {
    let one = open(a, "families").unwrap();
    let two = open(b, "families").unwrap();
    assert!(try_lock(&one, Call::Flock, EXCLUSIVE));
    assert_eq!(fcntl(&two, libc::F_GETLK, EXCLUSIVE, WHOLE).unwrap().0, NONE);
    assert!(try_lock(&two, Call::Process, EXCLUSIVE));
    assert!(!try_lock(&two, Call::Description, SHARED), "the two owners of fcntl do meet");
    assert!(try_lock(&two, Call::Process, NONE));
    assert!(try_lock(&one, Call::Description, SHARED) && try_lock(&one, Call::Description, NONE));
    assert!(!try_lock(&two, Call::Flock, SHARED), "fcntl has changed the lock of flock");
}

/// Each gives up its shared lock first, so neither gets EDEADLK.
fn two_programs_make_their_flock_exclusive(a: &Path, b: &Path) {
    let files = [a, b].map(|dir| open(dir, "upgraded").unwrap());
    assert!(files.iter().all(|file| try_lock(file, Call::Flock, SHARED)));
    let programs = files.each_ref().map(|file| {
        Forked::start(|| lock(file, Call::Flock, EXCLUSIVE).and(lock(file, Call::Flock, NONE)))
    });
    assert_eq!(programs.map(|program| program.end(20)), [0, 0]);
}

/// The kernel gives SIGCHLD to the thread that has started the child. Both threads wait for a lock
/// then.
fn a_signal_for_the_process_leaves_other_threads_waiting(a: &Path, b: &Path) {
    extern "C" fn ignore(_: i32) {}
    let held = open(b, "threads").unwrap();
    assert!(try_lock(&held, Call::Flock, EXCLUSIVE));
    let waits = || lock(&open(a, "threads")?, Call::Flock, SHARED);
    let program = Forked::start(|| {
        let handler: extern "C" fn(i32) = ignore;
        // SAFETY: the handler does nothing. signal(3) makes the kernel restart interrupted calls.
        unsafe { libc::signal(libc::SIGCHLD, handler as usize) };
        std::thread::scope(|scope| {
            let other = scope.spawn(|| {
                let mut child = std::process::Command::new("sleep").arg("0.2").spawn()?;
                waits().and(child.wait().map(drop))
            });
            waits().and(other.join().unwrap())
        })
    });
    pause(700);
    assert!(try_lock(&held, Call::Flock, NONE));
    assert_eq!(program.end(20), 0);
}

/// A forked program uses the same open file description, but it is another process.
fn a_child_has_the_locks_of_its_description(a: &Path, b: &Path) {
    for call in CALLS {
        let name = format!("inherited {call:?}");
        let one = open(a, &name).unwrap();
        let two = open(b, &name).unwrap();
        assert!(try_lock(&one, call, EXCLUSIVE));
        let child = Forked::start(|| set_lock(&one, call, EXCLUSIVE, WHOLE, false));
        let expected = if call == Call::Process { libc::EAGAIN } else { 0 };
        assert_eq!(child.end(10), expected, "{call:?}");
        assert!(!try_lock(&two, call, SHARED), "{call:?}: the child's end has ended the lock");
    }
}

fn locks_end_with_their_program(a: &Path, b: &Path) {
    const ENDS: [&str; 3] = ["close", "exit", "kill"];
    let all = || CALLS.into_iter().flat_map(|call| ENDS.map(|end| (call, end)));
    let name = |call: Call, end: &str| format!("{end} {call:?}");
    let programs: Vec<Forked> = all()
        .map(|(call, end)| {
            Forked::start(move || {
                let file = open(a, &name(call, end))?;
                lock(&file, call, EXCLUSIVE)?;
                while !a.join("go").exists() {
                    pause(10);
                }
                match end {
                    "close" => drop(file),
                    "exit" => return Ok(()),
                    _ => {}
                }
                pause(20_000);
                Ok(())
            })
        })
        .collect();
    let files: Vec<(Call, &str, File)> =
        all().map(|(call, end)| (call, end, open(b, &name(call, end)).unwrap())).collect();
    for (call, end, file) in &files {
        until(&format!("a program locks `{end} {call:?}`"), 5, || {
            let is_free = try_lock(file, *call, SHARED);
            assert!(try_lock(file, *call, NONE));
            (!is_free).then_some(())
        });
    }
    File::create(a.join("go")).unwrap();
    for ((_, end), program) in all().zip(&programs) {
        if end == "kill" {
            program.signal(Signal::KILL);
        }
    }
    for (call, end, file) in &files {
        until(&format!("the lock of `{end} {call:?}` ends"), 5, || {
            try_lock(file, *call, EXCLUSIVE).then_some(())
        });
    }
}

fn signals_end_a_wait(a: &Path, b: &Path) {
    let name = |call: Call| format!("signal {call:?}");
    let held = CALLS.map(|call| (call, open(b, &name(call)).unwrap()));
    for (call, file) in &held {
        assert!(try_lock(file, *call, EXCLUSIVE));
    }
    let waits = |call: Call| lock(&open(a, &name(call))?, call, EXCLUSIVE);
    let interrupted = CALLS.map(|call| {
        Forked::start(|| {
            interrupt_each_second();
            waits(call)
        })
    });
    let took = CALLS.map(|call| {
        let program = Forked::start(|| waits(call));
        pause(200);
        let sent = Instant::now();
        program.signal(Signal::TERM);
        assert_eq!(program.end(10), -libc::SIGTERM, "{call:?}");
        sent.elapsed()
    });
    // Only the fastest exit counts, because other tests may slow a program down.
    assert!(took.iter().min() < Some(&Duration::from_millis(500)), "programs end after {took:?}");
    for (program, call) in interrupted.into_iter().zip(CALLS) {
        assert_eq!(program.end(10), libc::EINTR, "{call:?}");
    }
    for (call, file) in held {
        assert!(try_lock(&file, call, NONE));
        let other = open(a, &name(call)).unwrap();
        assert!(try_lock(&other, call, EXCLUSIVE), "{call:?}: a request of a dead program is left");
    }
}

/// Makes a signal interrupt the program each second, also if it waits in a system call.
fn interrupt_each_second() {
    extern "C" fn again(_: i32) {
        // SAFETY: signal handlers may call alarm(2).
        unsafe { libc::alarm(1) };
    }
    let handler: extern "C" fn(i32) = again;
    // SAFETY: the structure may be all zeros: no flags, and the handler blocks no other signals.
    let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
    action.sa_sigaction = handler as usize;
    // SAFETY: the structure lives until the call has ended.
    let set = unsafe { libc::sigaction(libc::SIGALRM, &raw const action, std::ptr::null_mut()) };
    assert_eq!(set, 0);
    again(libc::SIGALRM);
}

/// With the option `nolock` locks hold only between programs of that mount.
fn without_the_masters_locks_are_local(cluster: &Cluster, a: &Path) {
    let dir = cluster.temp.dir("local");
    let masters = cluster.masters_flag();
    ok("mooseng-mount", &[&masters, &dir.to_string_lossy(), "-o", "nolock"]);
    let local = Mount { dir, daemon: None };
    let one = open(a, "local").unwrap();
    let two = open(&local.dir, "local").unwrap();
    let three = open(&local.dir, "local").unwrap();
    assert!(try_lock(&one, Call::Flock, EXCLUSIVE) && try_lock(&two, Call::Flock, EXCLUSIVE));
    assert!(!try_lock(&three, Call::Flock, SHARED));
}

/// Operations and queries that the mount has sent to the masters.
fn asked(mount: &Mount) -> u64 {
    let stats = mount.stats();
    ["operations", "queries"].iter().map(|name| stats["client"][name].as_u64().unwrap()).sum()
}

/// Whether 600 calls on the file's locks need next to nothing from the masters.
fn locks_are_free_of_cost(mount: &Mount, file: &File) -> bool {
    let before = asked(mount);
    for call in CALLS.into_iter().cycle().take(200) {
        assert!(try_range(file, call, EXCLUSIVE, (0, 10)));
        fcntl(file, libc::F_GETLK, SHARED, WHOLE).unwrap();
        assert!(try_range(file, call, NONE, (0, 10)));
    }
    asked(mount) - before < 30
}

#[test]
fn locks_cost_nothing_while_one_mount_uses_the_file() {
    if !is_apart("locks::locks_cost_nothing_while_one_mount_uses_the_file") {
        return;
    }
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("local-locks", Options::new(1, 2));
    let a = mount(&cluster, "a");
    let b = mount(&cluster, "b");
    let one = open(&a.dir, "new").unwrap();
    assert!(try_range(&one, Call::Description, SHARED, (100, 50)));
    assert!(locks_are_free_of_cost(&a, &one), "a new file");
    let two = open(&b.dir, "new").unwrap();
    assert_eq!(fcntl(&two, libc::F_GETLK, EXCLUSIVE, WHOLE).unwrap(), (SHARED, 100, 50));
    assert!(try_range(&two, Call::Process, EXCLUSIVE, (0, 10)), "a lock that has ended is left");
    assert!(!try_range(&one, Call::Process, SHARED, (0, 10)));
    drop((one, two));

    // The other mount has made this file, and an open recalls it.
    fs::write(b.path("old"), "old").unwrap();
    let one = open(&a.dir, "old").unwrap();
    assert!(try_range(&one, Call::Description, SHARED, (100, 50)));
    until("an existing file", 20, || locks_are_free_of_cost(&a, &one).then_some(()));
    assert!(try_range(&one, Call::Description, EXCLUSIVE, (120, 10)));
    one.write_all_at(b"new", 0).unwrap();
    let two = open(&b.dir, "old").unwrap();
    assert_eq!(fcntl(&two, libc::F_GETLK, SHARED, WHOLE).unwrap(), (EXCLUSIVE, 120, 10));
    assert_eq!(fcntl(&two, libc::F_GETLK, EXCLUSIVE, WHOLE).unwrap(), (SHARED, 100, 20));
    assert_eq!(fs::read(b.path("old")).unwrap(), b"new");
    drop(two);
    until("the lease comes back", 30, || locks_are_free_of_cost(&a, &one).then_some(()));
}

/// Programs that use HDF5 lock with flock(2) without waiting, and never unlock.
#[test]
fn a_closed_flock_is_free_on_another_mount() {
    if !is_apart("locks::a_closed_flock_is_free_on_another_mount") {
        return;
    }
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("closed-flocks", Options::new(1, 2));
    let mounts = [mount(&cluster, "a"), mount(&cluster, "b")];
    for name in (0..10).map(|number| format!("file{number}")) {
        let mut next = None;
        for turn in 0..10 {
            let file = next.take().unwrap_or_else(|| open(&mounts[turn % 2].dir, &name).unwrap());
            assert!(try_lock(&file, Call::Flock, EXCLUSIVE), "{name}, turn {turn}");
            assert_eq!(file.metadata().unwrap().len(), turn as u64);
            file.write_all_at(b"x", turn as u64).unwrap();
            // Later turns find the file open, and so lock it directly after the close.
            next = (turn >= 3).then(|| open(&mounts[(turn + 1) % 2].dir, &name).unwrap());
        }
    }
}

/// Programs on each mount.
const PROGRAMS: u64 = 4;

/// Programs on two mounts increase a number in one file. `MOOSENG_LOCKED_INCREMENTS` says how often
/// in all.
#[test]
fn no_change_under_a_lock_is_lost() {
    if !is_apart("locks::no_change_under_a_lock_is_lost") {
        return;
    }
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("increments", Options::new(1, 2));
    let mounts = [mount(&cluster, "a"), mount(&cluster, "b")];
    let calls = [Call::Flock, Call::Process];
    let parts = PROGRAMS * (mounts.len() * calls.len()) as u64;
    let each = knob("MOOSENG_LOCKED_INCREMENTS", 2_000).div_ceil(parts);
    let name = |call: Call| format!("number {call:?}");
    for call in calls {
        fs::write(mounts[0].path(&name(call)), 0_u64.to_le_bytes()).unwrap();
    }
    let began = Instant::now();
    let programs: Vec<Forked> = (0..PROGRAMS)
        .flat_map(|_| &mounts)
        .map(|mount| {
            Forked::start(|| {
                calls.iter().try_for_each(|call| {
                    let file = open(&mount.dir, &name(*call))?;
                    (0..each).try_for_each(|_| increase(&file, *call))
                })
            })
        })
        .collect();
    for program in programs {
        assert_eq!(program.end(60 + each), 0);
    }
    println!("{} increments in {:?}", each * parts, began.elapsed());
    for (mount, call) in mounts.iter().flat_map(|mount| calls.map(|call| (mount, call))) {
        let number = fs::read(mount.path(&name(call))).unwrap();
        let expected = each * PROGRAMS * mounts.len() as u64;
        assert_eq!(number, expected.to_le_bytes(), "{call:?}");
    }
}

fn increase(file: &File, call: Call) -> io::Result<()> {
    let mut number = [0; 8];
    lock(file, call, EXCLUSIVE)?;
    file.read_exact_at(&mut number, 0)?;
    file.write_all_at(&(u64::from_le_bytes(number) + 1).to_le_bytes(), 0)?;
    lock(file, call, NONE)
}
