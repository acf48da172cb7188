//! The names and files of one moment.

use super::Content;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of the root directory.
pub const ROOT: u64 = 1;

/// A file or a directory.
#[derive(Clone, Debug, Default)]
pub struct Node {
    pub is_dir: bool,
    /// Empty unless it is a symbolic link.
    pub target: Bytes,
    /// Whether a gateway has made it for keys or for an upload, and whether a directory was put as
    /// an object.
    pub origin: mooseng_core::pb::Origin,
    pub is_folder: bool,
    /// The root directory of its volume; 0 outside of all volumes.
    pub volume: u64,
    /// As the masters have answered its creation and each chown.
    pub owner: mooseng_core::pb::Owner,
    /// Its permission bits, as the masters have last answered.
    pub mode: u32,
    /// How many names it has.
    pub names: u32,
    pub content: Content,
    /// Its extended attributes, with its ACLs.
    pub xattrs: BTreeMap<String, Bytes>,
    /// The inodes of a directory's names.
    pub entries: BTreeMap<String, u64>,
}

/// All inodes that there ever were. Clones share those that neither changes.
#[derive(Clone, Debug, Default)]
pub struct Tree {
    pub nodes: BTreeMap<u64, Arc<Node>>,
    /// For each volume the one around it.
    pub volumes: BTreeMap<u64, u64>,
}

impl Tree {
    /// Panics if there never was such an inode.
    pub fn node(&self, ino: u64) -> &Node {
        self.nodes.get(&ino).unwrap_or_else(|| panic!("the log has not created inode {ino}"))
    }

    pub(super) fn change(&mut self, ino: u64) -> &mut Node {
        let node = self.nodes.get_mut(&ino);
        Arc::make_mut(node.unwrap_or_else(|| panic!("the log has not created inode {ino}")))
    }

    /// The volume and those around it, from the inside out. The last is 0.
    pub fn outwards(&self, volume: u64) -> impl Iterator<Item = u64> {
        std::iter::successors(Some(volume), |inner| self.volumes.get(inner).copied())
    }

    /// The inode of a path that begins in the directory `from`.
    pub fn find(&self, from: u64, path: &str) -> Option<u64> {
        let mut names = path.split('/').filter(|name| !name.is_empty());
        names.try_fold(from, |dir, name| self.nodes.get(&dir)?.entries.get(name).copied())
    }

    /// Each path below a directory with its inode, directories before their contents. Paths begin
    /// with a slash.
    pub fn paths(&self, dir: u64) -> Vec<(String, u64)> {
        let mut all = Vec::new();
        for (name, ino) in self.nodes.get(&dir).iter().flat_map(|dir| &dir.entries) {
            all.push((format!("/{name}"), *ino));
            let below = self.paths(*ino).into_iter();
            all.extend(below.map(|(path, ino)| (format!("/{name}{path}"), ino)));
        }
        all
    }
}
