//! Visits the names of a copy, directory by directory.

use crate::rows::{self, Kind, malformed};
use crate::tree::{Scan, Tree};
use crate::{Error, bearable, pb};
use bytes::Bytes;
use mooseng_core::limits::NAME_BYTES_MAX;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// A name with its inode.
#[derive(Clone, Debug, Default)]
pub struct Entry {
    /// From the volume's root on. It has only plain names, and is empty for the root.
    pub path: PathBuf,
    /// The inode's number in the cluster.
    pub id: u64,
    pub inode: pb::Inode,
    /// Its extended attributes, with its ACLs.
    pub xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Entry {
    /// The bits of the mode that tell the kind of inode.
    pub fn kind(&self) -> u32 {
        self.inode.mode & libc::S_IFMT
    }

    /// The last name of its path; empty for the root.
    pub fn name(&self) -> &Path {
        self.path.file_name().unwrap_or_default().as_ref()
    }
}

pub enum Visit {
    /// A directory, before its names.
    Enter(Entry),
    /// The same after its names.
    Leave(Entry),
    /// Any other inode.
    Other(Entry),
    /// The name is lost, or with a directory that is entered some of its names.
    Lost(PathBuf, Error),
}

pub struct Walk {
    pub tree: Tree,
    /// The root, until it is visited.
    top: Option<u64>,
    /// Only this path, what is above it, and what is below it.
    only: Vec<Bytes>,
    /// The open directories, and the path of the innermost one.
    open: Vec<(Entry, Scan)>,
    path: PathBuf,
    /// A directory has one name. A forged store could otherwise make the walk endless.
    dirs: BTreeSet<u64>,
}

/// Whether the name leads to nothing but an entry of its directory.
fn is_plain(name: &[u8]) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && !matches!(name, b"." | b"..")
        && !name.iter().any(|byte| matches!(byte, b'/' | 0))
}

impl Walk {
    /// `only` has plain names.
    pub fn new(tree: Tree, top: u64, only: &Path) -> Walk {
        let only = only.iter().map(|name| Bytes::copy_from_slice(name.as_bytes())).collect();
        Walk {
            tree,
            top: Some(top),
            only,
            open: Vec::new(),
            path: PathBuf::new(),
            dirs: BTreeSet::new(),
        }
    }

    /// Fails only if the store does.
    pub async fn next(&mut self) -> Result<Option<Visit>, Error> {
        if let Some(top) = self.top.take() {
            return self.visit(top, PathBuf::new()).await.map(Some);
        }
        loop {
            let depth = self.open.len();
            let Some((_, names)) = self.open.last_mut() else { return Ok(None) };
            let row = names.next(&self.tree).await;
            let named =
                row.and_then(|row| row.map(|row| rows::numbered_rest(&row.key)).transpose());
            return Ok(Some(match bearable(named)? {
                Ok(Some((_, name))) if self.only.get(depth - 1).is_some_and(|it| *it != name) => {
                    continue;
                }
                Ok(Some((id, name))) if is_plain(&name) => {
                    self.visit(id, self.path.join(OsStr::from_bytes(&name))).await?
                }
                Ok(Some(_)) => Visit::Lost(self.path.clone(), malformed()),
                Ok(None) => {
                    let (dir, _) = self.open.pop().expect("a directory is open");
                    let path = self.path.clone();
                    self.path.pop();
                    Visit::Leave(Entry { path, ..dir })
                }
                Err(loss) => Visit::Lost(self.path.clone(), loss),
            }));
        }
    }

    async fn visit(&mut self, id: u64, path: PathBuf) -> Result<Visit, Error> {
        let entry = match bearable(self.entry(id).await)? {
            Ok(entry) => entry,
            Err(loss) => return Ok(Visit::Lost(path, loss)),
        };
        if entry.kind() != libc::S_IFDIR && !self.open.is_empty() {
            return Ok(Visit::Other(Entry { path, ..entry }));
        }
        if entry.kind() != libc::S_IFDIR || !self.dirs.insert(id) {
            return Ok(Visit::Lost(path, malformed()));
        }
        self.open.push((entry.clone(), rows::scan(id, Kind::Name, Kind::Name)));
        self.path.clone_from(&path);
        Ok(Visit::Enter(Entry { path, ..entry }))
    }

    async fn entry(&self, id: u64) -> Result<Entry, Error> {
        let inode = rows::inode(&self.tree, id).await?.ok_or_else(malformed)?;
        let mut entry = Entry { id, inode, ..Entry::default() };
        let mut xattrs = rows::scan(id, Kind::Xattr, Kind::Xattr);
        while let Some(row) = xattrs.next(&self.tree).await? {
            entry.xattrs.insert(rows::rest(&row.key).into(), row.value.into());
        }
        Ok(entry)
    }
}
