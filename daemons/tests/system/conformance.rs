//! The random programs of `mooseng_proptests::conformance` on the real Linux kernel. Each call must
//! have the same result as on the simulator's model of the kernel.

use crate::common::cluster::{Cluster, Options};
use crate::common::{knob, need_fuse, turn};
use mooseng_core::errno::Errno;
use mooseng_core::seam::Mutex;
use mooseng_proptests::conformance::{
    Answer, CREATION_MODE, Call, Entry, Flags, O_ACCMODE, O_APPEND, O_CREAT, O_DIRECTORY, O_EXCL,
    O_NOFOLLOW, O_RDONLY, O_TRUNC, O_WRONLY, PROCESSES, Position, Program, WAIT, expected_hash,
};
use mooseng_proptests::{Kind, Stat};
use rustix::fd::{IntoRawFd, OwnedFd};
use rustix::fs::{self, AtFlags, CWD, FileType, Mode, OFlags, RawDir, RenameFlags, SeekFrom};
use rustix::{io, process};
use std::collections::BTreeMap;
use std::ffi::CString;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc;
use std::thread;

/// Programs that run at the same time, each in its own directory.
const AT_ONCE: usize = 4;
/// Bytes of an entry with a name of at most four bytes, as getdents(2) returns it.
const ENTRY_BYTES: usize = 24;

/// The descriptors of a program, by the numbers that it has given them.
type Files = Mutex<BTreeMap<u32, OwnedFd>>;

/// `MOOSENG_PROGRAMS=1000` runs all programs.
#[test]
fn programs_get_the_same_results_as_on_the_model_of_the_kernel() {
    let _turn = turn();
    need_fuse();
    let last = knob("MOOSENG_PROGRAMS", 40);
    let cluster = Cluster::start("conformance", Options::new(1, 2));
    let mounts = [cluster.mount("a"), cluster.mount("b")];
    let tops = |number: u64| mounts.each_ref().map(|mount| mount.path(&format!("program{number}")));
    let tops: Vec<[PathBuf; 2]> = (1..=last).map(tops).collect();
    for [top, _] in &tops {
        fs::mkdir(top, Mode::from_raw_mode(CREATION_MODE)).unwrap();
    }
    // After this time the other mount sees all directories.
    thread::sleep(WAIT);
    let next = AtomicU64::new(1);
    let differing = Mutex::new(BTreeMap::new());
    thread::scope(|scope| {
        for _ in 0..AT_ONCE {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Relaxed);
                    let Some(tops) = tops.get(number as usize - 1) else { return };
                    let program = run(number, tops);
                    std::fs::write(trace_file(number), program.trace()).unwrap();
                    if expected_hash(number) != Some(program.hash()) {
                        differing.lock().insert(number, program.trace());
                    }
                }
            });
        }
    });
    report(&differing.into_inner());
}

/// Where the test writes a program's trace: mostly `target/tmp`.
fn trace_file(number: u64) -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("program{number}.txt"))
}

/// Fails if there are programs whose traces differ from those of the model.
fn report(differing: &BTreeMap<u64, String>) {
    let Some((number, trace)) = differing.first_key_value() else { return };
    let model =
        format!("cargo run --features sim --bin mooseng-sim -- conformance --program {number}");
    panic!(
        "These programs have other results than on the model of the kernel: {:?}\n\
         Program {number} on this kernel:\n{trace}\n\
         This command shows the first difference to the model:\n{model} | diff {} -\n",
        differing.keys(),
        trace_file(*number).display(),
    );
}

/// Runs a program. `tops` are the paths of its directory on both mounts.
fn run(number: u64, tops: &[PathBuf; 2]) -> Program {
    let mut program = Program::new(number);
    let files = Files::default();
    thread::scope(|scope| {
        let processes: [_; PROCESSES] = std::array::from_fn(|process| {
            let top = &tops[program.mount_of(process)];
            let files = &files;
            let (calls, received) = mpsc::channel::<Call>();
            let (outcomes, answers) = mpsc::channel::<Result<Answer, Errno>>();
            scope.spawn(move || {
                begin_process(top);
                for call in received {
                    let outcome = carry_out(&call, top, files);
                    let outcome = outcome.map_err(|errno| Errno::new(errno.raw_os_error()));
                    outcomes.send(outcome).expect("the program waits for the result");
                }
            });
            (calls, answers)
        });
        while let Some((process, call)) = program.next_call() {
            let (calls, answers) = &processes[process];
            calls.send(call).expect("the process runs");
            program.ended(answers.recv().expect("the process runs"));
        }
    });
    program
}

/// Makes this thread a process with a working directory of its own. The mount knows processes by
/// their thread ids.
fn begin_process(top: &Path) {
    // SAFETY: no other code on this thread depends on the working directory of the other threads.
    assert_eq!(unsafe { libc::unshare(libc::CLONE_FS) }, 0);
    process::chdir(top).unwrap();
}

fn carry_out(call: &Call, top: &Path, files: &Files) -> io::Result<Answer> {
    let mut files = files.lock();
    match call {
        Call::Open { path, flags, file } => {
            let mode = Mode::from_raw_mode(CREATION_MODE);
            let fd = fs::open(path.as_str(), open_flags(*flags), mode)?;
            files.insert(*file, fd);
        }
        Call::Dup { file, copy, .. } => {
            let fd = io::fcntl_dupfd_cloexec(&files[file], 0)?;
            files.insert(*copy, fd);
        }
        Call::Close { file } => close(files.remove(file).expect("a descriptor"))?,
        Call::Read { file, .. }
        | Call::Pread { file, .. }
        | Call::Write { file, .. }
        | Call::Pwrite { file, .. }
        | Call::Ftruncate { file, .. }
        | Call::Fsync { file }
        | Call::Fstat { file }
        | Call::Fchmod { file, .. }
        | Call::Readdir { file, .. }
        | Call::Seekdir { file, .. } => return with_descriptor(&files[file], call),
        Call::Chdir { path } if path == "/" => process::chdir(top)?,
        Call::Wait => thread::sleep(WAIT),
        _ => return with_path(call),
    }
    Ok(Answer::Done)
}

fn with_descriptor(fd: &OwnedFd, call: &Call) -> io::Result<Answer> {
    match call {
        Call::Read { len, .. } => return read(*len, |buffer| io::read(fd, buffer)),
        Call::Pread { off, len, .. } => return read(*len, |buffer| io::pread(fd, buffer, *off)),
        Call::Write { len, byte, .. } => {
            return io::write(fd, &vec![*byte; *len]).map(Answer::Written);
        }
        Call::Pwrite { off, len, byte, .. } => {
            return io::pwrite(fd, &vec![*byte; *len], *off).map(Answer::Written);
        }
        Call::Ftruncate { size, .. } => fs::ftruncate(fd, *size)?,
        Call::Fsync { .. } => fs::fsync(fd)?,
        Call::Fstat { .. } => return fs::fstat(fd).map(attributes),
        Call::Fchmod { mode, .. } => fs::fchmod(fd, Mode::from_raw_mode(mode.0))?,
        Call::Readdir { count, .. } => return list(fd, *count),
        Call::Seekdir { position, .. } => _ = fs::seek(fd, SeekFrom::Start(position.0))?,
        other => panic!("no descriptor: {other:?}"),
    }
    Ok(Answer::Done)
}

fn with_path(call: &Call) -> io::Result<Answer> {
    match call {
        Call::Mkdir { path } => fs::mkdir(path.as_str(), Mode::from_raw_mode(CREATION_MODE))?,
        Call::Rmdir { path } => fs::rmdir(path.as_str())?,
        Call::Unlink { path } => fs::unlink(path.as_str())?,
        Call::Rename { path, to, flags } => {
            let flags = RenameFlags::from_bits_retain(*flags);
            fs::renameat_with(CWD, path.as_str(), CWD, to.as_str(), flags)?;
        }
        Call::Link { path, to } => fs::link(path.as_str(), to.as_str())?,
        Call::Symlink { target, path } => fs::symlink(target.as_str(), path.as_str())?,
        Call::Readlink { path } => {
            let target = fs::readlink(path.as_str(), Vec::<u8>::new())?;
            return Ok(Answer::Target(target.into_string().expect("ASCII")));
        }
        Call::Stat { path } => return fs::stat(path.as_str()).map(attributes),
        Call::Lstat { path } => return fs::lstat(path.as_str()).map(attributes),
        Call::Truncate { path, size } => truncate(path, *size)?,
        Call::Chmod { path, mode } => fs::chmod(path.as_str(), Mode::from_raw_mode(mode.0))?,
        Call::Utimens { path, seconds } => {
            let time = fs::Timespec { tv_sec: *seconds, tv_nsec: 0 };
            let times = fs::Timestamps { last_access: time, last_modification: time };
            fs::utimensat(CWD, path.as_str(), &times, AtFlags::empty())?;
        }
        Call::Chdir { path } => process::chdir(path.as_str())?,
        other => panic!("no path: {other:?}"),
    }
    Ok(Answer::Done)
}

/// Translates the program's open flags, which have the values of x86-64, to those of this machine.
fn open_flags(flags: Flags) -> OFlags {
    let access = match flags.0 & O_ACCMODE {
        O_RDONLY => OFlags::RDONLY,
        O_WRONLY => OFlags::WRONLY,
        _ => OFlags::RDWR,
    };
    let all = [
        (O_CREAT, OFlags::CREATE),
        (O_EXCL, OFlags::EXCL),
        (O_TRUNC, OFlags::TRUNC),
        (O_APPEND, OFlags::APPEND),
        (O_DIRECTORY, OFlags::DIRECTORY),
        (O_NOFOLLOW, OFlags::NOFOLLOW),
    ];
    let set = all.into_iter().filter(|(flag, _)| flags.has(*flag));
    // Programs that other tests start at the same time must not inherit the descriptor.
    set.fold(access | OFlags::CLOEXEC, |flags, (_, flag)| flags | flag)
}

/// close(2) with its result, which the destructor of a descriptor ignores.
fn close(fd: OwnedFd) -> io::Result<()> {
    // SAFETY: the descriptor is not used after this.
    check(unsafe { libc::close(fd.into_raw_fd()) })
}

fn truncate(path: &str, size: u64) -> io::Result<()> {
    let path = CString::new(path).expect("no NUL");
    // SAFETY: a string that ends with NUL.
    check(unsafe { libc::truncate(path.as_ptr(), size as libc::off_t) })
}

/// The result of a call of the C library.
fn check(returned: i32) -> io::Result<()> {
    match returned {
        0 => Ok(()),
        _ => Err(io::Errno::from_io_error(&std::io::Error::last_os_error()).expect("an errno")),
    }
}

fn read(len: usize, read: impl FnOnce(&mut [u8]) -> io::Result<usize>) -> io::Result<Answer> {
    let mut data = vec![0u8; len];
    let found = read(&mut data)?;
    data.truncate(found);
    Ok(Answer::Data(data))
}

fn attributes(found: fs::Stat) -> Answer {
    let kind = kind(FileType::from_raw_mode(found.st_mode));
    Answer::Stat(Stat {
        ino: found.st_ino,
        kind,
        mode: found.st_mode & 0o7777,
        nlink: u32::try_from(found.st_nlink).expect("few links"),
        uid: found.st_uid,
        gid: found.st_gid,
        size: found.st_size as u64,
        atime: found.st_atime * 1_000_000_000,
        mtime: found.st_mtime * 1_000_000_000,
        ctime: found.st_ctime * 1_000_000_000,
    })
}

fn kind(found: FileType) -> Kind {
    match found {
        FileType::RegularFile => Kind::Regular,
        FileType::Directory => Kind::Directory,
        FileType::Symlink => Kind::Symlink,
        other => panic!("no program makes a {other:?}"),
    }
}

/// Reads the next `count` entries of a directory, or all that are left.
fn list(fd: &OwnedFd, count: usize) -> io::Result<Answer> {
    let mut entries = Vec::new();
    while entries.len() < count {
        let found = some_entries(fd, count - entries.len())?;
        if found.is_empty() {
            break;
        }
        entries.extend(found);
    }
    Ok(Answer::Entries(entries, Position(fs::tell(fd)?)))
}

/// One getdents(2) with room for `count` entries.
fn some_entries(fd: &OwnedFd, count: usize) -> io::Result<Vec<Entry>> {
    let mut buffer: Vec<u8> = Vec::with_capacity(count * ENTRY_BYTES);
    let mut raw = RawDir::new(fd, buffer.spare_capacity_mut());
    let mut entries = Vec::new();
    while let Some(entry) = raw.next() {
        let entry = entry?;
        let name = entry.file_name().to_str().expect("ASCII").to_owned();
        entries.push(Entry { name, ino: entry.ino(), kind: kind(entry.file_type()) });
        if raw.is_buffer_empty() {
            break;
        }
    }
    Ok(entries)
}
