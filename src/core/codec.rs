//! Records with a kind, a version and a CRC: the format of superblocks, of the chunkserver's `term`
//! file, and of the heads of replicas and table files. docs/internals/disk-format.md lists them.
//!
//! ```text
//!  0        4      6         8        12       16            16 + length
//!  +--------+------+---------+--------+--------+----------------+
//!  | "MNGr" | kind | version | length | CRC32C | body           |     integers little-endian
//!  +--------+------+---------+--------+--------+----------------+
//! ```
//! The CRC covers bytes 0..12 and the body. The 16 bytes before the body mean the same in every
//! version, so that a program can tell a record of a newer version from a damaged one.

use crate::checksum::crc32c_parts;
use crate::seam::{Disk, OpenMode};
use std::io;

const MAGIC: [u8; 4] = *b"MNGr";
const VERSION: u16 = 1;
/// Version of a master's superblock record if its tables follow apply rules that version 0.1.0 of
/// the program does not know (invariant V3). That program refuses such a record, and so does not
/// apply the log by older rules.
pub const SUPERBLOCK_WITH_RULES: u16 = 2;
/// Bytes before a record's body.
pub const HEADER_BYTES: usize = 16;
/// Longest body of a record that fills a file of its own, bytes.
pub const FILE_BODY_BYTES_MAX: usize = 16 << 20;

/// Kinds of records. A number is never used again for another kind. No record has 4, 5, 7 or 8.
pub mod kind {
    /// The superblock of a master's data directory.
    pub const MASTER_SUPERBLOCK: u16 = 1;
    /// The superblock of a chunkserver's disk.
    pub const CHUNK_DISK_SUPERBLOCK: u16 = 2;
    /// Head of a replica's file.
    pub const REPLICA_HEADER: u16 = 3;
    /// Head of the table file.
    pub const TABLE_FILE: u16 = 6;
    /// The highest Raft term that a master has named to this chunkserver.
    pub const HIGHEST_TERM: u16 = 9;
    /// The part of a credential file that is neither key nor certificate.
    pub const CREDENTIAL: u16 = 10;
    /// A piece of a backup.
    pub const BACKUP_PIECE: u16 = 11;
    /// The progress of a disk's scrub, and its errors.
    pub const DISK_RECORD: u16 = 12;
    /// Up to which log entry a master has discarded its tables.
    pub const DISCARD_NOTE: u16 = 13;
    /// First number that tests may use.
    pub const TEST: u16 = 0xff00;
}

/// Why bytes are not the expected record.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// Fewer bytes than the header needs, or than its length field states.
    #[error("record is truncated: {have} of {need} bytes")]
    Short {
        /// Bytes that were given.
        have: usize,
        /// Bytes that the record needs.
        need: usize,
    },
    /// The bytes do not begin with the magic number.
    #[error("not a record: bad magic number")]
    Magic,
    /// Header or body have changed since they were written.
    #[error("record is damaged: computed CRC {computed:08x}, stored CRC {stored:08x}")]
    Checksum {
        /// CRC in the header.
        stored: u32,
        /// CRC of the bytes as they are.
        computed: u32,
    },
    /// Intact, but written by a newer program.
    #[error("record has unsupported format version {0}: run a newer version of MooseNG")]
    Version(u16),
    /// Intact, but of another kind.
    #[error("record has type {found}, expected {expected}")]
    Kind {
        /// The expected kind.
        expected: u16,
        /// The kind in the header.
        found: u16,
    },
    /// Intact, but the body cannot be decoded as the expected message.
    #[error("record does not contain the expected message: {0}")]
    Message(#[from] prost::DecodeError),
    /// The file goes on after its record.
    #[error("{0} unexpected bytes after the record")]
    Trailing(u64),
    /// The disk returned an error.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// Any of the other errors, with the file that it concerns.
    #[error("{file}: {error}")]
    File {
        /// Path of the file, with its disk.
        file: String,
        /// The error.
        error: Box<CodecError>,
    },
}

impl CodecError {
    /// Whether the disk returned bytes that are not the expected record. False if the disk returned
    /// an error.
    pub fn is_damage(&self) -> bool {
        match self {
            CodecError::Io(_) => false,
            CodecError::File { error, .. } => error.is_damage(),
            _ => true,
        }
    }
}

/// The latest version of a kind of record.
fn latest(kind: u16) -> u16 {
    if kind == kind::MASTER_SUPERBLOCK { SUPERBLOCK_WITH_RULES } else { VERSION }
}

/// Appends a record to `out`. The body is at most 4 GiB.
pub fn encode_record(kind: u16, body: &[u8], out: &mut Vec<u8>) {
    encode_record_as(kind, VERSION, body, out);
}

fn encode_record_as(kind: u16, version: u16, body: &[u8], out: &mut Vec<u8>) {
    let length = u32::try_from(body.len()).expect("a record's body is below 4 GiB");
    let start = out.len();
    out.reserve(HEADER_BYTES + body.len());
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&kind.to_le_bytes());
    out.extend_from_slice(&version.to_le_bytes());
    out.extend_from_slice(&length.to_le_bytes());
    let crc = crc32c_parts(&[&out[start..], body]);
    out.extend_from_slice(&crc.to_le_bytes());
    out.extend_from_slice(body);
}

/// Decodes the record at the start of `bytes`. Returns its body and the length of the whole record.
pub fn decode_record(kind: u16, bytes: &[u8]) -> Result<(&[u8], usize), CodecError> {
    let short = |need| CodecError::Short { have: bytes.len(), need };
    let header = bytes.get(..HEADER_BYTES).ok_or_else(|| short(HEADER_BYTES))?;
    if header[..4] != MAGIC {
        return Err(CodecError::Magic);
    }
    let need = HEADER_BYTES.saturating_add(le32(&header[8..12]) as usize);
    let body = bytes.get(HEADER_BYTES..need).ok_or_else(|| short(need))?;
    let stored = le32(&header[12..16]);
    let computed = crc32c_parts(&[&header[..12], body]);
    if stored != computed {
        return Err(CodecError::Checksum { stored, computed });
    }
    let version = u16::from_le_bytes([header[6], header[7]]);
    let found = u16::from_le_bytes([header[4], header[5]]);
    if !(VERSION..=latest(found)).contains(&version) {
        return Err(CodecError::Version(version));
    }
    if found != kind {
        return Err(CodecError::Kind { expected: kind, found });
    }
    Ok((body, need))
}

fn le32(bytes: &[u8]) -> u32 {
    u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]])
}

/// Replaces a file by one record, durably and atomically: after a crash the file has either its old
/// or its new content.
pub fn write_file(
    disk: &dyn Disk,
    path: &str,
    kind: u16,
    message: &impl prost::Message,
) -> io::Result<()> {
    write_file_as(disk, path, (kind, VERSION), message)
}

/// [`write_file`] for a record whose version is not the first one.
pub fn write_file_as(
    disk: &dyn Disk,
    path: &str,
    (kind, version): (u16, u16),
    message: &impl prost::Message,
) -> io::Result<()> {
    let mut record = Vec::new();
    encode_record_as(kind, version, &message.encode_to_vec(), &mut record);
    let temporary = format!("{path}.new");
    let file = disk.open(&temporary, OpenMode::Create)?;
    file.set_len(0)?;
    file.write_at(0, &record)?;
    file.sync_data()?;
    drop(file);
    disk.rename(&temporary, path)?;
    disk.sync_dir(parent(path))
}

/// The message in a file written by [`write_file`]; `None` if there is no such file. Errors name
/// the file.
///
/// Syncs the file's directory first: the process that wrote the file may have been killed between
/// rename and sync, and the caller relies on the message to survive a power loss.
pub fn read_file<M: prost::Message + Default>(
    disk: &dyn Disk,
    path: &str,
    kind: u16,
) -> Result<Option<M>, CodecError> {
    read_message(disk, path, kind).map_err(|error| CodecError::File {
        file: format!("{}/{path}", disk.describe()),
        error: Box::new(error),
    })
}

fn read_message<M: prost::Message + Default>(
    disk: &dyn Disk,
    path: &str,
    kind: u16,
) -> Result<Option<M>, CodecError> {
    let file = match disk.open(path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other?,
    };
    disk.sync_dir(parent(path))?;
    let len = file.len()?;
    let len_max = (HEADER_BYTES + FILE_BODY_BYTES_MAX) as u64;
    let mut bytes = vec![0; len.min(len_max) as usize];
    file.read_exact_at(0, &mut bytes)?;
    let (body, used) = decode_record(kind, &bytes)?;
    if used as u64 != len {
        return Err(CodecError::Trailing(len - used as u64));
    }
    Ok(Some(M::decode(body)?))
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(body: &[u8]) -> Vec<u8> {
        let mut out = b"before".to_vec();
        encode_record(kind::TEST, body, &mut out);
        out.drain(..6);
        out
    }

    #[test]
    fn a_record_comes_back_with_its_length() {
        for body in [&b""[..], b"x", &[7; 5000]] {
            let mut bytes = record(body);
            let used = bytes.len();
            bytes.extend_from_slice(b"what follows");
            assert_eq!(decode_record(kind::TEST, &bytes).unwrap(), (body, used));
        }
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_noticed() {
        let good = record(b"some body");
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(decode_record(kind::TEST, &bad).is_err(), "bit {bit}");
        }
        for cut in 0..good.len() {
            assert!(matches!(
                decode_record(kind::TEST, &good[..cut]),
                Err(CodecError::Short { have, .. }) if have == cut
            ));
        }
    }

    #[test]
    fn a_newer_version_and_another_kind_have_their_own_errors() {
        let mut newer = record(b"body");
        newer[6] = 9;
        let crc = crc32c_parts(&[&newer[..12], b"body"]);
        newer[12..16].copy_from_slice(&crc.to_le_bytes());
        assert!(matches!(decode_record(kind::TEST, &newer), Err(CodecError::Version(9))));
        assert!(matches!(
            decode_record(kind::TEST + 1, &record(b"body")),
            Err(CodecError::Kind { expected: 0xff01, found: 0xff00 })
        ));
    }

    #[test]
    fn a_length_beyond_the_bytes_allocates_nothing() {
        let mut bytes = record(b"body");
        bytes[8..12].copy_from_slice(&u32::MAX.to_le_bytes());
        assert!(matches!(decode_record(kind::TEST, &bytes), Err(CodecError::Short { .. })));
    }

    #[test]
    fn the_directory_of_a_path() {
        assert_eq!(parent("a/b/c"), "a/b");
        assert_eq!(parent("c"), "");
    }
}
