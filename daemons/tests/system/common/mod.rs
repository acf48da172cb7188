//! Real daemons for tests: processes on loopback ports with their data in a temporary directory.
//! When a test ends, also by a failure, its daemons are killed and its mounts removed.

pub mod aio;
pub mod cluster;
pub mod damage;
pub mod forked;
pub mod identity;
pub mod image;
pub mod probe;
pub mod tree;

use mooseng_core::seam::{Condvar, Mutex};
use rustix::process::{Pid, Signal};
use serde_json::Value;
use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Path of a MooseNG program: the one that cargo has built, or the one in
/// `MOOSENG_TEST_BINARIES=DIR`, to test other builds.
pub fn program(name: &str) -> PathBuf {
    identity::keep_credentials_apart();
    if let Some(dir) = std::env::var_os("MOOSENG_TEST_BINARIES") {
        return PathBuf::from(dir).join(name);
    }
    PathBuf::from(match name {
        "mooseng" => env!("CARGO_BIN_EXE_mooseng"),
        "mooseng-master" => env!("CARGO_BIN_EXE_mooseng-master"),
        "mooseng-chunkserver" => env!("CARGO_BIN_EXE_mooseng-chunkserver"),
        "mooseng-mount" => env!("CARGO_BIN_EXE_mooseng-mount"),
        other => panic!("no program {other}"),
    })
}

/// Clusters that tests may run at once. They wait more than they work, but two cores are too slow
/// for many. `RUST_TEST_THREADS` in `.cargo/config.toml` is higher, because tests also wait for
/// their turn.
const PLACES: usize = 5;

/// The places that are taken.
static TAKEN: Mutex<usize> = Mutex::new(0);
static FREED: Condvar = Condvar::new();

/// A test's right to run daemons. It ends when this value is dropped.
pub struct Turn(usize);

impl Drop for Turn {
    fn drop(&mut self) {
        *TAKEN.lock() -= self.0;
        FREED.notify_all();
    }
}

/// Waits until this test may run a cluster beside those of other tests.
pub fn turn() -> Turn {
    take(1)
}

/// Waits until no other test runs a cluster: for tests that measure how long something takes.
pub fn alone() -> Turn {
    take(PLACES)
}

fn take(places: usize) -> Turn {
    let mut taken = TAKEN.lock();
    while *taken + places > PLACES {
        FREED.wait(&mut taken);
    }
    *taken += places;
    Turn(places)
}

/// The start of a command that runs a program in a namespace of mounts of its own. It removes the
/// copies of other tests' mounts, because these could not end while the namespace lives.
pub const OWN_MOUNTS: [&str; 6] =
    ["unshare", "--mount", "sh", "-c", r#"umount -acilqt fuse.mooseng; exec "$@""#, "sh"];

/// Fails with one line where mounting is impossible. Tests that need a mount are never skipped
/// silently.
pub fn need_fuse() {
    let device = std::fs::OpenOptions::new().read(true).write(true).open("/dev/fuse");
    if let Err(error) = device {
        panic!("mount tests need /dev/fuse, which cannot be opened here: {error}");
    }
    let helper = || Command::new("fusermount3").arg("-V").output().is_ok();
    if !rustix::process::geteuid().is_root() && !helper() {
        panic!("mount tests need root or fusermount3, and have neither");
    }
}

/// Fails with the remedy unless the test runs as root. A new cluster's files belong to root, and
/// tests act as several users and mount file systems.
pub fn need_root() {
    assert!(
        rustix::process::geteuid().is_root(),
        "this test needs root: cargo test --config \"target.'cfg(unix)'.runner='sudo -E'\""
    );
}

/// Sets the flag when it is dropped. So the threads of a test also stop when an assertion fails,
/// and the test ends.
pub struct Stop<'a>(pub &'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Pseudo-random bytes, the same in every run. They differ from seed to seed, and each block of 4
/// KiB from all others.
///
/// Tests are compiled without optimisation, where drawing all bytes of a large file would take
/// seconds. So only a table is drawn. Each block is another piece of it, with the number of the
/// block in front.
pub fn noise(seed: u64, len: usize) -> Vec<u8> {
    const BLOCK: usize = 4096;
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut table = Vec::with_capacity(2 * BLOCK);
    while table.len() < 2 * BLOCK {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        table.extend_from_slice(&state.to_le_bytes());
    }
    let mut bytes = Vec::with_capacity(len + BLOCK);
    for block in 0..len.div_ceil(BLOCK) {
        bytes.extend_from_slice(&block.to_le_bytes());
        let from = block * 8 % BLOCK;
        bytes.extend_from_slice(&table[from..from + BLOCK - 8]);
    }
    bytes.truncate(len);
    bytes
}

/// The number in an environment variable, or `default` if it is not set.
pub fn knob(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")),
        Err(_) => default,
    }
}

/// A directory that is removed when the test ends. It is created in `MOOSENG_TEST_DIR`, or in the
/// system's directory for temporary files. If `MOOSENG_TEST_KEEP` is set, it stays after a failure.
pub struct TempDir(PathBuf);

impl TempDir {
    pub fn new(name: &str) -> TempDir {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Relaxed);
        let base =
            std::env::var_os("MOOSENG_TEST_DIR").map_or_else(std::env::temp_dir, PathBuf::from);
        let dir = base.join(format!("mooseng-{name}-{}-{number}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        TempDir(dir.canonicalize().unwrap())
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Creates a directory inside.
    pub fn dir(&self, name: &str) -> PathBuf {
        let dir = self.0.join(name);
        std::fs::create_dir_all(&dir).unwrap();
        dir
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        if std::thread::panicking() && std::env::var_os("MOOSENG_TEST_KEEP").is_some() {
            eprintln!("kept: {}", self.0.display());
            return;
        }
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// The first of `count` free ports in a row, below the range from which the kernel takes ports for
/// outgoing connections.
pub fn free_ports(count: u16) -> u16 {
    // A port is free until its daemon has started, so all test processes of a user take theirs from
    // one counter.
    let name = format!("mooseng-test-ports-{}", rustix::process::geteuid().as_raw());
    let counter =
        File::options().create(true).append(true).open(std::env::temp_dir().join(name)).unwrap();
    counter.lock().unwrap();
    for _ in 0..200 {
        // The file has no bytes: its length is the counter.
        let taken = counter.metadata().unwrap().len() % 20_000;
        counter.set_len(taken + u64::from(count)).unwrap();
        let first = 10_000 + taken as u16;
        let free = |port| std::net::TcpListener::bind(("127.0.0.1", port)).is_ok();
        if (first..first + count).all(free) {
            // A forked child may still have the descriptor.
            counter.unlock().unwrap();
            return first;
        }
    }
    panic!("no {count} ports in a row are free");
}

/// A running program, which is killed when this is dropped.
pub struct Daemon {
    name: String,
    child: Child,
    log: PathBuf,
}

impl Daemon {
    /// Starts the command. Its standard output and error go to the file `log`.
    pub fn start(name: &str, command: &mut Command, log: &Path) -> Daemon {
        let out = File::options().create(true).append(true).open(log).unwrap();
        let child = command
            .stdin(Stdio::null())
            .stdout(out.try_clone().unwrap())
            .stderr(out)
            .spawn()
            .unwrap_or_else(|e| panic!("{name}: {e}"));
        Daemon { name: name.to_owned(), child, log: log.to_owned() }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.child.id() as i32).expect("a pid");
        rustix::process::kill_process(pid, signal).unwrap_or_else(|e| panic!("{}: {e}", self.name));
        // kill(2) wakes one thread, and the others go on answering until that one gets a processor.
        if signal == Signal::STOP {
            until(&format!("{} stops", self.name), 60, || (!self.has_busy_thread()).then_some(()));
        }
    }

    fn has_busy_thread(&self) -> bool {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.pid())).into_iter().flatten();
        let mut states =
            threads.flatten().flat_map(|it| std::fs::read_to_string(it.path().join("stat")));
        states.any(|stat| {
            stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with(['R', 'S']))
        })
    }

    /// Kills it with SIGKILL and waits for its end.
    pub fn kill(mut self) {
        self.end();
    }

    /// Ends it with SIGTERM, and fails unless it ends cleanly.
    pub fn stop(mut self) {
        self.signal(Signal::TERM);
        let end = Instant::now() + Duration::from_secs(60);
        while Instant::now() < end {
            if let Some(status) = self.child.try_wait().unwrap() {
                assert!(status.success(), "{} ended with {status}\n{}", self.name, self.log());
                return;
            }
            pause(10);
        }
        panic!("{} did not end after SIGTERM\n{}", self.name, self.log());
    }

    pub fn running(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    /// Its log so far.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    fn end(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let running = self.running();
        self.end();
        if std::thread::panicking() {
            let log = self.log();
            let tail = log.lines().rev().take(15).collect::<Vec<_>>();
            eprintln!("--- {} ({}):", self.name, if running { "was running" } else { "had ended" });
            tail.iter().rev().for_each(|line| eprintln!("    {line}"));
        }
    }
}

pub fn pause(ms: u64) {
    std::thread::sleep(Duration::from_millis(ms));
}

/// Waits until `condition` returns a value. Fails after this number of seconds.
pub fn until<T>(what: &str, seconds: u64, mut condition: impl FnMut() -> Option<T>) -> T {
    let end = Instant::now() + Duration::from_secs(seconds);
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(Instant::now() < end, "{what}: not within {seconds} s");
        pause(50);
    }
}

/// A command for a MooseNG program that will run as an ordinary user.
pub fn unprivileged(temp: &TempDir, name: &str) -> Command {
    unprivileged_copy(temp, &program(name))
}

/// As [`unprivileged`], for any program.
pub fn unprivileged_copy(temp: &TempDir, program: &Path) -> Command {
    if !rustix::process::geteuid().is_root() {
        return Command::new(program);
    }
    // Other users may have no access to the build directory, so the program is copied. cp must do
    // that: if this process had the copy open for writing while another test starts a child, the
    // child would inherit the descriptor, and the copy could not be run (ETXTBSY).
    let copy = temp.path().join(program.file_name().unwrap());
    let copied = Command::new("cp").arg(program).arg(&copy).status().unwrap();
    assert!(copied.success(), "cp {} {}", program.display(), copy.display());
    std::fs::set_permissions(temp.path(), Permissions::from_mode(0o755)).unwrap();
    let mut command = Command::new(copy);
    command.uid(65_534).gid(65_534).current_dir("/");
    command
}

/// Runs a MooseNG program to its end.
pub fn run(name: &str, args: &[&str]) -> Output {
    Command::new(program(name)).args(args).stdin(Stdio::null()).output().unwrap()
}

/// Runs a program that must succeed. Returns its standard output.
pub fn ok(name: &str, args: &[&str]) -> String {
    let output = run(name, args);
    let out = text(&output.stdout);
    let err = text(&output.stderr);
    assert!(output.status.success(), "{name} {args:?}: {}\n{out}{err}", output.status);
    out
}

/// Runs a program that must print JSON.
pub fn json(name: &str, args: &[&str]) -> Value {
    let out = ok(name, args);
    serde_json::from_str(&out).unwrap_or_else(|e| panic!("{name} {args:?}: {e}\n{out}"))
}

/// Runs a program that must fail with this exit code and one line. Returns the line.
pub fn one_line(name: &str, args: &[&str], code: i32) -> String {
    refused(name, Command::new(program(name)).args(args), code)
}

/// As [`one_line`], for a prepared command. The program must end by itself.
pub fn refused(name: &str, command: &mut Command, code: i32) -> String {
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut err = child.stderr.take().unwrap();
    let reader = std::thread::spawn(move || {
        let mut text = Vec::new();
        std::io::Read::read_to_end(&mut err, &mut text).map(|_| text)
    });
    let end = Instant::now() + Duration::from_secs(60);
    let status = loop {
        if let Some(status) = child.try_wait().unwrap() {
            break status;
        }
        if Instant::now() > end {
            let _ = child.kill();
            let said = text(&reader.join().unwrap().unwrap());
            panic!("{command:?} must fail and is still running: {said}");
        }
        pause(5);
    };
    let err = text(&reader.join().unwrap().unwrap());
    assert_eq!(status.code(), Some(code), "{command:?}: {err}");
    // The line of the failure begins with the program's name. Lines of the log begin with the time.
    let lines: Vec<&str> = err.lines().filter(|line| line.starts_with(name)).collect();
    assert_eq!(lines.len(), 1, "one line expected: {err}");
    lines[0].to_owned()
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The value of an extended attribute.
pub fn xattr(path: &Path, name: &str) -> Vec<u8> {
    let mut value = Vec::with_capacity(64 << 10);
    rustix::fs::getxattr(path, name, rustix::buffer::spare_capacity(&mut value))
        .unwrap_or_else(|e| panic!("{}: {name}: {e}", path.display()));
    value
}

/// Sends the signal to those of the daemons that run.
pub fn signal_all(daemons: &[Option<Daemon>], signal: Signal) {
    daemons.iter().flatten().for_each(|daemon| daemon.signal(signal));
}
