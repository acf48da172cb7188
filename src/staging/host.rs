//! What the driver asks of its machine and of the masters.

use mooseng_core::pb::VolumeInfo;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// A line of the mount table.
#[derive(Clone, Debug)]
pub struct Mount {
    pub point: PathBuf,
    /// The same for a staged mount and for those of its pods.
    pub device: String,
    pub is_mooseng: bool,
    /// Of the driver's mounts: the export.
    pub source: String,
    pub is_read_only: bool,
}

/// How a volume is mounted. A later version of the driver reads this too.
#[derive(Clone, Serialize, Deserialize)]
pub struct Record {
    /// It is also the source in the mount table.
    pub export: String,
    pub dir: PathBuf,
    pub options: Vec<String>,
    /// The options before the driver has added its own. Version 0.4.0 has not recorded them.
    #[serde(default)]
    pub asked: Option<Vec<String>>,
    /// As in [`Exported`].
    #[serde(default)]
    pub claim: String,
}

/// What a new export offers of a volume.
#[derive(Default)]
pub struct Exported {
    /// The path of the snapshot or directory in the export; empty for all of it.
    pub subdir: String,
    /// The name for people: that of the claim, or else the id.
    pub claim: String,
}

/// Why the driver refuses a call. The text names the remedy.
#[derive(Debug)]
pub enum Refusal {
    /// The request is wrong.
    Invalid(String),
    /// The path has another mount, or one with other options.
    Occupied(String),
    /// Pods or another node use the volume.
    InUse(String),
    /// The node is set up wrongly.
    Broken(String),
}

/// One node, real or simulated. A call that fails may have taken effect.
#[expect(async_fn_in_trait, reason = "no caller sends these futures to another thread")]
pub trait Host {
    /// The error of a call of the kubelet.
    type Error;

    /// The error for a decision of the driver.
    fn refuse(why: Refusal) -> Self::Error;
    /// The path as the mount table has it.
    fn point(&self, path: &str) -> PathBuf;
    /// The mount table. Of several mounts at one path the last covers the others.
    fn mounts(&self) -> Result<Vec<Mount>, Self::Error>;
    /// The records that [`Host::start`] has stored since the machine's boot.
    fn records(&self) -> Vec<Record>;
    /// Whether the process of this mount has ended.
    fn is_dead(&self, dir: &Path) -> bool;
    /// Makes a directory with its parents, unless it exists.
    fn make_dir(&self, dir: &Path) -> Result<(), Self::Error>;
    /// Shows what lies at `staged` at `dir` too. A read-only mount is never writable there.
    fn bind(&self, staged: &Path, dir: &Path, is_read_only: bool) -> Result<(), Self::Error>;
    /// Takes a mount out of the table, and waits for nothing.
    fn detach(&self, dir: &Path) -> Result<(), Self::Error>;
    /// Where the mount of an export may keep a cache.
    fn cache_dir(&self, export: &str) -> PathBuf;
    /// Removes the record, the credential and the cache of an export.
    fn forget(&self, export: &str);
    /// Stores the record, and starts the process of its mount.
    async fn start(&self, record: &Record) -> Result<(), Self::Error>;
    /// Waits until all changes of a mount are durable. A loss fails one call.
    async fn make_durable(&self, dir: &Path) -> Result<(), Self::Error>;
    /// Ends a staged mount when all is durable, also for processes that still use it.
    async fn end(&self, staged: &Mount) -> Result<(), Self::Error>;
    /// Asks the masters about a volume.
    async fn volume(&self, id: &str) -> Result<VolumeInfo, Self::Error>;
    /// Makes an export, and stores its credential.
    async fn create_export(&self, id: &str, name: &str) -> Result<Exported, Self::Error>;
    /// Removes an export unless it is gone, which ends the session of its mount.
    async fn remove_export(&self, name: &str) -> Result<(), Self::Error>;
}
