//! Volumes, and the exports that say which machines may mount them.

use super::{Masters, Target};
use mooseng_core::pb::{self, Credential, NodeRole, Owner, access_request::Kind};
use mooseng_core::trust::credential::Place;
use mooseng_process::fail::Fail;
use serde::Serialize;

/// A directory that can be exported by itself.
#[derive(Serialize)]
pub struct Volume {
    pub volume: u64,
    /// Where it was made.
    pub path: String,
    /// `ready`, `cloning`, `removed` or `view`.
    pub state: &'static str,
    /// `NAMESPACE/NAME` of the claim of Kubernetes for which it was made.
    pub claim: Option<String>,
}

impl From<pb::VolumeRow> for Volume {
    fn from(row: pb::VolumeRow) -> Volume {
        let state = match row.stage() {
            pb::VolumeStage::Ready => "ready",
            pb::VolumeStage::Filling => "cloning",
            pb::VolumeStage::Removing => "removed",
            pb::VolumeStage::View => "view",
        };
        let path = String::from_utf8_lossy(&row.path).into_owned();
        Volume {
            state,
            volume: row.volume,
            path,
            claim: Some(row.claim).filter(|it| !it.is_empty()),
        }
    }
}

/// The rights of mounts to one volume.
#[derive(Serialize)]
pub struct Export {
    pub name: String,
    /// The path of the volume.
    pub volume: String,
    pub read_only: bool,
    /// Root keeps its rights.
    pub root: bool,
    /// Every user counts as this `uid:gid`.
    pub all_as: Option<String>,
    /// The networks of the mounts; none allows every address.
    pub from: Vec<String>,
    /// Mounts need no credential.
    pub open: bool,
    /// Its credential may make volumes, quotas, snapshots and exports inside its volume.
    pub manage: bool,
    /// Its credential may take the snapshots that `mooseng send` needs.
    pub send: bool,
}

impl Export {
    pub(super) fn new(export: &pb::ExportRow, volumes: &[pb::VolumeRow]) -> Export {
        let grant = export.grant.unwrap_or_default();
        Export {
            name: export.name.clone(),
            volume: path_of(grant.volume, volumes),
            read_only: grant.read_only,
            root: !grant.squash,
            all_as: grant.all_as.map(|Owner { uid, gid }| format!("{uid}:{gid}")),
            from: export.from.clone(),
            open: export.key.is_empty(),
            manage: export.manages,
            send: export.sends,
        }
    }
}

/// The export that a call has created.
#[derive(Serialize)]
pub struct NewExport {
    #[serde(flatten)]
    pub export: Export,
    /// The path of its credential, unless it is open.
    pub credential: Option<String>,
    /// The addresses at which a mount finds the cluster.
    #[serde(skip)]
    pub masters: Vec<String>,
}

/// A further credential of an export, or that of a reader.
#[derive(Serialize)]
pub struct NewCredential {
    pub name: String,
    /// The path of its file.
    pub credential: String,
}

impl NewCredential {
    /// Stores the key `new` with the certificate of the reply.
    pub(super) fn store(
        name: &str,
        new: Credential,
        reply: pb::AccessReply,
        place: &Place,
    ) -> Result<NewCredential, Fail> {
        let stored = place.store(&new.signed(reply.certificate, reply.roster.unwrap_or_default()));
        stored.map_err(|error| {
            Fail::new(format!("{place}: {error}; specify a different file with --out"))
        })?;
        Ok(NewCredential { name: name.to_owned(), credential: place.to_string() })
    }
}

/// The export that a call has changed.
#[derive(Serialize)]
pub struct ChangedExport {
    #[serde(flatten)]
    pub export: Export,
    #[serde(skip)]
    pub copies: Vec<ExportCopy>,
}

/// The export that a call has removed.
#[derive(Serialize)]
pub struct RemovedExport {
    pub name: String,
    #[serde(skip)]
    pub copies: Vec<ExportCopy>,
}

/// An export that an older `mooseng admit --like` may have copied from the one that a call is
/// about.
pub struct ExportCopy {
    pub name: String,
    /// The masters have changed or removed it too.
    pub is_reached: bool,
}

/// An export as it was read. The masters refuse to change it if it has changed since.
pub struct FoundExport {
    pub(super) row: pb::ExportRow,
    all: pb::AccessReply,
}

/// A change of the fields of an [`Export`]. Those that are `None` stay as they are.
#[derive(Default)]
pub struct RightsChange {
    pub manage: Option<bool>,
    pub send: Option<bool>,
    pub read_only: Option<bool>,
    pub root: Option<bool>,
    pub all_as: Option<Owner>,
    pub from: Option<Vec<String>>,
}

impl RightsChange {
    fn apply(self, mut export: pb::ExportRow) -> pb::ExportRow {
        let grant = export.grant.get_or_insert_default();
        grant.read_only = self.read_only.unwrap_or(grant.read_only);
        grant.squash = self.root.map_or(grant.squash, |root| !root);
        grant.all_as = self.all_as.or(grant.all_as);
        export.manages = self.manage.unwrap_or(export.manages);
        export.sends = self.send.unwrap_or(export.sends);
        export.from = self.from.unwrap_or(export.from);
        export
    }
}

impl Masters {
    /// All volumes.
    pub async fn list_volumes(&self) -> Result<Vec<Volume>, Fail> {
        Ok(self.list_access().await?.volumes.into_iter().map(Volume::from).collect())
    }

    /// All exports.
    pub async fn list_exports(&self) -> Result<Vec<Export>, Fail> {
        let pb::AccessReply { exports, volumes, .. } = self.list_access().await?;
        Ok(exports.iter().map(|export| Export::new(export, &volumes)).collect())
    }

    /// Reads an export for [`Masters::set_export`].
    pub async fn find_export(&self, name: &str) -> Result<FoundExport, Fail> {
        let all = self.list_access().await?;
        let row = all.exports.iter().find(|export| export.name == name).cloned();
        let row = row.ok_or_else(|| {
            Fail::new(format!("there is no export {name}: see `mooseng export list`"))
        })?;
        Ok(FoundExport { row, all })
    }

    /// Changes the rights of an export.
    pub async fn set_export(
        &self,
        found: FoundExport,
        rights: RightsChange,
    ) -> Result<ChangedExport, Fail> {
        let FoundExport { row: old, all } = found;
        let new = rights.apply(old.clone());
        let command = pb::PutExportCmd { export: Some(new.clone()), old: Some(old) };
        let changed = self.access(Kind::SetExport(command)).await?.exports;
        Ok(ChangedExport {
            export: Export::new(&new, &all.volumes),
            copies: copies_of(&new.name, &all.exports, &changed),
        })
    }

    /// Stores one more credential of an export at `place`.
    pub async fn add_credential(&self, name: &str, place: &Place) -> Result<NewCredential, Fail> {
        let new = Credential::draw(NodeRole::Client);
        let export = pb::ExportRow { name: name.to_owned(), ..Default::default() };
        let request = pb::CreateExportRequest {
            export: Some(export),
            public_key: new.public_key(),
            ..Default::default()
        };
        let reply = self.access(Kind::AddCredential(request)).await?;
        NewCredential::store(name, new, reply, place)
    }

    /// Removes an export. With `now` its tickets for chunkservers end at once.
    pub async fn remove_export(&self, name: &str, now: bool) -> Result<RemovedExport, Fail> {
        let request = pb::RemoveExportRequest { name: name.to_owned(), now };
        let before = self.list_access().await?.exports;
        let removed = self.access(Kind::RemoveExport(request)).await?.exports;
        Ok(RemovedExport { name: name.to_owned(), copies: copies_of(name, &before, &removed) })
    }
}

impl Target {
    /// Whether this is the top directory of its mount, which is always the root of a volume.
    pub fn is_root_of_mount(&self) -> bool {
        self.path.is_empty()
    }

    /// Makes a volume of this new or empty directory.
    pub async fn create_volume(&self, owner: Option<Owner>) -> Result<Volume, Fail> {
        let request = pb::CreateVolumeRequest { path: self.path.clone(), base: self.base, owner };
        let mut reply = self.masters.access(Kind::CreateVolume(request)).await?;
        Ok(reply.volumes.pop().unwrap_or_default().into())
    }

    /// Removes this empty volume with its directory.
    pub async fn remove_volume(&self) -> Result<Volume, Fail> {
        let request =
            pb::CreateVolumeRequest { path: self.path.clone(), base: self.base, owner: None };
        let mut reply = self.masters.access(Kind::RemoveVolume(request)).await?;
        Ok(reply.volumes.pop().unwrap_or_default().into())
    }

    /// Allows ACLs in this volume and those inside it.
    pub async fn allow_acls(&self) -> Result<super::Done, Fail> {
        let request =
            pb::CreateVolumeRequest { path: self.path.clone(), base: self.base, owner: None };
        self.masters.access(Kind::AllowAcls(request)).await.map(|_| super::Done {})
    }

    /// Exports this volume, and stores the credential at `place`. Without a place the export is
    /// open. Unless `rights` says otherwise, mounts at any address can read and write, and root is
    /// squashed.
    pub async fn create_export(
        &self,
        name: &str,
        rights: RightsChange,
        place: Option<&Place>,
    ) -> Result<NewExport, Fail> {
        let grant = Some(pb::Grant { squash: true, ..Default::default() });
        let export = pb::ExportRow { name: name.to_owned(), grant, ..Default::default() };
        let new = Credential::draw(NodeRole::Client);
        let request = pb::CreateExportRequest {
            export: Some(rights.apply(export)),
            path: self.path.clone(),
            base: self.base,
            public_key: place.map(|_| new.public_key()).unwrap_or_default(),
        };
        let mut reply = self.masters.access(Kind::CreateExport(request)).await?;
        let roster = reply.roster.unwrap_or_default();
        let masters = roster.addresses();
        if let Some(place) = place {
            let failed = |error| {
                Fail::new(format!(
                    "{place}: {error}; run `mooseng export remove {name}`, and create it again"
                ))
            };
            place.store(&new.signed(reply.certificate, roster)).map_err(failed)?;
        }
        // The masters before 0.4.0 do not name the volume.
        let volumes = if reply.volumes.is_empty() {
            self.masters.list_access().await?.volumes
        } else {
            reply.volumes
        };
        let export = Export::new(&reply.exports.pop().unwrap_or_default(), &volumes);
        Ok(NewExport { export, credential: place.map(Place::to_string), masters })
    }
}

/// The possible copies of the export `name`. `all` are the exports before the call, `reached` the
/// copies that the masters have changed or removed too.
fn copies_of(name: &str, all: &[pb::ExportRow], reached: &[pb::ExportRow]) -> Vec<ExportCopy> {
    let volume = |export: &pb::ExportRow| export.grant.unwrap_or_default().volume;
    let Some(original) = all.iter().find(|export| export.name == name && !export.is_copy()) else {
        return Vec::new();
    };
    let copies = all.iter().filter(|copy| copy.is_copy() && volume(copy) == volume(original));
    let fate = |copy: &pb::ExportRow| ExportCopy {
        name: copy.name.clone(),
        is_reached: reached.iter().any(|export| export.name == copy.name),
    };
    copies.map(fate).collect()
}

fn path_of(volume: u64, volumes: &[pb::VolumeRow]) -> String {
    match volumes.binary_search_by_key(&volume, |row| row.volume).ok().map(|at| &volumes[at]) {
        Some(row) => String::from_utf8_lossy(&row.path).into_owned(),
        None if volume == 0 => "/".to_owned(),
        None => "a removed volume".to_owned(),
    }
}
