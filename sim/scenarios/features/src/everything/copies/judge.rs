//! O29: each finished copy in a store equals the model's snapshot, and `prune` keeps what it says.

use crate::everything::XATTR;
use futures_util::TryStreamExt;
use mooseng_core::trust::sealing::Key;
use mooseng_offsite::prune::{self, Schedule};
use mooseng_offsite::receive::{NEVER_SENT, Presence, Step, steps};
use mooseng_offsite::store::Memory;
use mooseng_offsite::{Archive, Entry, Error, pb, verify};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::truth::{ACLS, Tree, Truth};
use mooseng_sim_world::stats;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// The counter of copies that equal their snapshots.
pub const COMPARED: &str = "O29 copies compared";

/// A store without its faults, and what it must hold.
#[derive(Clone)]
pub struct Judge {
    pub store: Arc<Memory>,
    pub key: Key,
    pub truth: Truth,
}

pub fn sound<T>(result: Result<T, Error>) -> T {
    result.unwrap_or_else(|error| {
        violation(Oracle::OffsiteBackups, format!("without any fault: {error}"))
    })
}

impl Judge {
    pub async fn open(&self) -> Archive {
        sound(Archive::open(self.store.clone(), self.key.clone()).await)
    }

    /// The finished copies, and the root of their volume.
    pub async fn copies(&self) -> (Vec<pb::Copy>, u64) {
        let copies = sound(self.open().await.copies().await);
        if let Some(loss) = copies.losses.first() {
            violation(Oracle::OffsiteBackups, format!("the store has lost a manifest: {loss}"));
        }
        (copies.finished, copies.latest.map_or(0, |(_, it)| it.top))
    }

    /// Restores a copy in memory, and compares it. Fails only if the store does.
    pub async fn compare(&self, archive: &Archive, top: u64, copy: &pb::Copy) -> Result<(), Error> {
        let all: Vec<Step> =
            steps(archive, (top, copy), Path::new(""), |_| Presence::Wanted).try_collect().await?;
        let tree = self.truth.model().now.history.sent[&copy.snapshot].clone();
        match differs(&tree, top, all, copy.lacking_files > 0) {
            Ok(()) => stats::count(COMPARED),
            Err(Fault::Loss(_)) if !self.copies().await.0.contains(copy) => {
                mooseng_core::mark!("copy pruned under a receiver");
            }
            Err(Fault::Loss(why) | Fault::Wrong(why)) => violation(
                Oracle::OffsiteBackups,
                format!("copy {} of snapshot {}: {why}", copy.number, copy.snapshot),
            ),
        }
        Ok(())
    }

    /// Compares all copies.
    pub async fn compare_all(&self) {
        let (copies, top) = self.copies().await;
        let archive = self.open().await;
        for copy in &copies {
            sound(self.compare(&archive, top, copy).await);
        }
    }

    /// Keeps so many copies. The packs then have at most twice the bytes that these need.
    pub async fn prune(&self, last: usize) {
        let options = prune::Options {
            schedule: Schedule { last, ..Default::default() },
            ..Default::default()
        };
        let report = sound(prune::prune(&self.open().await, options).await);
        let (copies, top) = self.copies().await;
        let archive = self.open().await;
        let mut needed = 0;
        let harmed = |_: &pb::Copy, path: &Path, why| {
            violation(Oracle::OffsiteBackups, format!("{path:?}: {why}"))
        };
        sound(verify::verify(&archive, (top, &copies), |bytes| needed += bytes, harmed).await);
        // A pack of a few bytes is mostly its header.
        let stored = archive.stored_bytes().saturating_sub(128 * self.store.0.lock().len() as u64);
        if copies != report.kept || copies.len() > last || stored > 2 * needed {
            violation(
                Oracle::OffsiteBackups,
                format!("{} copies that need {needed} bytes take {stored}", copies.len()),
            );
        }
    }
}

enum Fault {
    /// The receiver has said that something is missing.
    Loss(String),
    Wrong(String),
}

fn differs(tree: &Tree, top: u64, all: Vec<Step>, may_lack: bool) -> Result<(), Fault> {
    let mut names = BTreeMap::new();
    let mut open = None;
    for step in all {
        if let Step::Enter(entry) | Step::Begin(entry) | Step::Link(entry, _) = &step {
            names.insert(format!("/{}", entry.path.display()), entry.id);
            vet_attributes(tree, entry)?;
        }
        match step {
            Step::Begin(entry) if entry.kind() == libc::S_IFREG => {
                open = Some((vec![0; entry.inode.size as usize], entry))
            }
            Step::Bytes(at, bytes) => open
                .iter_mut()
                .for_each(|it| it.0[at as usize..][..bytes.len()].copy_from_slice(&bytes)),
            Step::Lacks(why) if why == NEVER_SENT && may_lack => open = None,
            Step::Lacks(why) => return Err(Fault::Loss(why)),
            Step::Lost(path, loss) => return Err(Fault::Loss(format!("{path:?}: {loss}"))),
            Step::End => {
                if let Some((bytes, entry)) = open.take()
                    && let Some(why) = tree.node(entry.id).content.difference(&bytes)
                {
                    return Err(Fault::Wrong(format!("{:?} has {why}", entry.path)));
                }
            }
            _ => {}
        }
    }
    let right = BTreeMap::from_iter(tree.paths(top).into_iter().chain([("/".to_owned(), top)]));
    let one_only = |one: &BTreeMap<String, u64>, other: &BTreeMap<String, u64>| {
        Vec::from_iter(one.clone().into_iter().filter(|(path, id)| other.get(path) != Some(id)))
    };
    if names != right {
        let (extra, missing) = (one_only(&names, &right), one_only(&right, &names));
        return Err(Fault::Wrong(format!("it has {extra:?}, and lacks {missing:?}")));
    }
    Ok(())
}

fn vet_attributes(tree: &Tree, entry: &Entry) -> Result<(), Fault> {
    let node = tree.node(entry.id);
    let inode = &entry.inode;
    let has = |name: &str| {
        entry.xattrs.get(name.as_bytes()).map(Vec::as_slice)
            == node.xattrs.get(name).map(|it| &it[..])
    };
    let is_right = match node.is_dir {
        true => entry.kind() == libc::S_IFDIR,
        false => {
            (inode.nlink, inode.uid, inode.gid) == (node.names, node.owner.uid, node.owner.gid)
                && inode.target == node.target
                && has(ACLS[0])
        }
    };
    if is_right && has(XATTR) {
        return Ok(());
    }
    Err(Fault::Wrong(format!(
        "{entry:?} differs from {:?}",
        (node.names, node.owner, &node.xattrs)
    )))
}
