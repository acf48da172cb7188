//! Several users make random calls through `mooseng::fs` and on a local directory. Linux is the
//! model for paths, modes and ACLs.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the local file system is the model"
)]

use crate::cluster::{Cluster, holding, seeds};
use mooseng::fs::{Caller, Filesystem, OpenOptions};
use mooseng_core::erasure::Layout;
use mooseng_proptests::{Draw, SplitMix};
use rustix::fs::{Gid, Mode, Uid, XattrFlags};
use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{self as unix, MetadataExt, PermissionsExt};
use std::path::Path;
use tokio::io::AsyncWriteExt;

/// User, group, a further group and umask.
const USERS: [[u32; 4]; 4] = [[0, 0, 0, 0], [1, 1, 1, 0o022], [2, 1, 3, 0o002], [3, 3, 3, 0]];
const XATTRS: [&str; 4] =
    ["system.posix_acl_access", "system.posix_acl_default", "user.a", "trusted.a"];

#[derive(Debug)]
enum Call {
    Stat,
    Read,
    List,
    Write,
    Append,
    Mkdir,
    Unlink,
    Rmdir,
    Symlink(String),
    Link(String),
    Rename(String),
    Chmod(u32),
    Chown(Option<u32>, Option<u32>),
    Touch,
    SetXattr(&'static str, Vec<u8>),
    GetXattr(&'static str),
}

fn one_of<T: Copy>(draw: &mut SplitMix, all: &[T]) -> T {
    all[draw.below(all.len() as u64) as usize]
}

fn path(draw: &mut SplitMix) -> String {
    let names = ["a", "b", "c", "a", "b", "c", "a", "b", "c", "a", ".", "..", ""];
    Vec::from_iter((0..one_of(draw, &[1, 1, 2, 2, 2, 3])).map(|_| one_of(draw, &names))).join("/")
}

/// An ACL in the form of Linux, with entries for a user and a group.
fn acl(draw: &mut SplitMix) -> Vec<u8> {
    let mut bytes = 2u32.to_le_bytes().to_vec();
    for tag in [1, 2, 4, 8, 16, 32] {
        let id = if tag == 2 || tag == 8 { one_of(draw, &[1, 2, 3]) } else { u32::MAX };
        bytes.extend(
            [tag, 0, (draw.below(8) | draw.below(8)) as u8, 0].into_iter().chain(id.to_le_bytes()),
        );
    }
    bytes
}

fn call(draw: &mut SplitMix) -> Call {
    let ids = [None, Some(1), Some(2), Some(3)];
    match draw.below(21) {
        0 | 1 => Call::Stat,
        2 => Call::Read,
        3 => Call::List,
        4 => Call::Write,
        5 => Call::Append,
        6..=8 => Call::Mkdir,
        9 | 10 => Call::Unlink,
        11 => Call::Rmdir,
        12 => Call::Symlink(path(draw)),
        13 => Call::Link(path(draw)),
        14 => Call::Rename(path(draw)),
        15 => Call::Chmod((draw.below(0o10000) | draw.below(0o1000) | draw.below(0o1000)) as u32),
        16 => Call::Chown(one_of(draw, &ids), one_of(draw, &ids)),
        17 => Call::Touch,
        18 | 19 => Call::SetXattr(one_of(draw, &XATTRS), acl(draw)),
        _ => Call::GetXattr(one_of(draw, &XATTRS)),
    }
}

/// Makes the calling thread one of the user, with this directory as its root.
fn become_user(root: &Path, [uid, gid, further, umask]: [u32; 4]) -> io::Result<()> {
    #[expect(deprecated, reason = "only unsharing the descriptors is unsafe")]
    rustix::thread::unshare(rustix::thread::UnshareFlags::FS)?;
    unix::chroot(root).and_then(|()| std::env::set_current_dir("/"))?;
    rustix::process::umask(Mode::from_raw_mode(umask));
    rustix::thread::set_thread_groups(&[Gid::from_raw(further)])?;
    rustix::thread::set_thread_gid(Gid::from_raw(gid))?;
    Ok(rustix::thread::set_thread_uid(Uid::from_raw(uid))?)
}

/// Both kinds of metadata have these methods.
macro_rules! shown {
    ($found:expr) => {{
        let it = $found;
        let size = (!it.is_dir()).then(|| (it.len(), it.nlink(), it.is_symlink()));
        format!("{:o} {}:{} {size:?}", it.permissions().mode() & 0o7777, it.uid(), it.gid())
    }};
}

fn on_linux(path: &str, call: &Call) -> io::Result<String> {
    match call {
        Call::Stat => return Ok(shown!(fs::symlink_metadata(path)?)),
        Call::Read => return fs::read_to_string(path),
        Call::List => return Ok(fs::read_dir(path)?.count().to_string()),
        Call::Write => fs::write(path, path)?,
        Call::Append => fs::OpenOptions::new().append(true).open(path)?.write_all(b"more")?,
        Call::Mkdir => fs::create_dir(path)?,
        Call::Unlink => fs::remove_file(path)?,
        Call::Rmdir => fs::remove_dir(path)?,
        Call::Symlink(target) => unix::symlink(target, path)?,
        Call::Link(to) => fs::hard_link(path, to)?,
        Call::Rename(to) => fs::rename(path, to)?,
        Call::Chmod(mode) => fs::set_permissions(path, Permissions::from_mode(*mode))?,
        Call::Chown(uid, gid) => unix::chown(path, *uid, *gid)?,
        Call::Touch => {
            let times = rustix::fs::Timestamps {
                last_access: Default::default(),
                last_modification: Default::default(),
            };
            rustix::fs::utimensat(rustix::fs::CWD, path, &times, rustix::fs::AtFlags::empty())?;
        }
        Call::SetXattr(name, value) => {
            rustix::fs::setxattr(path, *name, value, XattrFlags::empty())?
        }
        Call::GetXattr(name) => {
            let mut value = [0; 256];
            let len = rustix::fs::getxattr(path, *name, &mut value)?;
            return Ok(format!("{:?}", &value[..len]));
        }
    }
    Ok(shown!(fs::metadata(path)?))
}

async fn on_cluster(fs: &Filesystem, path: &str, call: &Call) -> io::Result<String> {
    match call {
        Call::Stat => return Ok(shown!(fs.symlink_metadata(path).await?)),
        Call::Read => return fs.read_to_string(path).await,
        Call::List => {
            let mut dir = fs.read_dir(path).await?;
            let mut count = 0;
            while dir.next_entry().await?.is_some() {
                count += 1;
            }
            return Ok(count.to_string());
        }
        Call::Write => fs.write(path, path).await?,
        Call::Append => {
            let mut file = fs.open_with(path, OpenOptions::new().append(true)).await?;
            file.write_all(b"more").await?;
            file.close().await?;
        }
        Call::Mkdir => fs.create_dir(path).await?,
        Call::Unlink => fs.remove_file(path).await?,
        Call::Rmdir => fs.remove_dir(path).await?,
        Call::Symlink(target) => fs.symlink(target, path).await?,
        Call::Link(to) => fs.hard_link(path, to).await?,
        Call::Rename(to) => fs.rename(path, to).await?,
        Call::Chmod(mode) => fs.set_permissions(path, Permissions::from_mode(*mode)).await?,
        Call::Chown(uid, gid) => fs.chown(path, *uid, *gid).await?,
        Call::Touch => fs.set_times(path, None, Some(std::time::UNIX_EPOCH)).await?,
        Call::SetXattr(name, value) => fs.set_xattr(path, name, value).await?,
        Call::GetXattr(name) => return Ok(format!("{:?}", fs.xattr(path, name).await?)),
    }
    Ok(shown!(fs.metadata(path).await?))
}

/// Changes a call whose outcome depends on the `fs.protected_` settings of this machine, unless
/// they are those of the library.
fn portable(call: Call) -> Call {
    let is_on = |name| {
        fs::read_to_string(format!("/proc/sys/fs/protected_{name}"))
            .is_ok_and(|it| it.trim() != "0")
    };
    match call {
        Call::Link(_) if !is_on("hardlinks") => Call::Stat,
        Call::Chmod(mode) if is_on("symlinks") || is_on("regular") => {
            Call::Chmod(mode & !libc::S_ISVTX)
        }
        call => call,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_library_allows_each_user_what_linux_does() {
    assert!(
        rustix::process::geteuid().is_root(),
        "this test acts as several users: run it as root"
    );
    let mut denied = 0;
    for seed in seeds(0, 5) {
        let cluster =
            Cluster::start("users", Layout::new(1, 0).expect("a layout"), 1, holding()).await;
        let root = cluster.path.join("local");
        let mut draw = SplitMix(seed);
        let fs = Filesystem::over(cluster.client().await, Caller::new(0, 0));
        fs::create_dir(&root).expect("a directory");
        for step in 0..1500 {
            let (user, path, call) = match step % 100 {
                0 => (USERS[0], "/".to_owned(), Call::Chmod(0o777)),
                _ => (one_of(&mut draw, &USERS), path(&mut draw), portable(call(&mut draw))),
            };
            let local = || {
                become_user(&root, user)
                    .map(|()| on_linux(&path, &call))
                    .expect("root may be any user")
            };
            let expected = std::thread::scope(|scope| scope.spawn(local).join()).expect("no panic");
            let caller = Caller::new(user[0], user[1]).groups([user[2]]).umask(user[3]);
            let found = on_cluster(&fs.as_caller(caller), &path, &call).await;
            let [found, expected] =
                [found, expected].map(|it| it.map_err(|error| error.raw_os_error()));
            assert_eq!(found, expected, "seed {seed} step {step}: {user:?} {path:?} {call:?}");
            denied += u32::from(found == Err(Some(libc::EACCES)));
        }
        fs.close().await.expect("all is durable");
        cluster.stop().await;
    }
    assert!(denied > 10, "the modes have hardly mattered");
}
