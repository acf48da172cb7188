//! What only the tools of MooseFS tell about a source.

use mooseng_core::seam::paths::Stat;
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::Path;

/// The size of a chunk of MooseFS.
pub const CHUNK_BYTES: u64 = 64 << 20;

/// A name of the source.
pub struct Entry {
    pub name: OsString,
    pub found: Stat,
    /// Its class in MooseFS, if that was asked for.
    pub class: Option<String>,
    /// Its chunks there in the same way; 0 stands for a hole.
    pub chunks: Vec<u64>,
}

impl Entry {
    pub(crate) fn new(name: OsString, found: Stat) -> Entry {
        Entry { name, found, class: None, chunks: Vec::new() }
    }
}

impl AsRef<OsStr> for Entry {
    fn as_ref(&self) -> &OsStr {
        &self.name
    }
}

/// The classes, chunks and volumes of a source. By default it has none.
pub trait Origin: Sync {
    /// Gives these entries of a directory their classes, if the source has several.
    fn add_classes(&self, _dir: &Path, _entries: &mut [Entry]) -> io::Result<()> {
        Ok(())
    }

    /// Gives the files among them their chunks, where these may show holes or shared bytes.
    fn add_chunks(&self, _dir: &Path, _entries: &mut [Entry]) -> io::Result<()> {
        Ok(())
    }

    /// Whether files may share chunks.
    fn has_snapshots(&self) -> bool {
        false
    }

    /// The class of all inodes, if they have one.
    fn only_class(&self) -> Option<String> {
        None
    }

    /// The target's class for an inode that has this one in the source.
    fn class_of(&self, _theirs: &str, _found: &Stat) -> Option<String> {
        None
    }

    /// Converts a file of the target to a class that [`Origin::class_of`] has named.
    fn convert(&self, _target: &Path, _class: &str) -> io::Result<()> {
        Ok(())
    }

    /// Whether this path, from the top on, has become a volume.
    fn is_volume(&self, _path: &Path) -> bool {
        false
    }
}

/// A source of which only system calls tell.
pub struct Plain;

impl Origin for Plain {}
