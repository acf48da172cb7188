//! What the kubelet's calls mean for a node. A staged volume is a mount with an export of its own,
//! and each pod gets a bind mount of that. All effects go through a [`Host`], so the simulator runs
//! this code too.
//!
//! **Invariant:** only the mount table says what is mounted. So a call may stop at any step, and be
//! repeated.

mooseng_core::assert_same_world!();

mod host;
mod options;

pub use host::{Exported, Host, Mount, Record, Refusal};

use mooseng_core::pb::VolumeInfo;
use mooseng_core::trust::{fingerprint, hex};
use mooseng_core::{guard, mark};
use options::Options;
use std::path::Path;

/// So many hexadecimal digits of the text's hash.
pub fn digest(text: &str, digits: usize) -> String {
    hex(&fingerprint(text.as_bytes())[..digits / 2])
}

/// How the names of the exports for this volume begin. Each node that stages it has one.
pub fn exports_of(id: &str) -> String {
    format!("csi-{}-", digest(id, 32))
}

/// Whether the driver has named this export.
pub fn is_of_driver(export: &str) -> bool {
    let digest = export.strip_prefix("csi-").and_then(|it| it.split_once('-')).map(|it| it.0);
    digest.is_some_and(|it| it.len() == 32 && it.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// The exports that nodes have left of this volume, apart from `own`. `None` if a node still has it
/// mounted.
pub fn left_by_nodes<'a>(id: &str, found: &'a VolumeInfo, own: &str) -> Option<Vec<&'a String>> {
    let is_other = |name: &&String| name.starts_with(&exports_of(id)) && *name != own;
    let others = Vec::from_iter(found.exports.iter().filter(is_other));
    others.iter().all(|name| found.idle_exports.contains(name)).then_some(others)
}

/// The mount of this volume at a path. Any other mount there is an error.
pub fn mount_at<H: Host>(host: &H, volume: &str, path: &str) -> Result<Option<Mount>, H::Error> {
    let dir = host.point(path);
    match host.mounts()?.into_iter().rfind(|it| it.point == dir) {
        Some(other) if !(other.is_mooseng && other.source.starts_with(&exports_of(volume))) => {
            let text = format!("{}: {} is mounted there", dir.display(), other.source);
            Err(H::refuse(Refusal::Occupied(text)))
        }
        found => Ok(found),
    }
}

/// Whether a pod with these mount options may only read.
pub fn asks_read_only(options: &[String]) -> bool {
    Options::parse(options).is_ok_and(|it| it.read_only)
}

/// Gives a pod the staged mount of a volume at `target`.
pub fn publish<H: Host>(
    host: &H,
    volume: &str,
    staged: &Mount,
    target: &str,
    is_read_only: bool,
) -> Result<(), H::Error> {
    match mount_at(host, volume, target)? {
        Some(old) if old.is_read_only != is_read_only => {
            let access = if old.is_read_only { "read-only" } else { "writable" };
            let text = format!("the volume is already published {access} at that path");
            return Err(H::refuse(Refusal::Occupied(text)));
        }
        Some(old) if old.device == staged.device => return Ok(()),
        Some(old) => host.detach(&old.point)?,
        None => host.make_dir(Path::new(target))?,
    }
    let dir = host.point(target);
    host.bind(&staged.point, &dir, is_read_only)?;
    // The staged mount may just have ended, and the pod must not get the directory below it.
    mount_at(host, volume, target).inspect_err(|_| drop(host.detach(&dir))).map(drop)
}

/// Takes a pod's mount away when its files are durable. A drain waits only for this call, and the
/// node may be switched off right after it.
pub async fn unpublish<H: Host>(host: &H, volume: &str, target: &str) -> Result<(), H::Error> {
    while let Some(mount) = mount_at(host, volume, target)? {
        if guard!(POD_GOES_BEFORE_ITS_FILES, !mount.is_read_only) {
            host.make_durable(&mount.point).await?;
        }
        host.detach(&mount.point)?;
    }
    Ok(())
}

/// A volume at its staging path on one node. Only one call at a time may work on that path.
pub struct Staging<'a, H> {
    pub host: &'a H,
    /// Tells the node from all others, also from those of other clusters of Kubernetes.
    pub node: &'a str,
    pub volume: &'a str,
    pub path: &'a str,
}

impl<H: Host> Staging<'_, H> {
    fn mounted(&self) -> Result<Option<Mount>, H::Error> {
        mount_at(self.host, self.volume, self.path)
    }

    fn record(&self) -> Option<Record> {
        let dir = self.host.point(self.path);
        let is_it = |it: &Record| it.dir == dir && it.export.starts_with(&exports_of(self.volume));
        self.host.records().into_iter().find(is_it)
    }

    /// Version 0.4.0 has named exports in another way, so a record counts first.
    fn export(&self) -> String {
        let new = || exports_of(self.volume) + &digest(&format!("{} {}", self.node, self.path), 24);
        self.record().map_or_else(new, |it| it.export)
    }

    /// Makes sure that the volume is mounted with these options. If it `is_for_one_node`, the call
    /// fails while another node has it.
    pub async fn stage(
        &self,
        options: &[String],
        is_for_one_node: bool,
    ) -> Result<Mount, H::Error> {
        let mount = self.mount(Options::parse(options).map_err(H::refuse)?).await?;
        if !is_for_one_node || self.is_alone(&mount.source).await? {
            return Ok(mount);
        }
        if self.pods_of(&mount)?.is_empty() {
            self.unstage().await?;
        }
        Err(H::refuse(Refusal::InUse(format!(
            "volume {} is ReadWriteOnce and in use on another node: stop its pods there, wait for \
             the session to expire if that node is dead, or use ReadWriteMany",
            self.volume
        ))))
    }

    /// Refuses to call the staged mount read-only while a pod writes to it. Each pod can still get
    /// a read-only mount of its own.
    pub fn vet_access(&self, options: &[String]) -> Result<(), H::Error> {
        let Some(staged) = self.mounted()?.filter(|_| asks_read_only(options)) else {
            return Ok(());
        };
        if self.pods_of(&staged)?.iter().all(|pod| pod.is_read_only) {
            return Ok(());
        }
        Err(H::refuse(Refusal::Occupied(
            "the volume is already staged read-write for other pods".to_owned(),
        )))
    }

    /// Whether no other node has the volume. This node has mounted it already, so of two that ask
    /// at once at least one finds the other. A node whose session has ended loses its export, so
    /// that it cannot come back beside this one.
    async fn is_alone(&self, own: &String) -> Result<bool, H::Error> {
        let found = self.host.volume(self.volume).await?;
        if guard!(EVICTED_MOUNT_GETS_PODS, !found.exports.contains(own)) {
            mark!("staging: node has lost its export");
            return Ok(false);
        }
        let Some(others) = left_by_nodes(self.volume, &found, own) else { return Ok(false) };
        for name in others {
            self.host.remove_export(name).await?;
        }
        Ok(true)
    }

    async fn mount(&self, wanted: Options) -> Result<Mount, H::Error> {
        let host = self.host;
        match self.mounted()? {
            Some(found) if !host.is_dead(&found.point) => {
                if let Some(record) = self.record() {
                    wanted.vet_beside(&record).map_err(H::refuse)?;
                }
                return Ok(found);
            }
            Some(dead) => host.detach(&dead.point)?,
            None => host.make_dir(Path::new(self.path))?,
        }
        let export = self.export();
        // This ends the session of a mount from before a reboot.
        host.remove_export(&export).await?;
        let Exported { subdir, claim } = host.create_export(self.volume, &export).await?;
        let options = wanted.complete(&subdir, &host.cache_dir(&export));
        let dir = host.point(self.path);
        host.start(&Record { export, dir, options, asked: Some(wanted.shared), claim }).await?;
        self.mounted()?.ok_or_else(|| {
            H::refuse(Refusal::Broken(format!(
                "{}: the driver cannot see the new mount: both driver pods need mountPropagation \
                 Bidirectional",
                self.path
            )))
        })
    }

    /// The mounts of the pods that use this staged one.
    fn pods_of(&self, staged: &Mount) -> Result<Vec<Mount>, H::Error> {
        // The kubelet's directory may show at several paths, and the staged mount in each.
        let is_of_pod = |it: &Mount| {
            it.device == staged.device && it.point.file_name() != staged.point.file_name()
        };
        Ok(self.host.mounts()?.into_iter().filter(is_of_pod).collect())
    }

    /// Ends the mount when all its data is durable. Fails while a pod has it.
    pub async fn unstage(&self) -> Result<(), H::Error> {
        let export = self.export();
        if let Some(own) = self.mounted()? {
            if let Some(pod) = self.pods_of(&own)?.first() {
                let text = format!("a pod still has the volume mounted at {}", pod.point.display());
                return Err(H::refuse(Refusal::InUse(text)));
            }
            match self.host.is_dead(&own.point) {
                true => self.host.detach(&own.point)?,
                // A process that has outlived its pod would keep the mount, and so block the next.
                false => self.host.end(&own).await?,
            }
        }
        self.host.remove_export(&export).await?;
        self.host.forget(&export);
        Ok(())
    }
}
