//! The controller's calls about volumes.

use super::cluster::{Claims, Cluster, SNAPSHOTS, file_name, size, stage, viewed};
use super::parameters::Parameters;
use super::pb::controller_service_capability::{Rpc, rpc};
use super::pb::validate_volume_capabilities_response::Confirmed;
use super::pb::volume_content_source::Type as Source;
use super::pb::{self, *};
use super::{GROUP_OF_FILES, ONE_NODE, Result, WRITABLE, given, if_found};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD as TOKEN, Engine};
use mooseng_admin::Target;
use mooseng_admin::volumes::{Details, WAIT_MS};
use mooseng_core::pb::{self as masters, VolumeInfo, VolumeStage, volume_request::Kind};
use mooseng_staging::left_by_nodes;
use tonic::{Code, Status};

pub struct Controller(pub Cluster);

service! { pb::controller_server::Controller, Controller:
    controller_get_capabilities(ControllerGetCapabilitiesRequest) -> ControllerGetCapabilitiesResponse;
    create_volume(CreateVolumeRequest) -> CreateVolumeResponse;
    delete_volume(DeleteVolumeRequest) -> DeleteVolumeResponse;
    validate_volume_capabilities(ValidateVolumeCapabilitiesRequest) -> ValidateVolumeCapabilitiesResponse;
    list_volumes(ListVolumesRequest) -> ListVolumesResponse;
    controller_expand_volume(ControllerExpandVolumeRequest) -> ControllerExpandVolumeResponse;
    create_snapshot(CreateSnapshotRequest) -> CreateSnapshotResponse;
    delete_snapshot(DeleteSnapshotRequest) -> DeleteSnapshotResponse;
    list_snapshots(ListSnapshotsRequest) -> ListSnapshotsResponse;
}

impl CapacityRange {
    /// The quota for this size, bytes; 0 for none.
    fn quota(self) -> Result<u64> {
        let bytes = if self.required_bytes == 0 { self.limit_bytes } else { self.required_bytes };
        let wrong = || {
            Status::invalid_argument(
                "the requested size is negative or exceeds the requested limit",
            )
        };
        bytes.try_into().ok().filter(|_| self.has(bytes)).ok_or_else(wrong)
    }

    fn has(self, bytes: i64) -> bool {
        bytes >= self.required_bytes && (self.limit_bytes == 0 || bytes <= self.limit_bytes)
    }
}

fn vet_capabilities(capabilities: &[VolumeCapability]) -> Result<()> {
    if capabilities.is_empty() {
        return Err(Status::invalid_argument("the request does not specify an access mode"));
    }
    capabilities.iter().try_for_each(|one| one.mount().map(drop))
}

/// What the nodes must know of a new volume with these access modes.
fn context(capabilities: &[VolumeCapability]) -> impl Iterator<Item = (String, String)> {
    let readers = capabilities.iter().filter(|it| it.only_reads()).count();
    let facts = [
        (ONE_NODE, capabilities.iter().all(VolumeCapability::is_for_one_node)),
        (WRITABLE, (1..capabilities.len()).contains(&readers)),
        (GROUP_OF_FILES, true),
    ];
    facts.into_iter().filter(|it| it.1).map(|(key, _)| (key.to_owned(), "true".to_owned()))
}

/// The volume that the masters must make for a claim.
async fn wanted(
    claims: &Claims<'_>,
    request: &CreateVolumeRequest,
    parameters: &Parameters,
) -> Result<masters::NewVolume> {
    let new = match request.volume_content_source.as_ref().map(|it| &it.r#type) {
        Some(Some(Source::Snapshot(source))) => {
            let id = &source.snapshot_id;
            let parts = id.rsplit_once(SNAPSHOTS).filter(|(_, name)| !name.is_empty());
            let (volume, name) =
                parts.ok_or_else(|| Status::not_found(format!("there is no snapshot {id:?}")))?;
            masters::NewVolume {
                is_view: request.volume_capabilities.iter().all(VolumeCapability::only_reads),
                ..claims.at(volume)?.as_source(name)
            }
        }
        Some(Some(Source::Volume(source))) => {
            let id = source.volume_id.clone();
            let (id, snapshot) =
                claims.find(&id).await?.as_ref().and_then(viewed).unwrap_or((id, String::new()));
            claims.at(&id)?.as_source(&snapshot)
        }
        Some(None) => {
            return Err(Status::invalid_argument("the request does not specify a volume"));
        }
        None => masters::NewVolume::default(),
    };
    let bytes = request.capacity_range.unwrap_or_default().quota()?;
    // A clone gets its limit when it has all files, because the source may have more.
    let inodes = if new.source.is_some() { 0 } else { parameters.inodes(bytes) };
    let masters::NewVolume { source, source_base, is_view, .. } = new;
    let limit = Some(masters::Amount::new(bytes, inodes));
    Ok(masters::NewVolume { source, source_base, is_view, limit, ..parameters.volume.clone() })
}

/// Makes the volume, unless it exists.
async fn make(claims: &Claims<'_>, id: &str, new: masters::NewVolume) -> Result<VolumeInfo> {
    let class = new.class.clone();
    let made = claims.at(id)?.existing_volume(Some(Kind::Create(new)), WAIT_MS).await;
    match made.map_err(Status::from) {
        // NOT_FOUND is only for a missing source.
        Err(status)
            if status.code() == Code::NotFound
                && !class.is_empty()
                && !claims.masters.list_classes().await?.iter().any(|it| it.name == class) =>
        {
            Err(Status::invalid_argument(status.message()))
        }
        other => other,
    }
}

/// Sets the limits that the volume could not get at its beginning.
async fn limit(target: &Target, made: &VolumeInfo, parameters: &Parameters) -> Result<()> {
    let masters::Amount { bytes, inodes } = made.limit.unwrap_or_default();
    let used = made.used.unwrap_or_default().inodes;
    let wanted = Some(parameters.inodes(bytes)).filter(|wanted| *wanted > 0 && inodes == 0);
    let inodes = wanted.map(|wanted| wanted.max(used + used.div_ceil(4)));
    let rates = Some(parameters.rates).filter(|it| *it != masters::RatesChange::default());
    if stage(made) == VolumeStage::Ready && (inodes.is_some() || rates.is_some()) {
        target.quota(None, inodes, rates).await?;
    }
    Ok(())
}

impl Controller {
    async fn controller_get_capabilities(
        &self,
        _: ControllerGetCapabilitiesRequest,
    ) -> Result<ControllerGetCapabilitiesResponse> {
        let calls = [
            rpc::Type::CreateDeleteVolume,
            rpc::Type::ListVolumes,
            rpc::Type::CreateDeleteSnapshot,
            rpc::Type::ListSnapshots,
            rpc::Type::CloneVolume,
            rpc::Type::ExpandVolume,
        ];
        let capability = |call: rpc::Type| ControllerServiceCapability {
            r#type: Some(controller_service_capability::Type::Rpc(Rpc { r#type: call.into() })),
        };
        Ok(ControllerGetCapabilitiesResponse { capabilities: calls.map(capability).into() })
    }

    async fn create_volume(&self, request: CreateVolumeRequest) -> Result<CreateVolumeResponse> {
        let id = file_name(given(&request.name, "name")?);
        vet_capabilities(&request.volume_capabilities)?;
        let parameters = Parameters::parse(&request.parameters)?;
        let claims = self.0.claims().await?;
        let target = claims.at(&id)?;
        let made = make(&claims, &id, wanted(&claims, &request, &parameters).await?).await?;
        let bytes = size(&made);
        let stage = stage(&made);
        let Details { problem, used_inodes, .. } = made.clone().into();
        if let Some(why) = problem {
            // After a final error Kubernetes does not ask for the removal.
            target.volume(Some(Kind::Remove(masters::EmptyRow {})), 0).await?;
            return Err(Status::failed_precondition(format!("the clone failed: {why}")));
        } else if matches!(stage, VolumeStage::Filling | VolumeStage::Removing) {
            return Err(Status::aborted(format!(
                "the clone is in progress ({used_inodes} files so far)"
            )));
        } else if !request.capacity_range.unwrap_or_default().has(bytes) {
            return Err(Status::already_exists(format!(
                "volume {id} already exists with a size of {bytes} bytes"
            )));
        }
        limit(&target, &made, &parameters).await?;
        let content_source = request.volume_content_source;
        let volume_context = context(&request.volume_capabilities).collect();
        let volume =
            Volume { capacity_bytes: bytes, volume_id: id, volume_context, content_source };
        Ok(CreateVolumeResponse { volume: Some(volume) })
    }

    async fn delete_volume(&self, request: DeleteVolumeRequest) -> Result<DeleteVolumeResponse> {
        let id = request.volume_id;
        if given(&id, "volume")?.contains('/') {
            return Err(Status::failed_precondition(
                "the driver deletes only volumes that it created: use `mooseng volume remove`",
            ));
        }
        let claims = self.0.claims().await?;
        let Some(mut found) = claims.find(&id).await? else { return Ok(DeleteVolumeResponse {}) };
        let claim = found.row.clone().unwrap_or_default().claim;
        if let Some((source, _)) = viewed(&found) {
            found = claims.find(&source).await?.unwrap_or_default();
        }
        let in_use = || {
            Status::failed_precondition(format!(
                "volume {id} is still mounted on a node: stop its pods; `mooseng mounts` shows the \
                 node"
            ))
        };
        for name in left_by_nodes(&id, &found, "").ok_or_else(in_use)? {
            self.0.remove_export(name).await?;
        }
        let removal = Some(Kind::Remove(masters::EmptyRow {}));
        if_found(claims.at(&id)?.volume(removal, WAIT_MS / 10).await)?;
        // Kubernetes forgets the volume of a deleted claim, and `mooseng volume restore` needs it.
        tracing::info!(claim, volume = id, "deleted the volume of a claim");
        Ok(DeleteVolumeResponse {})
    }

    async fn validate_volume_capabilities(
        &self,
        request: ValidateVolumeCapabilitiesRequest,
    ) -> Result<ValidateVolumeCapabilitiesResponse> {
        let ValidateVolumeCapabilitiesRequest { volume_id, volume_capabilities } = request;
        let verdict = vet_capabilities(&volume_capabilities);
        volume_capabilities.is_empty().then(|| verdict.clone()).transpose()?;
        let found = self.0.claims().await?.get(&volume_id).await?;
        let only_reads = volume_capabilities.iter().all(VolumeCapability::only_reads);
        let refused = |message: &str| ValidateVolumeCapabilitiesResponse {
            confirmed: None,
            message: message.to_owned(),
        };
        Ok(match verdict {
            Err(status) => refused(status.message()),
            Ok(()) if viewed(&found).is_some() && !only_reads => refused("a snapshot is read-only"),
            Ok(()) => ValidateVolumeCapabilitiesResponse {
                confirmed: Some(Confirmed { volume_capabilities }),
                message: String::new(),
            },
        })
    }

    async fn list_volumes(&self, request: ListVolumesRequest) -> Result<ListVolumesResponse> {
        let claims = self.0.claims().await?;
        let limit = request.max_entries.unsigned_abs();
        let unknown = || Status::aborted("invalid starting token: list again from the beginning");
        let mut from = TOKEN.decode(request.starting_token).map_err(|_| unknown())?.into();
        let mut entries = Vec::new();
        loop {
            let page = masters::Page {
                from,
                limit: limit.saturating_sub(entries.len() as u32),
                within: 0,
            };
            let page = claims.masters.volume_page(page, "").await;
            let page = page.map_err(|fail| {
                if fail.refusal == Some(Code::InvalidArgument) { unknown() } else { fail.into() }
            })?;
            let present = page.volumes.iter().filter(|it| stage(it) != VolumeStage::Removing);
            entries.extend(present.map(|it| list_volumes_response::Entry {
                volume: Some(Volume {
                    capacity_bytes: size(it),
                    volume_id: claims.id_of(it),
                    ..Volume::default()
                }),
            }));
            from = page.next;
            if from.is_empty() || (1..=entries.len()).contains(&(limit as usize)) {
                return Ok(ListVolumesResponse { entries, next_token: TOKEN.encode(from) });
            }
        }
    }

    async fn controller_expand_volume(
        &self,
        request: ControllerExpandVolumeRequest,
    ) -> Result<ControllerExpandVolumeResponse> {
        let bytes = request
            .capacity_range
            .ok_or_else(|| Status::invalid_argument("the request does not specify a size"))?
            .quota()?;
        let claims = self.0.claims().await?;
        let old = claims.get(&request.volume_id).await?.limit.unwrap_or_default();
        let bytes = bytes.max(old.bytes);
        let inodes = (u128::from(old.inodes) * u128::from(bytes)).checked_div(old.bytes.into());
        let inodes = inodes.map(|it| it.min(i64::MAX as u128) as u64);
        claims.at(&request.volume_id)?.quota(Some(bytes), inodes, None).await?;
        Ok(ControllerExpandVolumeResponse { capacity_bytes: bytes.cast_signed() })
    }
}
