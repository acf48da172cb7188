//! The directory in which a user keeps credentials of administrators and mounts, for any number of
//! clusters.

use mooseng_core::pb::{Credential, NodeRole};
use mooseng_core::seam::Disk;
use mooseng_core::trust::credential::Place;
use mooseng_core::trust::{self, Proof};
use std::sync::Arc;

/// A directory of credentials.
#[derive(Clone)]
pub struct Shelf(pub Arc<dyn Disk>);

impl Shelf {
    /// The directory of this user: `MOOSENG_CREDENTIALS`, or else `mooseng` in the directory for
    /// configuration.
    #[cfg(not(feature = "sim"))]
    pub fn path() -> Option<std::path::PathBuf> {
        let given = |name| {
            std::env::var_os(name).filter(|dir| !dir.is_empty()).map(std::path::PathBuf::from)
        };
        let configuration =
            || given("XDG_CONFIG_HOME").or_else(|| Some(std::env::home_dir()?.join(".config")));
        given("MOOSENG_CREDENTIALS").or_else(|| Some(configuration()?.join("mooseng")))
    }

    /// Opens the directory at [`Shelf::path`], and creates it if it is missing. `None` if that
    /// fails.
    #[cfg(not(feature = "sim"))]
    pub fn of_user() -> Option<Shelf> {
        Some(Shelf(mooseng_core::seam::real::RealDisk::create(Shelf::path()?).ok()?))
    }

    /// Where a credential belongs.
    pub fn place(&self, credential: &Credential) -> Place {
        let cluster = trust::short(&credential.roster().cluster);
        let key = trust::short(&credential.key());
        Place {
            disk: self.0.clone(),
            name: format!("{cluster}-{key}.{}", credential.role().word()),
        }
    }

    /// The credential of a role for the master that answers at `address` and has shown `proof`; of
    /// several the one with the newest roster.
    ///
    /// A credential that only lists the address counts too. So a process does not begin anew with
    /// an impostor at the address of its masters. Pass no address for a master on this machine,
    /// where clusters come and go.
    pub fn find(
        &self,
        role: NodeRole,
        proof: Option<&Proof>,
        address: Option<&str>,
    ) -> Option<(Place, Credential)> {
        let is_shown = |credential: &Credential| {
            let roster = credential.roster();
            proof.is_some_and(|proof| {
                roster.has_key(&proof.key) || proof.root == Some(trust::fingerprint(&roster.root))
            })
        };
        let is_listed = |credential: &Credential| {
            credential.roster().masters.iter().any(|master| Some(&*master.address) == address)
        };
        let names = self.0.list("").unwrap_or_default().into_iter();
        let loaded = names.filter(|name| name.ends_with(role.word())).filter_map(|name| {
            let place = Place { disk: self.0.clone(), name };
            let credential = place.load().inspect_err(|why| tracing::warn!("{why}")).ok()??;
            Some((place, credential))
        });
        let fitting =
            loaded.filter(|(_, credential)| is_shown(credential) || is_listed(credential));
        fitting.max_by_key(|(_, credential)| (is_shown(credential), credential.roster().version))
    }
}

/// The credential in the directory that a master on this machine has named as its own; `None` if
/// this process cannot read it. Any listener can name any directory, so the caller must send
/// requests only to a peer with the same key.
#[cfg(not(feature = "sim"))]
pub fn master_credential(directory: &[u8]) -> Option<Credential> {
    use std::os::unix::ffi::OsStrExt;
    let disk: Arc<dyn Disk> =
        mooseng_core::seam::real::RealDisk::open(std::ffi::OsStr::from_bytes(directory)).ok()?;
    Place::on(&disk).load().ok()?.filter(|found| found.role() == NodeRole::Master)
}

/// No two simulated processes share a directory.
#[cfg(feature = "sim")]
pub fn master_credential(_: &[u8]) -> Option<Credential> {
    None
}
