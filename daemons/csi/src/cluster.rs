//! What the names and ids of Kubernetes mean in the cluster.
//!
//! The id of a volume is its path: from the credential's volume on, or for a static one also from
//! the root. That of a snapshot is `VOLUME/.snapshots/NAME`. A static volume can be any directory.

use super::{Result, given, if_found};
use mooseng_admin::{Locator, Masters, Target};
use mooseng_core::pb::{self, VolumeInfo, VolumeStage, access_request::Kind};
use mooseng_core::posix::PAST_DIRS;
use mooseng_staging::digest;
use std::path::{Component, Path};
use tonic::Status;

/// Stands between the volume and the name in the id of a snapshot.
pub const SNAPSHOTS: &str = "/.snapshots/";
/// With two such names the id of a snapshot has less than the 128 bytes that CSI allows.
const NAME_BYTES_MAX: usize = 56;

/// The name of the directory or snapshot for a name of Kubernetes, which may be any text.
pub fn file_name(name: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    if name.len() <= NAME_BYTES_MAX && name.chars().all(is_plain) {
        return name.to_owned();
    }
    format!(
        "{}+{}",
        String::from_iter(name.chars().filter(|c| is_plain(*c)).take(23)),
        digest(name, 32)
    )
}

/// The masters. Each call reads the credential anew, because Kubernetes may replace its file.
pub struct Cluster(pub Locator);

/// The volumes that the credential manages.
pub struct Claims<'a> {
    locator: &'a Locator,
    pub masters: Masters,
    /// The path of the credential's volume, with a slash at its end.
    top: String,
}

impl Cluster {
    /// The file of the driver's credential.
    pub fn credential(&self) -> &Path {
        self.0.credential.as_deref().expect("the driver does not start without one")
    }

    pub async fn claims(&self) -> Result<Claims<'_>> {
        let masters = self.0.connect()?;
        let top =
            masters.volume_page(pb::Page { limit: 1, ..Default::default() }, "").await?.within;
        Ok(Claims { locator: &self.0, masters, top: format!("{}/", String::from_utf8_lossy(&top)) })
    }

    /// Removes an export unless it is gone, which ends the session of its mount.
    pub async fn remove_export(&self, name: &str) -> Result<()> {
        let request = pb::RemoveExportRequest { name: name.to_owned(), now: false };
        if_found(self.0.connect()?.access(Kind::RemoveExport(request)).await).map(drop)
    }
}

impl Claims<'_> {
    pub fn at(&self, id: &str) -> Result<Target> {
        Ok(self.locator.at_root(&Path::new(&self.top).join(given(id, "volume")?))?)
    }

    pub fn id_of(&self, volume: &VolumeInfo) -> String {
        let path = String::from_utf8_lossy(volume.row.as_ref().map_or(&[], |row| &row.path));
        path.strip_prefix(&self.top).unwrap_or(&path).to_owned()
    }

    /// The volume, also if only its snapshots are left.
    pub async fn find(&self, id: &str) -> Result<Option<VolumeInfo>> {
        Ok(if_found(self.at(id)?.volume(None, 0).await)?.flatten())
    }

    /// The id of the innermost volume that has this directory, and the rest of its path. The id is
    /// empty for the credential's own volume.
    pub async fn around(&self, id: &str) -> Result<(String, String)> {
        let whole = Path::new(&self.top).join(given(id, "volume")?);
        let inside = whole.strip_prefix(&self.top).ok();
        let is_plain = |it: &&Path| it.components().all(|it| matches!(it, Component::Normal(_)));
        // A quotation mark would end the mount's option.
        let path = inside.filter(is_plain).filter(|_| !id.contains('"')).ok_or_else(|| {
            Status::invalid_argument(format!(
                "volumeHandle {id:?}: specify a directory in {}, without `..` or quotation marks",
                self.top
            ))
        })?;
        let names = Vec::from_iter(path.iter().map(|name| name.to_string_lossy()));
        let present = names.iter().take_while(|name| !PAST_DIRS.contains(&&name[..])).count();
        let mut depth = present;
        while depth > 0 && self.find(&names[..depth].join("/")).await?.is_none() {
            depth -= 1;
        }
        Ok((names[..depth].join("/"), names[depth..].join("/")))
    }

    /// A volume that was not removed.
    pub async fn get(&self, id: &str) -> Result<VolumeInfo> {
        let found = self.find(id).await?.filter(|it| stage(it) != VolumeStage::Removing);
        found.ok_or_else(|| {
            Status::not_found(format!(
                "there is no volume {id:?} in {}: see `mooseng volume list`",
                self.top
            ))
        })
    }
}

pub fn stage(volume: &VolumeInfo) -> VolumeStage {
    volume.row.as_ref().map_or(VolumeStage::Ready, pb::VolumeRow::stage)
}

/// Its quota, bytes; 0 for none.
pub fn size(volume: &VolumeInfo) -> i64 {
    volume.limit.unwrap_or_default().bytes.try_into().unwrap_or(i64::MAX)
}

/// The id of the volume and the name of the snapshot for which this volume stands, if it is a view.
pub fn viewed(volume: &VolumeInfo) -> Option<(String, String)> {
    let source =
        volume.row.as_ref()?.descent.as_ref().filter(|_| stage(volume) == VolumeStage::View)?;
    Some((
        format!("/{}", String::from_utf8_lossy(&source.path)),
        String::from_utf8_lossy(&source.name).into_owned(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_gets_a_file_name_of_its_own() {
        let names = [
            "pvc-1",
            "..",
            ".",
            "a/b",
            "ab",
            "a\0b",
            &"x".repeat(128),
            &"x".repeat(127),
            &file_name("a/b"),
        ]
        .map(file_name);
        assert_eq!(std::collections::BTreeSet::from_iter(&names).len(), names.len());
        assert!(
            names.iter().all(|it| it.len() <= NAME_BYTES_MAX && !it.contains(['.', '/', '\0'])),
            "{names:?}"
        );
        assert_eq!(names[0], "pvc-1");
    }
}
