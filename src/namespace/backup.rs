//! A backup: all rows of the tables at one moment, in one file. It has no bytes of chunks, but it
//! has the cluster's keys. With a user's key the file is encrypted.

use mooseng_core::codec::{self, CodecError, HEADER_BYTES, kind};
use mooseng_core::ids::Uuid;
use mooseng_core::pb::{self, BackupHead, BackupPiece};
use mooseng_core::seam::{self, Disk, DiskFile, OpenMode};
use mooseng_core::trust::sealing::{Cipher, Key, Unsealed};
use mooseng_tables::{Db, TableError, row_hash, rows_of};
use prost::Message;
use std::io;
use std::sync::Arc;
use time::UtcDateTime;

/// Bytes of rows in a piece. Only its last row may exceed this.
pub const PIECE_BYTES: usize = 1 << 20;
/// Longest record, bytes.
const RECORD_BYTES_MAX: usize = 4 * PIECE_BYTES;
/// [`Backup::open`] reads no further than this many bytes.
pub const HEAD_BYTES_MAX: u64 = RECORD_BYTES_MAX as u64 + 4096;

/// How the names of backups in a directory end, and those of unfinished ones.
const SUFFIX: &str = ".backup";
const PART: &str = ".part";
/// Stands for the file's name in its cipher, because users rename backups.
const SEALED_AS: &str = "backup";

/// Why a backup cannot be written or used. The text follows the file's name, and has the remedy.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The disk has failed or is full.
    #[error("{0}; check the path, its permissions and the free space")]
    Disk(#[from] io::Error),
    /// The file is something else.
    #[error("not a MooseNG metadata backup: specify a file written by `mooseng backup`")]
    Foreign,
    /// Another file has the name that the backup should get.
    #[error(
        "refusing to overwrite a file that is not a backup of this cluster: choose another name"
    )]
    Taken,
    /// The file is encrypted, and no key was given.
    #[error("the backup is encrypted: specify the encryption key file with --key")]
    Encrypted,
    /// The key does not open the file.
    #[error("the backup {0}: use a different encryption key or another backup")]
    Unsealed(#[from] Unsealed),
    /// The file ends before its last piece.
    #[error("the backup is truncated: copy it again, or use another one")]
    Short,
    /// Bytes of the file have changed.
    #[error("the backup is damaged ({0}): copy it again, or use another one")]
    Damaged(String),
    /// The rows follow these rules, which this program does not know.
    #[error("the backup was written by a newer version (feature level {0}): use that version")]
    Newer(u32),
    /// A build between two releases has written the rows.
    #[error("the backup {0}")]
    Unreleased(#[from] mooseng_core::posix::UnreleasedRules),
    /// The rows cannot be written as tables.
    #[error("cannot store the backup's metadata: {0}")]
    Tables(#[from] TableError),
}

fn damaged(why: impl ToString) -> BackupError {
    BackupError::Damaged(why.to_string())
}

/// The state hash of a piece's rows.
fn hash_of(piece: &BackupPiece) -> Result<u64, BackupError> {
    rows_of(&piece.rows).try_fold(0, |sum: u64, row| {
        let (key, row) = row.map_err(damaged)?;
        Ok(sum.wrapping_add(row_hash(key, row)))
    })
}

/// When the backup was made.
pub fn time(head: &BackupHead) -> UtcDateTime {
    UtcDateTime::from_unix_timestamp_nanos(head.time_ns.into()).unwrap_or(UtcDateTime::UNIX_EPOCH)
}

/// The cluster's id as text.
pub fn cluster_text(head: &BackupHead) -> String {
    Uuid::from_bytes(&head.cluster).map(|cluster| cluster.to_string()).unwrap_or_default()
}

/// The backup's name in a directory of backups. The names of a cluster sort by their times.
pub fn file_name(head: &BackupHead) -> String {
    let date = time(head).date();
    let (hour, minute, second) = time(head).as_hms();
    format!("{}{date}T{hour:02}{minute:02}{second:02}Z{SUFFIX}", prefix(head))
}

fn prefix(head: &BackupHead) -> String {
    format!("mooseng-{:.8}-", cluster_text(head))
}

/// Removes all but `last` of the cluster's backups up to this one, and what killed commands have
/// left of theirs. Blocks.
pub fn prune(head: &BackupHead, disk: &dyn Disk, last: usize) -> Result<(), BackupError> {
    Ok(outdated(head, disk.list("")?, last).iter().try_for_each(|name| disk.remove(name))?)
}

/// Those of the names in a directory that [`prune`] removes.
pub fn outdated(head: &BackupHead, mut older: Vec<String>, last: usize) -> Vec<String> {
    older.sort();
    let prefix = prefix(head);
    let own = file_name(head);
    // Files with later names are from a time when the clock was ahead, or another command is
    // writing them.
    older.retain(|name| name.starts_with(&prefix) && *name < own);
    let whole = older.iter().filter(|name| name.ends_with(SUFFIX)).rev().skip(last - 1);
    let parts = older.iter().filter(|name| name.ends_with(PART));
    whole.chain(parts).cloned().collect()
}

/// The beginning of the cluster's id, if [`file_name`] has given this name.
pub fn cluster_in(name: &str) -> Option<&str> {
    Some(name.strip_prefix("mooseng-")?.strip_suffix(SUFFIX)?.split_once('-')?.0)
}

/// Writes the file `name` from a backup's first piece on, and gets the other pieces by `ask`. Only
/// a backup of the same cluster is replaced. Returns the file's length, bytes. The outer error is
/// that of `ask`. Blocks while it writes.
pub async fn write<E, F: Future<Output = Result<BackupPiece, E>>>(
    (disk, name): (Arc<dyn Disk>, &str),
    key: Option<&Key>,
    mut piece: BackupPiece,
    ask: impl Fn(pb::BackupRequest) -> F,
) -> Result<Result<u64, BackupError>, E> {
    let mut writer = match Writer::create((disk, name), key, &piece) {
        Ok(writer) => writer,
        Err(error) => return Ok(Err(error)),
    };
    loop {
        let written = writer.add(&piece);
        if written.is_err() || piece.last_key.is_empty() {
            return Ok(written.and_then(|()| writer.finish(name)));
        }
        piece = ask(pb::BackupRequest { backup: piece.backup, after: piece.last_key }).await?;
    }
}

/// Writes a backup beside its place. Until [`Writer::finish`] an older file of this name stays as
/// it is.
struct Writer {
    disk: Arc<dyn Disk>,
    temporary: String,
    file: Arc<dyn DiskFile>,
    length: u64,
    /// The state hash of the rows that are still to come.
    lacks: u64,
    /// The header for the first record, and the cipher.
    sealing: Option<(Vec<u8>, Cipher)>,
}

impl Writer {
    /// Begins the file `name`, which only its owner may read.
    fn create(
        (disk, name): (Arc<dyn Disk>, &str),
        key: Option<&Key>,
        first: &BackupPiece,
    ) -> Result<Writer, BackupError> {
        let is_own =
            |old: Backup| first.head.as_ref().is_some_and(|it| it.cluster == old.head.cluster);
        if disk.exists(name)?
            && !disk
                .open(name, OpenMode::Read)
                .is_ok_and(|old| Backup::open(old, key).is_ok_and(is_own))
        {
            return Err(BackupError::Taken);
        }
        let temporary = format!("{name}.{:x}{PART}", seam::rng::random_u64());
        let file = disk.open(&temporary, OpenMode::CreateNew)?;
        Ok(Writer {
            disk,
            temporary,
            file,
            length: 0,
            lacks: 0,
            sealing: key.map(|it| it.begin(SEALED_AS)),
        })
    }

    /// Appends the next piece. Blocks.
    fn add(&mut self, piece: &BackupPiece) -> Result<(), BackupError> {
        self.lacks = piece.head.as_ref().map_or(self.lacks, |head| head.state_hash);
        self.lacks = self.lacks.wrapping_sub(hash_of(piece)?);
        let mut body = piece.encode_to_vec();
        if let Some((header, cipher)) = &mut self.sealing {
            let sealing = std::mem::take(header).into();
            let sealed = cipher.seal(self.length, body).into();
            body = BackupPiece { sealing, sealed, ..Default::default() }.encode_to_vec();
        }
        let mut record = Vec::new();
        codec::encode_record(kind::BACKUP_PIECE, &body, &mut record);
        self.file.write_at(self.length, &record)?;
        // One large sync at the end would hold up the log of a master on the same disk.
        self.file.writeback_hint(self.length, record.len() as u64);
        self.length += record.len() as u64;
        Ok(())
    }

    /// Verifies the state hash, and gives the file its name, durably. Returns its length, bytes.
    fn finish(self, name: &str) -> Result<u64, BackupError> {
        if self.lacks != 0 {
            return Err(damaged("the master's metadata does not match its state hash"));
        }
        self.file.sync_data()?;
        self.disk.rename(&self.temporary, name)?;
        self.disk.sync_dir("")?;
        Ok(self.length)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // After `finish` there is no such file.
        let _ = self.disk.remove(&self.temporary);
    }
}

/// An open backup, of which the first piece is verified.
pub struct Backup {
    file: Arc<dyn DiskFile>,
    cipher: Option<Cipher>,
    /// What the backup says about itself.
    pub head: BackupHead,
    /// Its cluster.
    pub cluster: Uuid,
}

impl Backup {
    /// Reads the head of the file. Only an encrypted file needs the key.
    pub fn open(file: Arc<dyn DiskFile>, key: Option<&Key>) -> Result<Backup, BackupError> {
        let (first, _) = piece_at(&*file, 0)?;
        let cipher = match key {
            _ if first.sealing.is_empty() => None,
            Some(key) => Some(key.open(SEALED_AS, &first.sealing)?),
            None => return Err(BackupError::Encrypted),
        };
        let head = opened(first, cipher.as_ref(), 0)?.head.ok_or(BackupError::Foreign)?;
        let cluster = Uuid::from_bytes(&head.cluster).ok_or(BackupError::Foreign)?;
        Ok(Backup { file, cipher, head, cluster })
    }

    /// Whether the file is encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.cipher.is_some()
    }

    /// Calls `see` with each piece. Afterwards fails unless they were all, and whole.
    fn each_piece(
        &self,
        mut see: impl FnMut(&BackupPiece) -> Result<(), BackupError>,
    ) -> Result<(), BackupError> {
        if self.head.rules > mooseng_core::limits::RULES {
            return Err(BackupError::Newer(self.head.rules));
        }
        mooseng_core::posix::vet_released(self.head.rules)?;
        let mut at = 0;
        let mut hash = 0_u64;
        let mut goes_on = true;
        while goes_on {
            let (piece, length) = piece_at(&*self.file, at)?;
            let piece = opened(piece, self.cipher.as_ref(), at)?;
            see(&piece)?;
            (at, hash) = (at + length, hash.wrapping_add(hash_of(&piece)?));
            goes_on = !piece.last_key.is_empty();
        }
        if hash != self.head.state_hash || at != self.file.len()? {
            return Err(damaged(
                "its metadata does not match its state hash, or is followed by extra data",
            ));
        }
        Ok(())
    }

    /// Reads all rows, and verifies their checksums and their state hash. Blocks.
    pub fn verify(&self) -> Result<(), BackupError> {
        self.each_piece(|_| Ok(()))
    }

    /// Replaces the rows of `db` by those of the backup, as the state after the entry `last`.
    /// Blocks.
    pub fn install(&self, db: &mut Db, last: pb::RaftLogId) -> Result<(), BackupError> {
        let mut install = db.begin_install()?;
        self.each_piece(|piece| Ok(install.push_piece(&piece.rows)?))?;
        let last_applied = Some(last);
        let state_hash = self.head.state_hash;
        let meta = pb::CheckpointMeta { last_applied, state_hash, ..Default::default() };
        drop(db.finish_install(install.write(meta)?.publish()?));
        Ok(())
    }
}

/// Decrypts the piece whose record begins at this offset, if the file has a cipher.
fn opened(
    piece: BackupPiece,
    cipher: Option<&Cipher>,
    at: u64,
) -> Result<BackupPiece, BackupError> {
    let Some(cipher) = cipher else { return Ok(piece) };
    BackupPiece::decode(&cipher.open(at, piece.sealed.into())?[..]).map_err(damaged)
}

/// The piece at this offset, and the length of its record.
fn piece_at(file: &dyn DiskFile, at: u64) -> Result<(BackupPiece, u64), BackupError> {
    let mut record = vec![0; HEADER_BYTES];
    loop {
        if file.read_at(at, &mut record)? < record.len() {
            return Err(BackupError::Short);
        }
        match codec::decode_record(kind::BACKUP_PIECE, &record) {
            Ok((body, length)) => {
                return Ok((BackupPiece::decode(body).map_err(damaged)?, length as u64));
            }
            Err(CodecError::Short { need, .. }) if need <= RECORD_BYTES_MAX => {
                record.resize(need, 0)
            }
            Err(CodecError::Magic | CodecError::Kind { .. }) if at == 0 => {
                return Err(BackupError::Foreign);
            }
            Err(error) => {
                return Err(damaged(format!("in the record at byte {at}: {error}")));
            }
        }
    }
}
