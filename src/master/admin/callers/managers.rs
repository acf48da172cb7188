//! The calls that the key of an export with `--manage` may make: those about the volumes inside its
//! own (invariant H6).

use crate::Shared;
use crate::admin::failure::Failure;
use crate::admin::files::{Walk, walk};
use bytes::Bytes;
use mooseng_core::pb::{
    self, access_request::Kind as Access, admin_call::Call, snapshot_cmd, volume_request,
};
use mooseng_namespace::Covers;
use mooseng_namespace::tables::{Exports, Parties};
use mooseng_tables::{Read, TableError, View};
use tonic::Code;

pub(super) struct Manager<'a> {
    shared: &'a Shared,
    view: View,
    grant: pb::Grant,
}

fn demand(is_allowed: bool) -> Result<(), Failure> {
    let text = "this credential can only manage volumes nested in its own volume, and their \
                quotas, snapshots and exports: use an administrator's credential";
    if is_allowed { Ok(()) } else { Err(Failure::new(Code::PermissionDenied, text)) }
}

impl<'a> Manager<'a> {
    /// `None` if the key is no manager's.
    pub(super) fn of(shared: &'a Shared, key: &Bytes) -> Result<Option<Manager<'a>>, TableError> {
        let view = shared.raft.view();
        let export = view.get::<Parties>(&key.to_vec())?.unwrap_or_default().export;
        let export = view.get::<Exports>(&export.into())?.filter(|it| it.manages);
        Ok(export.map(|it| Manager { shared, view, grant: it.grant.unwrap_or_default() }))
    }

    /// Refuses the call, or makes sure that it reaches nothing else. Each call that is not named
    /// here is refused.
    pub(super) fn confine(&self, call: &mut Call) -> Result<(), Failure> {
        use snapshot_cmd::Kind::{Delete, History, Schedule, Take};
        let within = |page: &mut pb::Page| page.within = self.grant.volume;
        match call {
            Call::ListClasses(_) => {}
            Call::Volume(it) => match &mut it.kind {
                Some(volume_request::Kind::List(page)) => within(page),
                Some(volume_request::Kind::Create(pb::NewVolume {
                    source: Some(source),
                    source_base,
                    ..
                })) => {
                    self.vet_path(it.base, &it.path)?;
                    self.vet_path(*source_base, &source.path)?;
                }
                _ => self.vet_path(it.base, &it.path)?,
            },
            Call::Quota(it) => self.fix_volume(&mut it.base, &mut it.path)?,
            Call::Snapshot(it) => {
                let kind = it.command.as_ref().and_then(|command| command.kind.as_ref());
                demand(matches!(
                    kind,
                    None | Some(Take(_) | Delete(_) | Schedule(_) | History(_))
                ))?;
                self.fix_volume(&mut it.base, &mut it.path)?;
            }
            Call::Access(pb::AccessRequest { kind: Some(kind) }) => match kind {
                Access::ListPage(page) => within(page),
                Access::CreateVolume(it) | Access::RemoveVolume(it) | Access::AllowAcls(it) => {
                    self.vet_path(it.base, &it.path)?
                }
                Access::CreateExport(it) => {
                    // Mounts that name no export would get an open one.
                    demand(
                        !it.public_key.is_empty()
                            && it.export.as_ref().is_some_and(|it| !it.manages),
                    )?;
                    self.vet_path(it.base, &it.path)?;
                }
                // The masters change the export only if it still is the old one, and never its
                // volume.
                Access::SetExport(it) => self.vet_export(it.old.clone().unwrap_or_default())?,
                Access::RemoveExport(it) => {
                    demand(!it.now)?;
                    let found = self
                        .view
                        .get::<Exports>(&it.name.clone().into())
                        .map_err(self.shared.stops())?;
                    self.vet_export(found.ok_or_else(|| {
                        Failure::not_found(format!("there is no export {}", it.name))
                    })?)?;
                }
                _ => demand(false)?,
            },
            _ => demand(false)?,
        }
        Ok(())
    }

    fn covers(&self, volume: u64) -> Result<bool, Failure> {
        Ok(self.grant.covers(&self.view, volume).map_err(self.shared.stops())?)
    }

    fn vet_export(&self, export: pb::ExportRow) -> Result<(), Failure> {
        let volume = export.grant.unwrap_or_default().volume;
        demand(
            !export.manages
                && !export.key.is_empty()
                && volume != self.grant.volume
                && self.covers(volume)?,
        )
    }

    /// Refuses a path unless it goes on below the manager's volume. It need not exist.
    fn vet_path(&self, base: u64, path: &[u8]) -> Result<(), Failure> {
        let mut names =
            path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b".")).peekable();
        demand(names.clone().all(|name| name != b".."))?;
        let mut step = (base, &b""[..]);
        while let Ok(Walk::End(at)) = walk(self.shared, &self.view, step.0, step.1, false) {
            if self.covers(at.volume)? {
                return demand(names.peek().is_some() || at.volume != self.grant.volume);
            }
            let Some(name) = names.next() else { break };
            step = (at.inode, name);
        }
        demand(false)
    }

    /// For a call about the volume that has a path. The manager could replace that volume by a
    /// plain directory meanwhile, and so reach its own. Hence the call gets the volume's number.
    fn fix_volume(&self, base: &mut u64, path: &mut Bytes) -> Result<(), Failure> {
        self.vet_path(*base, path)?;
        let Walk::End(at) = walk(self.shared, &self.view, *base, path, false)? else {
            return demand(false);
        };
        *base = at.volume;
        *path = Bytes::new();
        demand(at.volume != self.grant.volume)
    }
}
