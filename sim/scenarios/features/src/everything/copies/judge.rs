//! O29: each finished copy in a store equals the model's snapshot, and `prune` keeps what it says.

use crate::everything::XATTR;
use bytes::Bytes;
use futures_util::TryStreamExt;
use mooseng_core::trust::sealing::Key;
use mooseng_offsite::prune::{self, Schedule};
use mooseng_offsite::receive::presence::Presence;
use mooseng_offsite::receive::{Step, steps};
use mooseng_offsite::store::Memory;
use mooseng_offsite::{Archive, Entry, Error, pb, verify};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::truth::{ACLS, Tree, Truth};
use mooseng_sim_world::stats;
use prost::Message;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// The counter of copies that equal their snapshots.
pub const COMPARED: &str = "O29 copies compared";

/// Stands for the snapshot of a copy that no volume of this cluster has made.
const FOREIGN_SNAPSHOT: u64 = 0;

/// The objects of a store with one copy of an empty volume of another cluster.
pub fn foreign_store(key: &Key) -> BTreeMap<String, Bytes> {
    let root = pb::Inode { mode: libc::S_IFDIR, ..Default::default() }.encode_to_vec().into();
    let key_of_root = [&1_u64.to_be_bytes()[..], &[0]].concat().into();
    let node = pb::Node { level: 0, entries: vec![pb::Entry { key: key_of_root, value: root }] };
    mooseng_offsite::forge(key, &node.encode_to_vec(), 0).0.into_inner()
}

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

/// All steps of a restore.
pub async fn restore(archive: &Archive, top: u64, copy: &pb::Copy) -> Result<Vec<Step>, Error> {
    steps(archive, top, copy, Path::new(""), |_| Presence::Wanted).try_concat().await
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
        if copy.snapshot == FOREIGN_SNAPSHOT {
            return Ok(());
        }

        let mut all = restore(archive, top, copy).await?;
        let top = self.renumber(top, &mut all).await;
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

    /// Gives the steps the numbers of the cluster, and returns that of the volume's root.
    async fn renumber(&self, top: u64, all: &mut [Step]) -> u64 {
        let latest = sound(self.open().await.copies().await).latest;
        let source_top = latest.map(|(_, it)| it.source_top).filter(|it| *it != 0).unwrap_or(top);
        for step in all {
            if let Step::Enter(entry) | Step::Begin(entry) | Step::Link(entry, _) = step {
                entry.id = match entry.id {
                    id if id == top => source_top,
                    id if id == source_top => top,
                    id => id,
                };
            }
        }
        source_top
    }

    /// Compares the steps of a restore from a damaged store, which may report lost bytes, but has all names
    /// and no wrong byte. Returns how many files lack bytes.
    pub fn compare_rest(&self, top: u64, copy: &pb::Copy, mut all: Vec<Step>) -> usize {
        let mut lacking = 0;
        let mut is_counted = false;
        for step in &mut all {
            match step {
                Step::Lacks(loss) => {
                    *loss = Error::NeverSent;
                    lacking += usize::from(!std::mem::replace(&mut is_counted, true));
                }
                Step::End => is_counted = false,
                _ => {}
            }
        }

        let tree = self.truth.model().now.history.sent[&copy.snapshot].clone();
        if let Err(Fault::Loss(why) | Fault::Wrong(why)) = differs(&tree, top, all, true) {
            violation(Oracle::OffsiteBackups, format!("damaged copy {}: {why}", copy.number));
        }
        lacking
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
        sound(verify::verify(&archive, top, &copies, |bytes| needed += bytes, harmed).await);
        // A pack of a few bytes is mostly its header.
        let is_pack = |name: &&String| name.starts_with("packs/") || name.starts_with("mirrors/");
        let packs = self.store.0.lock().keys().filter(is_pack).count() as u64;
        let stored = archive.stored_bytes().saturating_sub(128 * packs);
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
            Step::Lacks(Error::NeverSent) if may_lack => open = None,
            Step::Lacks(loss) => return Err(Fault::Loss(loss.to_string())),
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
        }
    };
    if is_right && inode.mode & 0o7777 == node.mode && has(XATTR) && ACLS.into_iter().all(has) {
        return Ok(());
    }
    Err(Fault::Wrong(format!(
        "{entry:?} differs from {:?}",
        (node.names, node.mode, node.owner, &node.xattrs)
    )))
}
