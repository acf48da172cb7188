//! The mount options of a PersistentVolume. The kubelet stages a volume once on a node, even if
//! several PersistentVolumes with different options name it.

use crate::{Record, Refusal};
use mooseng_core::posix::HISTORY_DIR;
use std::collections::BTreeSet;
use std::path::Path;

/// The options that the driver sets itself, or that only one mount of a node could have.
const REFUSED: [&str; 5] = ["credential", "export", "remount", "cache_dir", "metrics"];

pub struct Options {
    /// This one holds for the pod's own mount.
    pub read_only: bool,
    /// Those of the staged mount, which all pods of the node share.
    pub shared: Vec<String>,
}

impl Options {
    pub fn parse(all: &[String]) -> Result<Options, Refusal> {
        let (access, shared): (Vec<_>, Vec<_>) =
            all.iter().cloned().partition(|it| it == "ro" || it == "rw");
        let is_refused = |it: &&String| REFUSED.contains(&it.split('=').next().unwrap_or(it));
        if let Some(own) = shared.iter().find(is_refused) {
            return Err(Refusal::Invalid(format!(
                "the mount option {own} is not allowed for Kubernetes volumes: remove it"
            )));
        }
        Ok(Options { read_only: access.last().is_some_and(|it| it == "ro"), shared })
    }

    /// The options for the mount of this directory of an export.
    pub fn complete(&self, subdir: &str, cache_dir: &Path) -> Vec<String> {
        let value = |name| self.shared.iter().rev().find_map(|it| it.strip_prefix(name));
        let mut all = self.shared.clone();
        if !subdir.is_empty() {
            let below = value("subdir=").map(|it| format!("/{}", it.trim_matches('"')));
            all.push(format!("subdir=\"{subdir}{}\"", below.unwrap_or_default()));
        }
        if value("cache_size=").is_some() {
            all.push(format!("cache_dir=\"{}\"", cache_dir.display()));
        }
        all
    }

    /// Fails unless the mount of this record gives a pod what it asks for.
    pub fn vet_beside(&self, record: &Record) -> Result<(), Refusal> {
        let staged = record.asked.as_ref().unwrap_or(&record.options);
        let of_snapshot = format!("subdir=\"{HISTORY_DIR}/");
        let present = Options::parse(staged)?;
        let asked = |it: &&String| !it.starts_with(&of_snapshot);
        let [own, other] =
            [self, &present].map(|it| BTreeSet::from_iter(it.shared.iter().filter(asked)));
        // Version 0.4.0 has staged volumes with `ro`.
        if own == other && (self.read_only || !present.read_only) {
            return Ok(());
        }
        Err(Refusal::Occupied(format!(
            "pods on this node already mount the volume with the options {:?}: give all its \
             PersistentVolumes the same mountOptions except for ro, and use subPath instead of \
             subdir",
            staged.join(",")
        )))
    }
}
