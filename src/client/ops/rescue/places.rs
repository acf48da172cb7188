//! Finds the path of an unsaved file, and makes the directories of its rescue.

use super::Job;
use crate::cache::unsaved::Name;
use crate::operations::create_op;
use crate::{Client, NewNode};
use bytes::Bytes;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::limits::NAME_BYTES_MAX;
use mooseng_core::pb::{Attr, FileKind, op::Op};
use mooseng_core::posix::RESCUE_DIR;
use std::collections::BTreeMap;
use std::fmt;

/// The search for a path gives up above so many directories.
const DEPTH_MAX: usize = 2048;
/// A name that is taken gets a number below this at its end.
const NUMBERS_MAX: u32 = 1000;
/// Only the owner can enter the directories of a rescue, because those of the original path may
/// have shut others out.
const PRIVATE: u32 = 0o700;

/// The names from the mount's root down.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Path(pub Vec<Bytes>);

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = String::from_utf8_lossy(&self.0.join(&b'/')).replace(char::is_control, "?");
        f.write_str(&text)
    }
}

/// The name, and then the same with a number at its end.
pub(super) fn alternatives(name: &[u8]) -> impl Iterator<Item = Bytes> {
    let stem = &name[..name.len().min(NAME_BYTES_MAX - 4)];
    let numbered = (1..NUMBERS_MAX).map(move |at| [stem, format!(".{at}").as_bytes()].concat());
    std::iter::once(name.to_vec()).chain(numbered).map(Bytes::from)
}

fn private_to(owner: &Attr) -> NewNode {
    NewNode { kind: FileKind::Directory, mode: PRIVATE, uid: owner.uid, gid: owner.gid, rdev: 0 }
}

fn placeholder(inode: InodeId) -> Bytes {
    format!("inode-{}", inode.get()).into()
}

/// The names of directories, as far as they have been found.
pub(super) struct Paths<'a> {
    client: &'a Client,
    /// `None` for a directory that has no name any more, or whose parent may not be read.
    dirs: BTreeMap<InodeId, Option<Name>>,
}

impl Paths<'_> {
    /// `lost` are the directories that the masters lack.
    pub fn new(client: &Client, lost: BTreeMap<InodeId, Name>) -> Paths<'_> {
        Paths { client, dirs: lost.into_iter().map(|(id, name)| (id, Some(name))).collect() }
    }

    /// Where a name is not known, the path begins with the number of its inode.
    pub async fn of_file(&mut self, file: InodeId, name: Option<Name>) -> Path {
        let Some((mut dir, name)) = name else { return Path(vec![placeholder(file)]) };
        let mut names = vec![name];
        while dir != self.client.root() && names.len() < DEPTH_MAX {
            if !self.dirs.contains_key(&dir) {
                self.dirs.insert(dir, self.search(dir).await.ok());
            }
            let Some((parent, name)) = self.dirs[&dir].clone() else {
                names.push(placeholder(dir));
                break;
            };
            names.push(name);
            dir = parent;
        }
        names.reverse();
        Path(names)
    }

    /// Searches the directory's parent for its name. What the mount remembers is the last resort,
    /// because another mount may have moved the directory.
    async fn search(&self, dir: InodeId) -> Result<Name, Errno> {
        let client = self.client;
        let listed = async {
            let parent = InodeId(client.parent_of(dir).await?.inode);
            let mut cookie = 0;
            loop {
                let (entries, is_end) = client.readdir(parent, cookie, usize::MAX).await?;
                if let Some(entry) = entries.iter().find(|entry| entry.inode == dir.get()) {
                    return Ok((parent, entry.name.clone()));
                }
                cookie = entries.last().filter(|_| !is_end).ok_or(Errno::ENOENT)?.cookie;
            }
        };
        let remembered = || client.cache.table.peek(dir)?.lock().name.as_deref().cloned();
        listed.await.or_else(|errno| remembered().ok_or(errno))
    }
}

/// A directory and its path.
#[derive(Clone)]
pub(super) struct Place {
    pub dir: InodeId,
    pub path: Path,
}

impl Client {
    pub(super) async fn find_path(&self, path: &Path) -> Result<InodeId, Errno> {
        let mut at = self.root();
        for name in &path.0 {
            at = InodeId(self.lookup(at, name).await?.inode);
        }
        Ok(at)
    }

    /// The directory of this rescue. It lies at the top of the file's volume, or else in the highest
    /// directory on the file's path that the export may write.
    pub(super) async fn rescue_dir(&self, job: &Job) -> Result<Place, Errno> {
        let mut tops = vec![Place { dir: self.root(), path: Path::default() }];
        let mut dir = self.root();
        for depth in 1..job.path.0.len() {
            let found = match self.lookup(dir, &job.path.0[depth - 1]).await {
                Ok(found) if found.kind() == FileKind::Directory => found,
                Err(Errno::EIO) => return Err(Errno::EIO),
                _ => break,
            };
            dir = InodeId(found.inode);
            if found.volume == found.inode {
                tops.clear();
            }
            tops.push(Place { dir, path: Path(job.path.0[..depth].to_vec()) });
        }

        let owner = &job.file.attr;
        let name = format!("{RESCUE_DIR}{}", self.grant().owner(owner.uid, owner.gid).uid);
        let all = self.first_private_dir(&tops, name.as_bytes(), owner).await?;
        self.private_dir(all, format!("x{}", job.session).as_bytes(), owner).await
    }

    /// [`Client::private_dir`] in the first of these directories that allows it.
    async fn first_private_dir(
        &self,
        tops: &[Place],
        name: &[u8],
        owner: &Attr,
    ) -> Result<Place, Errno> {
        for top in tops {
            match self.private_dir(top.clone(), name, owner).await {
                Err(Errno::EACCES | Errno::EPERM) => {}
                outcome => return outcome,
            }
        }

        self.demand_rescue_dir(tops[0].dir, name, owner).await?;
        self.private_dir(tops[0].clone(), name, owner).await
    }

    /// Makes the directory although its owner may not write the parent. The masters allow that at the
    /// top of a volume whose export only squashes root.
    async fn demand_rescue_dir(
        &self,
        top: InodeId,
        name: &[u8],
        owner: &Attr,
    ) -> Result<(), Errno> {
        let op = create_op(top, name, self.owned(private_to(owner)), &[], false);
        match self.session.run(Op::Create(op)).await {
            Ok(_) | Err(Errno::EEXIST) => Ok(()),
            Err(errno) => Err(errno),
        }
    }

    /// Finds or makes a directory that only the owner of this file can enter. Another user may have
    /// taken the name.
    pub(super) async fn private_dir(
        &self,
        mut parent: Place,
        name: &[u8],
        owner: &Attr,
    ) -> Result<Place, Errno> {
        let new = private_to(owner);
        for name in alternatives(name) {
            let found = match self.lookup(parent.dir, &name).await {
                Err(Errno::ENOENT) => match self.mkdir(parent.dir, &name, new).await {
                    Err(Errno::EEXIST) => self.lookup_now(parent.dir, &name).await,
                    made => made,
                },
                found => found,
            }?;
            let is_own = found.uid == self.owned(new).uid && !InodeId(found.inode).is_past();
            if found.kind() == new.kind && is_own && found.mode & 0o777 == PRIVATE {
                parent.path.0.push(name);
                return Ok(Place { dir: InodeId(found.inode), path: parent.path });
            }
        }
        Err(Errno::EEXIST)
    }
}
