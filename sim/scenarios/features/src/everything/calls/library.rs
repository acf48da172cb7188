//! Draws each method of `mooseng::fs`, for root and two users. One file is open at a time, while its
//! names change. After a sync the masters' log must have what the model has.

use super::expected::{Body, Expected, READ, WRITE, need};
use super::{Feature, Generator, Process, Step, Trouble, digest, same};
use crate::everything::XATTR;
use Method::*;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;
use mooseng::fs::{Caller, File, Filesystem, Metadata, OpenOptions};
use mooseng_client::Client;
use mooseng_core::errno::Errno;
use mooseng_sim_support::files::noise;
use mooseng_sim_world::failure::Oracle;
use mooseng_sim_world::oracles::truth::{ACLS, ROOT, Truth, acl_with_user};
use mooseng_sim_world::rng::Rng;
use std::fmt::Debug;
use std::fs::Permissions;
use std::io::{self, SeekFrom};
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::io::{AsyncReadExt, AsyncSeekExt, AsyncWriteExt};

include!(concat!(env!("OUT_DIR"), "/fs.rs"));

const PATHS: [&str; 8] = ["a", "a", "b", "b", "c", "a/a", "a/b", "b/a"];
const LENGTHS: [u64; 6] = [0, 1, 300, 4_096, 9_000, 70_000];
/// A call is made once for each number, after that time.
const DELAYS_MS: [&[u64]; 5] = [&[0], &[0], &[0, 0], &[0, 2], &[0, 1, 4, 8]];
const USERS: [u32; 4] = [0, 1, 1, 2];
/// The user whom ACLs name, and who makes no call.
const STRANGER: u32 = 9;
/// The errors that follow from a call's arguments. All others need a fault.
const REFUSALS: [Errno; 11] = [
    Errno::EACCES,
    Errno::EBADF,
    Errno::EEXIST,
    Errno::EINVAL,
    Errno::EISDIR,
    Errno::ELOOP,
    Errno::ENODATA,
    Errno::ENOENT,
    Errno::ENOTDIR,
    Errno::ENOTEMPTY,
    Errno::EPERM,
];

struct Open {
    file: File,
    ino: u64,
    node: usize,
    access: u32,
    appends: bool,
    position: usize,
}

pub struct Library {
    truth: Truth,
    client: Arc<Client>,
    files: Filesystem,
    top: String,
    model: Expected,
    open: Option<Open>,
    is_closed: bool,
}

impl From<io::Error> for Trouble {
    fn from(error: io::Error) -> Trouble {
        Trouble::Failed(error.into())
    }
}

/// Both results, if the call has succeeded as it must. `None` if it was refused as it must be.
fn both<T, U>(found: io::Result<T>, right: Option<U>) -> Step<Option<(T, U)>> {
    match (found.map_err(Errno::from), right) {
        (Ok(found), Some(right)) => Ok(Some((found, right))),
        (Ok(_), None) => Err(Trouble::Wrong(0, "it succeeds, but must be refused".to_owned())),
        (Err(errno), None) if REFUSALS.contains(&errno) => Ok(None),
        (Err(errno), _) => Err(errno.into()),
    }
}

fn judge<T: PartialEq + Debug>(found: io::Result<T>, right: Option<T>) -> Step {
    both(found, right)?.map_or(Ok(()), |(found, right)| same(found, right))
}

/// Makes one call several times at once. The results must be those of one call after another.
async fn at_once<F: Future<Output = io::Result<()>>>(
    delays_ms: &[u64],
    call: impl Fn() -> F,
    mut right: impl FnMut() -> Option<()>,
) -> Step {
    let late = async |ms: &u64| {
        if *ms > 0 {
            tokio::time::sleep(Duration::from_millis(*ms)).await;
        }
        call().await
    };
    let mut all = join_all(delays_ms.iter().map(late)).await;
    all.sort_by_key(Result::is_err);
    all.into_iter().try_for_each(|found| judge(found, right()))
}

impl Generator for Library {
    type Method = Method;
    const FEATURE: Feature = Feature::LibraryCalls;

    async fn begin(process: &Process, name: &str) -> Step<Library> {
        let client = process.client.clone();
        let files = Filesystem::over(client.clone(), Caller::new(0, 0).umask(0));
        let mut rng = process.stage.world.rng(name);
        let top = format!("{}/{name}", rng.pick(process.stage.volumes()));
        client.set_exact();
        files.create_dir(&top).await?;
        files.create_dir_all(format!("{top}-beside/below")).await?;
        files.symlink("/", format!("{top}-beside/below/root")).await?;
        let mut model = Expected::new();
        model.nodes[0].mode = *rng.pick(&[0o777, 0o1777]);
        files.set_permissions(&top, Permissions::from_mode(model.nodes[0].mode)).await?;
        if process.stage.features.has(Feature::Acls) {
            files.set_xattr(&top, ACLS[1], &acl_with_user(0o777, STRANGER)).await?;
            model.has_default_acls = true;
        }

        let truth = process.stage.truth.clone();
        Ok(Library { truth, client, files, top, model, open: None, is_closed: false })
    }

    fn is_closed(&self) -> bool {
        self.is_closed
    }

    async fn owed_error(&mut self) -> Step {
        if let Some(open) = &mut self.open {
            open.file.flush().await?;
        }
        Ok(self.files.sync_all().await?)
    }

    fn weight(method: Method) -> usize {
        match method {
            FilesystemWatch => 0,
            FilesystemClose => 1,
            FileWrite | FileSyncAll | FileRead | FilesystemOpenWith | FilesystemRename => 40,
            FileWriteAt | FileReadAt | FilesystemPublish => 20,
            _ => 10,
        }
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each method")]
    async fn step(&mut self, method: Method, mut rng: Rng, said: &mut String) -> Step {
        let user = if method == FilesystemRemoveDirAll { 0 } else { *rng.pick(&USERS) };
        let [one, other] = [(); 2].map(|()| *rng.pick(&PATHS));
        let [path, to] = &[one, other].map(|it| format!("{}/{it}", self.way_to_top(&mut rng)));
        let len = *rng.pick(&LENGTHS);
        let delays = *rng.pick(&DELAYS_MS);
        *said += &format!(
            " by user {user} (paths {one} and {other}, length {len}, {} at once)",
            delays.len()
        );
        let files = &self.files.as_caller(Caller::new(user, user).umask(0));
        let model = &mut self.model;
        model.user = user;
        match method {
            // Each step or each process calls these. `connect` needs a real file.
            FilesystemAsCaller | FilesystemOver | FilesystemConnect | FilesystemConnectWith => {
                Ok(())
            }
            FilesystemWatch => unreachable!("the watchers call it, and O30 judges them"),
            FilesystemCreateDir => {
                at_once(delays, || files.create_dir(path), || model.mkdir(one)).await
            }
            FilesystemCreateDirAll => {
                at_once(delays, || files.create_dir_all(path), || model.mkdir_all(one)).await
            }
            FilesystemSymlink => {
                let target = &other[..1];
                let right = || model.make(one, false, Body::Link(target), 0o777).map(drop);
                at_once(delays, || files.symlink(target, path), right).await
            }
            FilesystemHardLink => {
                at_once(delays, || files.hard_link(path, to), || model.link(one, other)).await
            }
            FilesystemRemoveFile => {
                at_once(delays, || files.remove_file(path), || model.remove(one, false)).await
            }
            FilesystemRemoveDir => {
                at_once(delays, || files.remove_dir(path), || model.remove(one, true)).await
            }
            FilesystemRemoveDirAll => {
                at_once(delays, || files.remove_dir_all(path), || model.remove_all(one)).await
            }
            FilesystemRename => {
                at_once(delays, || files.rename(path, to), || model.rename(one, other)).await
            }
            FilesystemSetPermissions => {
                let mode = *rng.pick(&[0o777, 0o1777, 0o755, 0o700, 0o444]);
                let found = files.set_permissions(path, Permissions::from_mode(mode)).await;
                judge(found, model.own(one).map(|it| it.mode = mode))
            }
            FilesystemChown => {
                let new = *rng.pick(&USERS);
                let right =
                    model.own(one).filter(|_| [0, new].contains(&user)).map(|it| it.owner = new);
                judge(files.chown(path, Some(new), Some(new)).await, right)
            }
            FilesystemSetTimes => {
                let found =
                    files.set_times(path, None, Some(UNIX_EPOCH + Duration::from_secs(len))).await;
                judge(found, model.own(one).map(|it| it.mtime = Some(len)))
            }
            FilesystemSetXattr => {
                let value = noise(&mut rng, len.min(300));
                let right = || model.xattr(one).map(|it| *it = Some(value.to_vec()));
                at_once(delays, || files.set_xattr(path, XATTR, &value), right).await
            }
            FilesystemRemoveXattr if model.has_default_acls && rng.chance(2, 3) => {
                let right = model.own(one).map(|it| it.has_acl = false);
                judge(files.remove_xattr(path, ACLS[0]).await, right)
            }
            FilesystemRemoveXattr => {
                at_once(
                    delays,
                    || files.remove_xattr(path, XATTR),
                    || model.xattr(one)?.take().map(drop),
                )
                .await
            }
            FilesystemXattr => {
                let node = model.find(one, true).and_then(|it| model.may(it, READ));
                judge(
                    files.xattr(path, XATTR).await,
                    node.and_then(|it| model.nodes[it].xattr.clone()),
                )
            }
            FilesystemXattrNames => {
                let found = files.xattr_names(path).await.map(|mut names| {
                    names.sort();
                    names
                });
                judge(found, model.find(one, true).map(|it| model.xattr_names(it)))
            }
            FilesystemMetadata => {
                vet_metadata(model, files.metadata(path).await, model.find(one, true))
            }
            FilesystemSymlinkMetadata => {
                vet_metadata(model, files.symlink_metadata(path).await, model.find(one, false))
            }
            FilesystemTryExists => judge(files.try_exists(path).await, model.exists(one)),
            FilesystemReadLink => {
                let right = match model.find(one, false).map(|it| &model.nodes[it].body) {
                    Some(Body::Link(target)) => Some(target.into()),
                    _ => None,
                };
                judge(files.read_link(path).await, right)
            }
            FilesystemReadDir => list(model, files, path, model.find(one, true)).await,
            ReadDirNextEntry => list(model, files, &self.top, Some(0)).await,
            FilesystemRead => {
                judge(files.read(path).await.map(|it| digest(&it)), model.read(one).map(digest))
            }
            FilesystemReadToString => {
                let right = model.read(one).and_then(|it| String::from_utf8(it.to_vec()).ok());
                match files.read_to_string(path).await {
                    Err(error) if error.kind() == io::ErrorKind::InvalidData => same(None, right),
                    found => judge(found, right),
                }
            }
            FilesystemWrite if delays.len() > 1 && rng.chance(1, 2) => {
                self.race_for(one, path).await
            }
            FilesystemWrite => {
                let bytes = noise(&mut rng, len);
                at_once(delays, || files.write(path, &bytes), || model.write(one, &bytes).map(drop))
                    .await
            }
            FilesystemCreateDraft => {
                judge(files.create_draft(path).await.map(drop), model.draft(one))
            }
            FilesystemPublish | FilesystemPublishNew => {
                let Some((mut draft, ())) = both(files.create_draft(path).await, model.draft(one))?
                else {
                    return Ok(());
                };
                let bytes = noise(&mut rng, len);
                draft.write_at(&bytes, 0).await?;
                if method == FilesystemPublish {
                    return judge(
                        files.publish(&mut draft, path).await,
                        model.publish(one, &bytes),
                    );
                }
                let made = model.make(one, false, Body::File(bytes.to_vec()), 0o666);
                judge(files.publish_new(&mut draft, path).await, made.map(drop))
            }
            FilesystemCopy => judge(files.copy(path, to).await, model.copy(one, other)),
            FilesystemOpen => {
                let opened = both(files.open(path).await, model.open(one, READ, None))?;
                self.keep(opened, READ, false).await
            }
            FilesystemCreate => {
                let opened = both(files.create(path).await, model.write(one, &[]))?;
                self.keep(opened, WRITE, false).await
            }
            FilesystemOpenWith => {
                let appends = rng.chance(1, 3);
                let is_new = rng.chance(1, 4);
                *said += &format!(", appends: {appends}, new: {is_new}");
                let options = OpenOptions::new().read(true).write(true).create(true);
                let found = files.open_with(path, options.append(appends).create_new(is_new)).await;
                let right = match is_new {
                    true => model.make(one, false, Body::File(Vec::new()), 0o666),
                    false => model.open(one, READ | WRITE, Some(0o666)),
                };
                self.keep(both(found, right)?, READ | WRITE, appends).await
            }
            FilesystemSyncAll => {
                files.sync_all().await?;
                self.vet_log()?;
                // The next answers come from the servers.
                rng.chance(1, 2).then(|| self.client.drop_caches());
                Ok(())
            }
            FilesystemClose => {
                self.is_closed = true;
                self.open = None;
                files.clone().close().await?;
                // A session that ends in this way excuses nothing.
                self.vet_log().map_err(|why| {
                    mooseng_sim_world::failure::violation(
                        Oracle::ApiModel,
                        format!("after `close`: {why:?}"),
                    )
                })
            }
            FileClose => match self.open.take() {
                Some(open) => Ok(open.file.close().await?),
                None => Ok(()),
            },
            FileRead | FileWrite | FileFlush | FileShutdown | FileComplete | FileMetadata
            | FileSetLen | FileSyncAll | FileReadAt | FileReader | FileWriteAt => {
                *said = format!("{method:?} (length {len}, open: {})", self.open.is_some());
                self.use_file(method, len, rng).await
            }
        }
    }
}

impl Library {
    /// One of the paths that lead to the directory.
    fn way_to_top(&self, rng: &mut Rng) -> String {
        let top = &self.top;
        let name = top.rsplit('/').next().unwrap_or_default();
        match rng.below(12) {
            0 => format!("/..{top}/./"),
            1 => format!("{top}-beside/below/root/..{top}"),
            2 => format!("{top}-beside/below/../../{name}"),
            3 => top[1..].to_owned(),
            _ => top.clone(),
        }
    }

    /// Two users create a private file at once. The results must be those of one order.
    async fn race_for(&mut self, name: &str, path: &str) -> Step {
        let create = async |user| {
            let files = self.files.as_caller(Caller::new(user, user).umask(0o077));
            (user, files.write(path, b"").await)
        };
        let mut all = join_all([1, 2].map(create)).await;
        all.sort_by_key(|(_, found)| found.is_err());

        // If both have succeeded, only the owner of the new file tells which was first.
        self.model.user = 0;
        if all.iter().all(|(_, found)| found.is_ok()) && self.model.find(name, true).is_none() {
            let owner = self.files.metadata(path).await?.uid();
            all.sort_by_key(|(user, _)| *user != owner);
        }

        // A default ACL replaces the umask.
        let mode = if self.model.has_default_acls { 0o666 } else { 0o600 };
        all.into_iter().try_for_each(|(user, found)| {
            self.model.user = user;
            let node = self.model.open(name, WRITE, Some(mode));
            judge(found, node.map(|node| self.model.change(node).clear()))
        })
    }

    /// Drops the open file for a new one.
    async fn keep(&mut self, opened: Option<(File, usize)>, access: u32, appends: bool) -> Step {
        if let Some((mut file, node)) = opened {
            let ino = file.metadata().await?.ino();
            self.open = Some(Open { file, ino, node, access, appends, position: 0 });
        }
        Ok(())
    }

    async fn use_file(&mut self, method: Method, len: u64, mut rng: Rng) -> Step {
        let Some(Open { file, ino, node, access, appends, position }) = &mut self.open else {
            return Ok(());
        };
        let model = &mut self.model;
        let old = model.bytes(*node).unwrap_or_default();
        let writes = need(*access & WRITE != 0);
        match method {
            FileRead => {
                let mut found = Vec::new();
                let read = file.take(len + 1).read_to_end(&mut found).await;
                let rest = old.get(*position..).unwrap_or_default();
                let right = digest(&rest[..rest.len().min(len as usize + 1)]);
                *position += found.len();
                judge(read.map(|_| digest(&found)), need(*access & READ != 0).and(Some(right)))
            }
            FileWrite => {
                let bytes = noise(&mut rng, len.max(1));
                let from = if *appends { old.len() } else { *position };
                if both(file.write_all(&bytes).await, writes)?.is_some() {
                    *position = from + bytes.len();
                    put(model.change(*node), from, &bytes);
                }
                Ok(())
            }
            FileReadAt | FileReader => {
                let (file, reader) = (&*file, file.reader());
                let read = async |at: usize| {
                    let mut found = vec![0; len as usize + 1];
                    let count = match method {
                        FileReader => reader.read_at(&mut found, at as u64).await,
                        _ => file.read_at(&mut found, at as u64).await,
                    };
                    let rest = old.get(at..).unwrap_or_default();
                    let right = digest(&rest[..rest.len().min(found.len())]);
                    let found = count.map(|count| digest(&found[..count]));
                    judge(found, need(*access & READ != 0).and(Some(right)))
                };
                let offsets = [(); 3].map(|()| *rng.pick(&LENGTHS) as usize);
                join_all(offsets.map(&read)).await.into_iter().collect()
            }
            FileWriteAt => {
                // Appends at the same time have no order that the model could know.
                let count = if *appends { 1 } else { rng.range(1, 3) };
                let part = len.max(1) as usize;
                let bytes = noise(&mut rng, part as u64 * count);
                let at = *rng.pick(&LENGTHS) as usize;
                let parts = bytes.chunks(part).zip((at..).step_by(part));
                let mut all =
                    Box::pin(join_all(parts.map(|(it, at)| file.write_at(it, at as u64))));
                let from = if *appends { old.len() } else { at };
                if writes.is_some() && !*appends && rng.chance(1, 3) {
                    // The call is given up, and a later write of the same bytes must win.
                    _ = (&mut all).now_or_never();
                    drop(all);
                    return self.overwrite(at, noise(&mut rng, bytes.len() as u64)).await;
                }
                for found in all.await {
                    both(found, writes)?;
                }
                writes.inspect(|()| put(model.change(*node), from, &bytes));
                Ok(())
            }
            FileComplete => {
                let (to, right) = *rng
                    .pick(&[(SeekFrom::Start(len), len as usize), (SeekFrom::End(0), old.len())]);
                *position = right;
                same(file.seek(to).await?, right as u64)
            }
            FileSetLen => judge(
                file.set_len(len).await,
                writes.map(|()| model.change(*node).resize(len as usize, 0)),
            ),
            FileMetadata => vet_metadata(model, file.metadata().await, Some(*node)),
            FileFlush => Ok(file.flush().await?),
            FileShutdown => Ok(file.shutdown().await?),
            FileSyncAll => {
                file.sync_all().await?;
                let logged = self
                    .truth
                    .model()
                    .now
                    .tree
                    .nodes
                    .get(ino)
                    .map(|it| digest(&it.content.bytes()));
                same(("in the log", logged), ("in the log", Some(digest(old))))
            }
            other => unreachable!("{other:?} is no method of an open file"),
        }
    }

    async fn overwrite(&mut self, at: usize, bytes: Bytes) -> Step {
        let Some(Open { file, node, position, .. }) = &mut self.open else { return Ok(()) };
        file.seek(SeekFrom::Start(at as u64)).await?;
        file.write_all(&bytes).await?;
        *position = at + bytes.len();
        put(self.model.change(*node), at, &bytes);
        Ok(())
    }

    /// The log has each name, owner, attribute and byte of the model, and no other name.
    fn vet_log(&self) -> Step {
        let tree = &self.truth.model().now.tree;
        let found = tree.paths(tree.find(ROOT, &self.top).unwrap_or(0));
        let right = self.model.paths(0);
        same(
            Vec::from_iter(found.iter().map(|it| &it.0)),
            Vec::from_iter(right.iter().map(|it| &it.0)),
        )?;
        for ((path, ino), (_, node)) in found.iter().zip(right) {
            let found = tree.node(*ino);
            let right = &self.model.nodes[node];
            let bytes = self.model.bytes(node).unwrap_or_default();
            same(
                (
                    path,
                    digest(&found.content.bytes()),
                    found.owner.uid,
                    found.xattrs.contains_key(ACLS[0]),
                    found.xattrs.get(XATTR).map(|it| digest(it)),
                ),
                (
                    path,
                    digest(bytes),
                    right.owner,
                    right.has_acl,
                    right.xattr.as_deref().map(digest),
                ),
            )?;
        }
        Ok(())
    }
}

fn put(all: &mut Vec<u8>, at: usize, bytes: &[u8]) {
    all.resize(all.len().max(at + bytes.len()), 0);
    all[at..][..bytes.len()].copy_from_slice(bytes);
}

fn vet_metadata(model: &Expected, found: io::Result<Metadata>, node: Option<usize>) -> Step {
    let Some((found, node)) = both(found, node)? else { return Ok(()) };
    let right = &model.nodes[node];
    same(("mode", found.permissions().mode()), ("mode", right.mode))?;
    same(("owner", found.uid(), found.gid()), ("owner", right.owner, right.owner))?;
    if let Some(seconds) = right.mtime {
        same(found.modified(), UNIX_EPOCH + Duration::from_secs(seconds))?;
    }
    let (is_of_kind, len) = match &right.body {
        Body::Dir(_) => return same(("directory", found.is_dir()), ("directory", true)),
        Body::File(bytes) => (found.is_file(), bytes.len()),
        Body::Link(target) => (found.is_symlink(), target.len()),
    };
    let names = model.paths(0).iter().filter(|(_, it)| *it == node).count() as u64;
    same(("kind", is_of_kind), ("kind", true))?;
    same(("length", found.len(), "names", found.nlink()), ("length", len as u64, "names", names))
}

async fn list(model: &Expected, files: &Filesystem, path: &str, dir: Option<usize>) -> Step {
    let right = dir.and_then(|it| model.entries(model.may(it, READ)?));
    let Some((mut listing, right)) = both(files.read_dir(path).await, right)? else {
        return Ok(());
    };
    let mut names = Vec::new();
    while let Some(entry) = listing.next_entry().await? {
        names.push(entry.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    same(names, right.keys().cloned().collect())
}
