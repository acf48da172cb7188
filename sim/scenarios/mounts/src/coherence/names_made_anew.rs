//! One mount removes files and directories and makes them anew under the same names, or replaces a
//! file by a rename. Another mount uses these names through a model of the Linux kernel. The kernel
//! resolves a path with cached names. If the client answers ESTALE, the kernel looks up each name
//! again, and repeats the call once.
//!
//! Checked: a call does not fail because its file was made anew before the call began, and it acts
//! on the file that has the name now (O1). No call fails while a file is replaced again and again,
//! and open files stay readable (O3). No program sees ESTALE (O7). Not checked: crashes; errors
//! that a local filesystem gives in the same race.

use futures_util::future::join_all;
use mooseng_client::{Attempt, Client, NewFile, NewNode, SetAttr, SetTime, Way};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb::FileKind;
use mooseng_core::seam::Mutex;
use mooseng_core::seam::{Mono, now};
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{FILE_BYTES, READ_ONLY, READ_WRITE, calm, make, names, written};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "names_made_anew",
    about: "names are replaced and made anew while others use them",
    seeds: 4,
    limit: Duration::from_secs(300),
    must_count: &[
        "calls after names were made anew",
        "tried again",
        "calls on a file that is replaced",
        "replaced files read on",
    ],
    run: |seed| Box::pin(run(seed)),
};

const DIR: NewNode = NewNode { kind: FileKind::Directory, mode: 0o755, uid: 0, gid: 0, rdev: 0 };
/// The kernel caches a name for this long at most.
const TTL: Duration = Duration::from_secs(1);
/// How often a file is replaced.
const REPLACED: u32 = 60;
/// Programs that use the file while it is replaced.
const USERS: u64 = 3;
/// Files that are open while they are replaced, and read afterwards.
const OPEN: usize = 6;

/// A system call with a path: `f` is a file, `s` a symbolic link, `d` a directory with the file
/// `x`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    Create,
    Mkdir,
    Chmod,
    Touch,
    Truncate,
    Setxattr,
    Listxattr,
    Read,
    /// Reads `d/x` when the kernel has cached both names.
    ReadInside,
    /// Reads `d/x` when the kernel has cached only `d`.
    FindInside,
    Readlink,
    Link,
    Rename,
    Unlink,
    UnlinkInside,
}

const CALLS: [Call; 15] = [
    Call::Create,
    Call::Mkdir,
    Call::Chmod,
    Call::Touch,
    Call::Truncate,
    Call::Setxattr,
    Call::Listxattr,
    Call::Read,
    Call::ReadInside,
    Call::FindInside,
    Call::Readlink,
    Call::Link,
    Call::Rename,
    Call::Unlink,
    Call::UnlinkInside,
];
/// Calls that must succeed on a file that is replaced again and again. link(2) is not among them:
/// if the file is removed at that moment, it fails on a local filesystem too.
const ON_REPLACED: [Call; 6] =
    [Call::Chmod, Call::Touch, Call::Truncate, Call::Setxattr, Call::Listxattr, Call::Read];

async fn run(seed: u64) {
    let calm = CalmDay::new(seed).copies(1).production_limits().latency_us(200, 5_000);
    let day = calm.begin().await;
    let program = day.program(1, replaces_and_uses);
    program.ends(Duration::from_secs(240), "the calls do not end").await;
}

async fn replaces_and_uses(machine: Machine) -> [Arc<Client>; 2] {
    let maker = machine.mount().await;
    let other = machine.mount().await;
    let mut rng = machine.rng("anew");
    let user = Kernel::new(&other);
    for call in CALLS {
        call_after_making_anew(&maker, &user, call, &mut rng).await;
    }
    // At first one mount replaces the file and the other one uses it. Then the same mount does
    // both.
    for replacing in [&maker, &other] {
        call_while_replacing(replacing, &other, rng.fork("replaced")).await;
    }
    let reads = names(OPEN).into_iter().map(|name| {
        let rng = rng.fork(&name);
        read_after_replacing(&maker, &other, name, rng)
    });
    join_all(reads).await;
    [maker, other]
}

/// The user's kernel has cached all names. The maker removes the files and makes them anew, and the
/// user calls at once.
async fn call_after_making_anew(maker: &Arc<Client>, user: &Kernel, call: Call, rng: &mut Rng) {
    make_all(maker).await;
    user.forget();
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    for name in ["f", "s", "d"] {
        calm(user.name(ROOT, name, Attempt::First).await);
    }
    let dir = calm(user.name(ROOT, "d", Attempt::First).await);
    if call != Call::FindInside {
        calm(user.name(dir, "x", Attempt::First).await);
    }
    tokio::time::sleep(Duration::from_millis(rng.below(300))).await;
    remove_all(maker).await;
    make_all(maker).await;
    stats::count("calls after names were made anew");
    if let Err(errno) = user.call(call).await {
        violation(
            Oracle::Linearizability,
            format!("{call:?} ends in {errno:?}, although its file was made anew before"),
        );
    }
    if let Err(why) = check_effect(maker, call).await {
        violation(
            Oracle::Linearizability,
            format!("{call:?} did not act on the file that has the name now: {why}"),
        );
    }
    remove_all(maker).await;
}

async fn make_all(maker: &Arc<Client>) {
    make(maker, "f").await;
    calm(maker.symlink(ROOT, b"s", b"f", 0, 0).await);
    let dir = InodeId(calm(maker.mkdir(ROOT, b"d", DIR).await).inode);
    let new = NewFile { mode: 0o644, flags: READ_WRITE, ..NewFile::default() };
    let (_, handle) = calm(maker.create(dir, b"x", new).await);
    maker.release(handle).await;
}

/// Removes all files and directories, also those that the user has made.
async fn remove_all(maker: &Arc<Client>) {
    let dir = InodeId(calm(maker.lookup_now(ROOT, b"d").await).inode);
    for name in ["x", "new"] {
        let _ = maker.unlink(dir, name.as_bytes()).await;
    }
    let _ = maker.rmdir(dir, b"sub").await;
    calm(maker.rmdir(ROOT, b"d").await);
    for name in ["f", "s", "g"] {
        let _ = maker.unlink(ROOT, name.as_bytes()).await;
    }
}

/// Checks through another mount that the call acted on the file that has the name now.
async fn check_effect(maker: &Arc<Client>, call: Call) -> Result<(), String> {
    let dir = InodeId(calm(maker.lookup_now(ROOT, b"d").await).inode);
    let file = maker.lookup_now(ROOT, b"f").await;
    let other = maker.lookup_now(ROOT, b"g").await;
    let seen = match call {
        Call::Create => maker.lookup_now(dir, b"new").await.is_ok(),
        Call::Mkdir => maker.lookup_now(dir, b"sub").await.is_ok(),
        Call::UnlinkInside => maker.lookup_now(dir, b"x").await == Err(Errno::ENOENT),
        Call::Setxattr => {
            let ino = file.map_or(InodeId(0), |attr| InodeId(attr.inode));
            maker.getxattr(ino, b"user.a").await.is_ok()
        }
        Call::Chmod => file.is_ok_and(|attr| attr.mode & 0o777 == 0o600),
        Call::Touch => file.is_ok_and(|attr| attr.mtime_ns == 1_000),
        Call::Truncate => file.is_ok_and(|attr| attr.size == 1),
        Call::Link => file.is_ok_and(|attr| attr.nlink == 2) && other.is_ok(),
        Call::Rename => file == Err(Errno::ENOENT) && other.is_ok(),
        Call::Unlink => file == Err(Errno::ENOENT),
        Call::Listxattr | Call::Read | Call::ReadInside | Call::FindInside => true,
        Call::Readlink => true,
    };
    if seen { Ok(()) } else { Err("another mount sees no effect".to_owned()) }
}

/// Replaces a file again and again, while several programs use it by its name.
async fn call_while_replacing(replacing: &Arc<Client>, using: &Arc<Client>, rng: Rng) {
    make(replacing, "f").await;
    let over = AtomicBool::new(false);
    let users = (0..USERS).map(|number| {
        let mut rng = rng.fork(&number.to_string());
        let over = &over;
        async move {
            let kernel = Kernel::new(using);
            while !over.load(Ordering::Relaxed) {
                let call = ON_REPLACED[rng.below(ON_REPLACED.len() as u64) as usize];
                stats::count("calls on a file that is replaced");
                if let Err(errno) = kernel.call(call).await {
                    violation(
                        Oracle::Durability,
                        format!("{call:?} ends in {errno:?} while its file is replaced"),
                    );
                }
            }
        }
    });
    let replace = async {
        let mut rng = rng.fork("replacing");
        for _ in 0..REPLACED {
            make(replacing, "t").await;
            calm(replacing.rename(ROOT, b"t", ROOT, b"f", 0).await);
            tokio::time::sleep(Duration::from_millis(rng.below(60))).await;
        }
        over.store(true, Ordering::Relaxed);
    };
    tokio::join!(replace, join_all(users));
    calm(replacing.unlink(ROOT, b"f").await);
}

/// One mount opens a file, and another one replaces the file before the masters know that it is
/// open. Much later the first mount reads the old file.
async fn read_after_replacing(maker: &Arc<Client>, user: &Arc<Client>, name: String, mut rng: Rng) {
    make(maker, &name).await;
    let found = calm(user.lookup_now(ROOT, name.as_bytes()).await);
    let handle = calm(user.open(InodeId(found.inode), READ_ONLY).await);
    tokio::time::sleep(Duration::from_millis(rng.below(100))).await;
    let new = format!("new {name}");
    make(maker, &new).await;
    calm(maker.rename(ROOT, new.as_bytes(), ROOT, name.as_bytes(), 0).await);
    tokio::time::sleep(Duration::from_secs(8)).await;
    user.drop_caches();
    match user.read(handle, 0, FILE_BYTES).await.map(|pieces| pieces.concat()) {
        Ok(bytes) if bytes == written(&name) => stats::count("replaced files read on"),
        Ok(_) => violation(
            Oracle::Durability,
            format!("{name} was replaced while it was open, and does not hold its old bytes"),
        ),
        Err(errno) => violation(
            Oracle::Durability,
            format!("{name} was replaced while it was open, and reading it ends in {errno:?}"),
        ),
    }
    user.release(handle).await;
}

/// Model of the kernel between a program and the client.
struct Kernel {
    client: Arc<Client>,
    /// The inodes of cached names, each with the time until which the kernel may use it.
    names: Mutex<BTreeMap<(InodeId, String), (InodeId, Mono)>>,
}

impl Kernel {
    fn new(client: &Arc<Client>) -> Kernel {
        Kernel { client: client.clone(), names: Mutex::default() }
    }

    fn forget(&self) {
        self.names.lock().clear();
    }

    /// The inode that has a name.
    async fn name(&self, dir: InodeId, name: &str, attempt: Attempt) -> Result<InodeId, Errno> {
        let key = (dir, name.to_owned());
        let known = self.names.lock().get(&key).copied();
        if attempt == Attempt::First
            && let Some((ino, _)) = known.filter(|(_, until)| now() < *until)
        {
            return Ok(ino);
        }
        let found = match attempt {
            Attempt::First => self.client.lookup(dir, name.as_bytes()).await,
            Attempt::Second => self.client.lookup_now(dir, name.as_bytes()).await,
        };
        let ino = InodeId(found.map_err(|errno| attempt.answer(Way::Directory, errno))?.inode);
        let until = now() + self.client.usable_for(Some(dir), ino).min(TTL);
        self.names.lock().insert(key, (ino, until));
        Ok(ino)
    }

    /// A system call, with the result that the program sees.
    async fn call(&self, call: Call) -> Result<(), Errno> {
        let mut outcome = self.attempt(call, Attempt::First).await;
        if outcome == Err(Errno::ESTALE) {
            stats::count("tried again");
            outcome = self.attempt(call, Attempt::Second).await;
        }
        if outcome == Err(Errno::ESTALE) {
            violation(Oracle::Availability, format!("{call:?} ends in ESTALE for the program"));
        }
        outcome
    }

    /// Carries out one attempt of a system call: resolves the path, and calls the client.
    async fn attempt(&self, call: Call, attempt: Attempt) -> Result<(), Errno> {
        match call {
            Call::Create | Call::Mkdir | Call::Link | Call::Rename | Call::Unlink => {
                self.by_name(call, attempt).await
            }
            Call::UnlinkInside => self.by_name(call, attempt).await,
            Call::ReadInside | Call::FindInside => {
                let dir = self.name(ROOT, "d", attempt).await?;
                let ino = self.name(dir, "x", attempt).await?;
                self.by_inode(Call::Read, ino, attempt).await
            }
            _ => {
                let name = if call == Call::Readlink { "s" } else { "f" };
                let ino = self.name(ROOT, name, attempt).await?;
                self.by_inode(call, ino, attempt).await
            }
        }
    }

    async fn by_name(&self, call: Call, attempt: Attempt) -> Result<(), Errno> {
        let client = &self.client;
        let dir = self.name(ROOT, "d", attempt).await?;
        let done = match call {
            Call::Create => {
                let new = NewFile { mode: 0o644, flags: READ_WRITE, ..NewFile::default() };
                let made = client.create_by_path(dir, b"new", new, attempt).await;
                match made {
                    Ok((_, handle)) => {
                        client.release(handle).await;
                        Ok(())
                    }
                    Err(errno) => Err(errno),
                }
            }
            Call::Mkdir => client.mkdir(dir, b"sub", DIR).await.map(drop),
            Call::Link => {
                let file = self.name(ROOT, "f", attempt).await?;
                client.link(file, ROOT, b"g").await.map(drop)
            }
            Call::Rename => client.rename(ROOT, b"f", ROOT, b"g", 0).await,
            Call::Unlink => client.unlink(ROOT, b"f").await,
            _ => {
                self.name(dir, "x", attempt).await?;
                client.unlink(dir, b"x").await
            }
        };
        done.map_err(|errno| attempt.answer(Way::Name, errno))
    }

    async fn by_inode(&self, call: Call, ino: InodeId, attempt: Attempt) -> Result<(), Errno> {
        let client = &self.client;
        let set = |set: SetAttr| async move { client.setattr(ino, set).await.map(drop) };
        let done = match call {
            Call::Chmod => set(SetAttr { mode: Some(0o600), ..SetAttr::default() }).await,
            Call::Touch => {
                set(SetAttr { mtime: Some(SetTime::At(1_000)), ..SetAttr::default() }).await
            }
            Call::Truncate => set(SetAttr { size: Some(1), ..SetAttr::default() }).await,
            Call::Setxattr => client.setxattr(ino, b"user.a", b"1", 0).await,
            Call::Listxattr => client.listxattr(ino).await.map(drop),
            Call::Readlink => client.readlink(ino).await.map(drop),
            _ => self.read(ino, attempt).await,
        };
        // The client accepts a change of an inode that has lost its name. The kernel must then try
        // again by the name.
        let changes = matches!(call, Call::Chmod | Call::Touch | Call::Truncate | Call::Setxattr);
        if changes && done.is_ok() && attempt == Attempt::First && client.was_in_vain(ino) {
            return Err(Errno::ESTALE);
        }
        done.map_err(|errno| attempt.answer(Way::Inode, errno))
    }

    async fn read(&self, ino: InodeId, attempt: Attempt) -> Result<(), Errno> {
        let handle = self.client.open_by_path(ino, READ_ONLY, attempt).await?;
        let read = self.client.read(handle, 0, 100_000).await;
        self.client.release(handle).await;
        read.map(drop).map_err(|errno| Attempt::Second.answer(Way::Descriptor, errno))
    }
}
