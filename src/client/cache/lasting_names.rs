//! Names that stay valid while other mounts change their directory.
//!
//! Any change of a directory ends the validity of its cached names, because these also prove which
//! names are absent. But the leader sends a notice for each name that a shared inode loses. So such
//! a name is valid until that notice, or until another mount holds the directory. Otherwise `ls -l`
//! would ask for each file of a directory that a program is filling.

use super::Cache;
use super::shares::ANY_HOLD;
use super::validity::Valid;
use crate::masters::query::Basis;
use bytes::Bytes;
use mooseng_core::ids::InodeId;
use mooseng_core::posix::notices::SNAPSHOTS;
use mooseng_core::seam::{self, Mono};
use std::collections::BTreeMap;

/// The lasting names of one directory.
#[derive(Debug, Default)]
pub struct LastingNames {
    names: BTreeMap<Bytes, InodeId>,
    valid: Valid,
}

impl LastingNames {
    /// The inode that the name leads to, if that is known.
    pub fn get(&self, name: &[u8], now: Mono) -> Option<InodeId> {
        self.names.get(name).copied().filter(|_| now < self.until())
    }

    /// Until when the names are valid, unless a notice comes or the leader renews the shares.
    pub fn until(&self) -> Mono {
        self.valid.reasons().share
    }

    /// Number of names.
    pub fn len(&self) -> usize {
        self.names.len()
    }

    /// Forgets this name; with `None`, all.
    pub fn end(&mut self, name: Option<&[u8]>) {
        match name {
            Some(name) => _ = self.names.remove(name),
            None => self.names.clear(),
        }
    }
}

impl Cache {
    /// Records names that an answer has brought together with the attributes of their inodes. Only
    /// a directory that another mount has changed needs that. The cached names of a held one are
    /// valid anyway, and may be newer.
    pub(super) fn add_lasting<'a>(
        &self,
        id: InodeId,
        names: impl Iterator<Item = (&'a [u8], InodeId)>,
        basis: Basis,
    ) {
        let Some(inode) = self.table.peek(id) else { return };
        let mut dir = inode.lock();
        let is_changing = dir.last_notice().is_some() && !id.is_past() || basis.busy == id;
        if !is_changing || dir.has_hold() || dir.ahead.early > 0 {
            return;
        }
        let valid = self.shared(basis, if id.is_past() { SNAPSHOTS } else { ANY_HOLD });
        let now = seam::now();
        let lasting = &mut dir.dir().lasting;
        if valid.reasons().share <= now {
            return;
        }
        // Names of an earlier generation must not become valid again.
        if lasting.until() <= now {
            lasting.names.clear();
        }
        lasting.valid = valid;
        let before = lasting.len();
        for (name, inode) in
            names.filter(|(_, inode)| now < self.shared(basis, *inode).reasons().share)
        {
            lasting.names.insert(Bytes::copy_from_slice(name), inode);
        }
        let added = lasting.len() - before;
        drop(dir);
        self.bound_names(id, added);
    }
}
