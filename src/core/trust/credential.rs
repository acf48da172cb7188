//! The credential of a process, and its file. The file is PEM, so that other gRPC clients can take
//! certificate, root and key from it. A last block holds all other fields as a record with a CRC.

use super::{fingerprint, keys};
use crate::codec::{self, kind};
use crate::ids::Uuid;
use crate::pb::{self, Credential, NodeRole};
use crate::seam::{Disk, OpenMode, rng};
use bytes::Bytes;
use pem::{EncodeConfig, LineEnding, Pem};
use prost::Message;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};

/// Name of the file in a data directory.
pub const FILE: &str = "credential";
/// Longest file, bytes.
const BYTES_MAX: u64 = 256 << 10;
const TAGS: [&str; 4] = ["CERTIFICATE", "CERTIFICATE", "PRIVATE KEY", "MOOSENG CLUSTER"];

impl Credential {
    /// Of several copies, the one with the highest rank counts. A chunkserver that runs without the
    /// disk with its latest key raises the serial of a former key.
    pub fn rank(&self) -> (u64, u64) {
        (self.former_keys, self.serial)
    }

    /// A new key with a certificate that no cluster has signed.
    pub fn draw(role: NodeRole) -> Credential {
        let mut new =
            Credential { role: role.into(), secret: keys::new_secret(), ..Default::default() };
        new.certificate =
            keys::sign(&new.secret, &new.public_key(), role).expect("the key was just drawn");
        new
    }

    /// This key with a certificate that the root of `roster` has signed.
    pub fn signed(self, certificate: Bytes, roster: pb::Roster) -> Credential {
        Credential { certificate, issuer: roster.root.clone(), roster: Some(roster), ..self }
    }

    /// The public key; empty if there is no secret.
    pub fn public_key(&self) -> Bytes {
        keys::public_key(&self.secret).unwrap_or_default()
    }

    /// Fingerprint of the public key.
    pub fn key(&self) -> Bytes {
        fingerprint(&self.public_key())
    }

    /// The roster; an empty one before a cluster has admitted the key.
    pub fn roster(&self) -> &pb::Roster {
        static EMPTY: LazyLock<pb::Roster> = LazyLock::new(pb::Roster::default);
        self.roster.as_ref().unwrap_or(&EMPTY)
    }

    /// The cluster that has admitted the key.
    pub fn cluster(&self) -> Option<Uuid> {
        Uuid::from_bytes(&self.roster().cluster)
    }

    /// The content of the file.
    pub fn to_text(&self) -> String {
        let mut rest = self.clone();
        let [certificate, issuer, secret] =
            [&mut rest.certificate, &mut rest.issuer, &mut rest.secret].map(std::mem::take);
        let mut record = Vec::new();
        codec::encode_record(kind::CREDENTIAL, &rest.encode_to_vec(), &mut record);
        let blocks = TAGS.into_iter().zip([certificate, issuer, secret, record.into()]);
        let blocks: Vec<Pem> = blocks.map(|(tag, bytes)| Pem::new(tag, bytes)).collect();
        format!(
            "MooseNG credential: {} of cluster {}. Keep it secret.\n{}",
            if self.reads_only { "reader" } else { self.role().word() },
            super::hex(&self.roster().cluster),
            pem::encode_many_config(&blocks, EncodeConfig::new().set_line_ending(LineEnding::LF)),
        )
    }

    /// Reads the content of a file. The error says what is wrong with it.
    pub fn from_text(text: &[u8]) -> Result<Credential, &'static str> {
        const DAMAGED: &str = "the credential is damaged";
        let blocks = pem::parse_many(text).map_err(|_| DAMAGED)?;
        if !blocks.iter().map(Pem::tag).eq(TAGS) {
            return Err("the file is truncated or is not a credential");
        }
        let [certificate, issuer, secret, record] =
            std::array::from_fn(|at| Bytes::copy_from_slice(blocks[at].contents()));
        let (body, _) = codec::decode_record(kind::CREDENTIAL, &record).map_err(|_| DAMAGED)?;
        let rest = Credential::decode(body).map_err(|_| DAMAGED)?;
        let proof = keys::read(&certificate, &issuer)
            .filter(|proof| proof.root.is_some())
            .ok_or(DAMAGED)?;
        let whole = Credential { certificate, issuer, secret, ..rest };
        if whole.key() != proof.key {
            return Err("the private key does not match the certificate");
        }
        Ok(whole)
    }
}

/// Where a credential is stored.
#[derive(Clone)]
pub struct Place {
    /// The directory.
    pub disk: Arc<dyn Disk>,
    /// The file's name in it.
    pub name: String,
}

impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.disk.describe(), self.name)
    }
}

/// Who owns a credential file after root has replaced it.
#[derive(Clone, Copy)]
pub enum Ownership {
    /// Root. A new secret must not go to a user who merely had a file of that name.
    Take,
    /// The previous owner, who must still be able to read an update of their own credential.
    Keep,
}

static MAY_BE_READABLE: AtomicBool = AtomicBool::new(false);

/// Lets this process use credentials that other users can read, as the secrets of containers often
/// are.
pub fn allow_readable() {
    MAY_BE_READABLE.store(true, Relaxed);
}

impl Place {
    /// The place of a file of this machine, which need not exist. Symbolic links are followed.
    #[cfg(not(feature = "sim"))]
    pub fn at(path: &std::path::Path, ownership: Ownership) -> io::Result<Place> {
        let real = path.canonicalize().or_else(|_| std::path::absolute(path))?;
        let name = real.file_name().and_then(|name| name.to_str());
        let (dir, name) = real.parent().zip(name).ok_or(io::ErrorKind::InvalidFilename)?;

        let dir = crate::seam::real::RealDisk::open(dir)?;
        let disk = match ownership {
            Ownership::Take => dir,
            Ownership::Keep => dir.for_owner_of(name)?,
        };
        Ok(Place { disk, name: name.to_owned() })
    }

    /// The file of the daemon that owns this data directory.
    pub fn on(disk: &Arc<dyn Disk>) -> Place {
        Place { disk: disk.clone(), name: FILE.to_owned() }
    }

    /// Reads the file; `None` if there is none. The error is one line with the remedy.
    pub fn load(&self) -> Result<Option<Credential>, String> {
        let failed = |error| format!("{self}: {error}; check the file's owner and its disk");
        let file = match self.disk.open(&self.name, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other.map_err(failed)?,
        };
        let mut text = vec![0; file.len().map_err(failed)?.min(BYTES_MAX) as usize];
        file.read_exact_at(0, &mut text).map_err(failed)?;
        let credential = Credential::from_text(&text).map_err(|what| {
            format!("{self}: {what}; copy the file again, or remove it and have a new one issued")
        })?;
        if !MAY_BE_READABLE.load(Relaxed) && !self.disk.is_private(&self.name).map_err(failed)? {
            return Err(format!(
                "{self}: other users can read this credential; run `chmod 600 {self}`, or if that is intended \
                 set `readable_credentials = true` in [cluster] (MOOSENG_CLUSTER__READABLE_CREDENTIALS=true)"
            ));
        }
        Ok(Some(credential))
    }

    /// Replaces the file, durably and atomically.
    pub fn store(&self, credential: &Credential) -> io::Result<()> {
        // Several mounts may rewrite one file at the same time.
        let temporary = format!("{}.{:x}", self.name, rng::random_u64());
        let file = self.disk.open(&temporary, OpenMode::CreateNew)?;
        let written =
            file.write_at(0, credential.to_text().as_bytes()).and_then(|()| file.sync_data());
        let named = written.and_then(|()| self.disk.rename(&temporary, &self.name));
        named.inspect_err(|_| _ = self.disk.remove(&temporary))?;
        self.disk.sync_dir("")
    }
}
