//! A name of the source, with what only MooseFS tells about it.

use mooseng_core::seam::paths::Stat;
use std::ffi::{OsStr, OsString};

pub struct Entry {
    pub name: OsString,
    pub found: Stat,
    /// Its class in MooseFS, if that was asked for.
    pub class: Option<String>,
    /// Its chunks there in the same way; 0 stands for a hole.
    pub chunks: Vec<u64>,
}

impl Entry {
    pub fn new(name: OsString, found: Stat) -> Entry {
        Entry { name, found, class: None, chunks: Vec::new() }
    }
}

impl AsRef<OsStr> for Entry {
    fn as_ref(&self) -> &OsStr {
        &self.name
    }
}
