//! The invitations that the first machine prints. They are kept in a file, so that a repeated
//! `setup --new` prints the same ones and makes no further secrets.

use super::{dirs, own_cluster, systemd};
use mooseng_admin::exports::RightsChange;
use mooseng_admin::identity::Invitation;
use mooseng_core::pb::{InviteRequest, JoinToken, NodeRole};
use mooseng_process::credentials;
use mooseng_process::fail::Fail;
use std::path::Path;

pub const FILE: &str = "/etc/mooseng/invitations.json";
/// The export of the whole filesystem.
pub const EXPORT: &str = "all";
const VALID_MS: u64 = 24 * 3_600_000;

/// The request for an invitation of a day.
pub(crate) fn usual_invitation(role: NodeRole) -> InviteRequest {
    let export = if role == NodeRole::Client { EXPORT } else { "" }.to_owned();
    InviteRequest { role: role.into(), export, valid_ms: VALID_MS, rotate: false }
}

/// Creates the export, and invites two masters, chunkservers and mounts.
pub async fn invite() -> Result<(), Fail> {
    let root = own_cluster().at_root(Path::new("/"))?;
    if !root.masters.list_exports().await?.iter().any(|export| export.name == EXPORT) {
        // Each mount gets a key of its own, which can be revoked alone. So the first key is dropped.
        let dropped = tempfile::tempdir_in(systemd::RUN_DIR).map_err(Fail::new)?;
        let place = credentials::place(&dropped.path().join(EXPORT))?;
        let rights = RightsChange { root: Some(true), ..Default::default() };
        root.create_export(EXPORT, rights, Some(&place)).await?;
    }
    let mut all = Vec::new();
    for role in [NodeRole::Master, NodeRole::Master, NodeRole::Chunkserver, NodeRole::Client] {
        all.push(root.masters.invite(usual_invitation(role)).await?);
    }
    dirs::replace(FILE.as_ref(), &serde_json::to_string_pretty(&all).map_err(Fail::new)?, 0o600)
}

/// The invitations that [`invite`] has made.
pub fn invitations() -> Result<Vec<Invitation>, Fail> {
    let failed = |why: &dyn std::fmt::Display| Fail::new(format!("{FILE}: {why}; remove the file"));
    let json = std::fs::read(FILE).map_err(|error| failed(&error))?;
    serde_json::from_slice(&json).map_err(|error| failed(&error))
}

/// A short-lived token for a further role of the first machine itself.
pub async fn own_token(role: NodeRole) -> Result<JoinToken, Fail> {
    let valid_ms = systemd::PATIENCE.as_millis() as u64;
    let made = own_cluster()
        .connect()?
        .invite(InviteRequest { valid_ms, ..usual_invitation(role) })
        .await?;
    JoinToken::from_word(&made.token)
        .ok_or_else(|| Fail::new("the master returned a malformed join token"))
}
