//! The controller's calls about volumes.

use super::cluster::{Claims, Cluster, SNAPSHOTS, exports_of, file_name, size, stage, viewed};
use super::pb::{self, *};
use super::{Result, capabilities, given, if_found};
use crate::api::volumes::{Details, WAIT_MS};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD as TOKEN, Engine};
use mooseng_core::pb::{self as masters, History, VolumeStage, volume_request::Kind};
use tonic::{Code, Status};

pub struct Controller(pub Cluster);

service! { pb::controller_server::Controller, Controller:
    controller_get_capabilities(Empty) -> Capabilities;
    create_volume(NewVolume) -> OneVolume;
    delete_volume(Id) -> Empty;
    validate_volume_capabilities(Validation) -> Verdict;
    list_volumes(Listing) -> Volumes;
    controller_expand_volume(Expansion) -> Expanded;
    create_snapshot(NewSnapshot) -> OneSnapshot;
    delete_snapshot(Id) -> Empty;
    list_snapshots(Listing) -> Snapshots;
}

impl Size {
    /// The quota for this size, bytes; 0 for none.
    fn quota(self) -> Result<u64> {
        let bytes = if self.least == 0 { self.most } else { self.least };
        let wrong = || Status::invalid_argument("the size is negative, or above its own limit");
        bytes.try_into().ok().filter(|_| self.has(bytes)).ok_or_else(wrong)
    }

    fn has(self, bytes: i64) -> bool {
        bytes >= self.least && (self.most == 0 || bytes <= self.most)
    }
}

fn vet_uses(uses: &[Use]) -> Result<()> {
    uses.first().ok_or_else(|| Status::invalid_argument("the request names no access mode"))?;
    uses.iter().try_for_each(|one| one.mount().map(drop))
}

/// Takes a parameter of a StorageClass.
fn configure(new: &mut masters::NewVolume, name: &str, value: &str) -> Result<()> {
    let wrong = |remedy| {
        Status::invalid_argument(format!(
            "the StorageClass has the parameter {name}: {value:?}; {remedy}"
        ))
    };
    match name {
        "class" => value.clone_into(&mut new.class),
        "owner" => new.owner = Some(crate::units::owner(value)?),
        "mode" => {
            let mode = u32::from_str_radix(value.trim_start_matches("0o"), 8)
                .ok()
                .filter(|it| *it <= 0o7777);
            new.mode = Some(mode.ok_or_else(|| wrong("give an octal mode such as \"0770\""))?);
        }
        "history" => new.set_history(match &value.to_ascii_lowercase()[..] {
            // YAML reads a bare `off` as false.
            "off" | "false" => History::Off,
            "removals" => History::Removals,
            "all" => History::All,
            _ => return Err(wrong("give off, removals or all")),
        }),
        _ if name.starts_with("csi.storage.k8s.io/") => {}
        _ => return Err(wrong("there are class, history, mode and owner")),
    }
    Ok(())
}

/// The volume that the masters must make for a claim.
async fn wanted(claims: &Claims<'_>, request: &NewVolume) -> Result<masters::NewVolume> {
    let mut new = match &request.source {
        Some(Source { snapshot: Some(Id { id }), .. }) => {
            let parts = id.rsplit_once(SNAPSHOTS).filter(|(_, name)| !name.is_empty());
            let (volume, name) =
                parts.ok_or_else(|| Status::not_found(format!("there is no snapshot {id:?}")))?;
            masters::NewVolume {
                is_view: request.uses.iter().all(Use::only_reads),
                ..claims.at(volume)?.as_source(name)
            }
        }
        Some(Source { volume, .. }) => {
            let id = volume.clone().unwrap_or_default().id;
            let (id, snapshot) =
                claims.find(&id).await?.as_ref().and_then(viewed).unwrap_or((id, String::new()));
            claims.at(&id)?.as_source(&snapshot)
        }
        None => masters::NewVolume::default(),
    };
    (new.mode, new.limit) =
        (Some(0o777), Some(masters::Amount::new(request.size.unwrap_or_default().quota()?, 0)));
    request
        .parameters
        .iter()
        .try_for_each(|(name, value)| configure(&mut new, name, value.trim()))
        .map(|()| new)
}

impl Controller {
    /// Making volumes, listing them, making snapshots, listing them, cloning, and expanding.
    async fn controller_get_capabilities(&self, _: Empty) -> Result<Capabilities> {
        Ok(capabilities(&[1, 3, 5, 6, 7, 9]))
    }

    async fn create_volume(&self, request: NewVolume) -> Result<OneVolume> {
        let id = file_name(given(&request.name, "name")?);
        vet_uses(&request.uses)?;
        let claims = self.0.claims().await?;
        let target = claims.at(&id)?;
        let made = target
            .existing_volume(Some(Kind::Create(wanted(&claims, &request).await?)), WAIT_MS)
            .await?;
        let (bytes, stage, Details { problem, used_inodes, .. }) =
            (size(&made), stage(&made), made.into());
        if let Some(why) = problem {
            // After a final error Kubernetes does not ask for the removal.
            target.volume(Some(Kind::Remove(masters::EmptyRow {})), 0).await?;
            return Err(Status::failed_precondition(format!(
                "the clone has stopped, because {why}"
            )));
        } else if matches!(stage, VolumeStage::Filling | VolumeStage::Removing) {
            return Err(Status::aborted(format!(
                "the clone is under way, and has {used_inodes} files so far"
            )));
        } else if !request.size.unwrap_or_default().has(bytes) {
            return Err(Status::already_exists(format!(
                "volume {id} exists with a size of {bytes} bytes"
            )));
        }
        Ok(OneVolume { volume: Some(Volume { bytes, id, source: request.source }) })
    }

    async fn delete_volume(&self, Id { id }: Id) -> Result<Empty> {
        if given(&id, "volume")?.contains('/') {
            return Err(Status::failed_precondition(
                "the driver removes only volumes that it has made: use `mooseng volume remove`",
            ));
        }
        let claims = self.0.claims().await?;
        let Some(mut found) = claims.find(&id).await? else { return Ok(Empty {}) };
        if let Some((source, _)) = viewed(&found) {
            found = claims.find(&source).await?.unwrap_or_default();
        }
        // Nodes that have died have left these.
        for name in found.exports.iter().filter(|name| name.starts_with(&exports_of(&id))) {
            self.0.remove_export(name).await?;
        }
        if_found(
            claims.at(&id)?.volume(Some(Kind::Remove(masters::EmptyRow {})), WAIT_MS / 10).await,
        )
        .map(|_| Empty {})
    }

    async fn validate_volume_capabilities(
        &self,
        Validation { volume, uses }: Validation,
    ) -> Result<Verdict> {
        let verdict = vet_uses(&uses);
        uses.is_empty().then(|| verdict.clone()).transpose()?;
        let found = self.0.claims().await?.get(&volume).await?;
        let refused = |message: &str| Verdict { confirmed: None, message: message.to_owned() };
        Ok(match verdict {
            Err(status) => refused(status.message()),
            Ok(()) if viewed(&found).is_some() && !uses.iter().all(Use::only_reads) => {
                refused("a snapshot is read-only")
            }
            Ok(()) => Verdict { confirmed: Some(Confirmed { uses }), message: String::new() },
        })
    }

    async fn list_volumes(&self, Listing { limit, from, .. }: Listing) -> Result<Volumes> {
        let (claims, limit) = (self.0.claims().await?, limit.unsigned_abs());
        let unknown = || Status::aborted("no page begins at this token: list from the start");
        let (mut from, mut all) = (TOKEN.decode(from).map_err(|_| unknown())?.into(), Vec::new());
        loop {
            let page =
                masters::Page { from, limit: limit.saturating_sub(all.len() as u32), within: 0 };
            let page = claims.masters.volume_page(page, "").await;
            let page = page.map_err(|fail| {
                if fail.refusal == Some(Code::InvalidArgument) { unknown() } else { fail.into() }
            })?;
            let present = page.volumes.iter().filter(|it| stage(it) != VolumeStage::Removing);
            all.extend(present.map(|it| OneVolume {
                volume: Some(Volume { bytes: size(it), id: claims.id_of(it), source: None }),
            }));
            from = page.next;
            if from.is_empty() || (1..=all.len()).contains(&(limit as usize)) {
                return Ok(Volumes { all, next: TOKEN.encode(from) });
            }
        }
    }

    async fn controller_expand_volume(&self, request: Expansion) -> Result<Expanded> {
        let bytes = request
            .size
            .ok_or_else(|| Status::invalid_argument("the request names no size"))?
            .quota()?;
        let claims = self.0.claims().await?;
        let bytes = bytes.max(size(&claims.get(&request.volume).await?).cast_unsigned());
        claims.at(&request.volume)?.quota(Some(bytes), None).await?;
        Ok(Expanded { bytes: bytes.cast_signed() })
    }
}
