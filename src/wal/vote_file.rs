//! The vote file: a second copy of the vote, beside the one in the log. The file has two records,
//! which are written in turn. So neither a torn write here nor a damaged record in the log can lose
//! the vote.
//!
//! Each record also names the newest durable segment. So if the last segments are missing, a start
//! notices it and does not take the log for a shorter one.

use super::record::{self, Header, Kind};
use super::recover::DIR;
use super::{Vote, WalError};
use mooseng_core::seam::{Disk, DiskFile, OpenMode};
use std::io;
use std::sync::Arc;

/// Distance of the two records. Each has a block of its own, so a torn write damages only one of
/// them.
const BLOCK_BYTES: u64 = 4096;

fn path() -> String {
    format!("{DIR}/vote")
}

/// What the intact records of the file say.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Content {
    /// The higher of the two votes.
    pub vote: Option<Vote>,
    /// Number of the newer record. The file counts its records by itself.
    pub sequence: u64,
    /// Generation of the newest segment known to be durable; 0 if none.
    pub segment: u64,
}

/// Reads the file. If it is missing or damaged, the result is empty, and the vote in the log counts
/// alone.
pub fn read(disk: &dyn Disk) -> Result<Content, WalError> {
    let read = || -> io::Result<Content> {
        if !disk.exists(&path())? {
            return Ok(Content::default());
        }
        let file = disk.open(&path(), OpenMode::Read)?;
        let mut bytes = vec![0; 2 * BLOCK_BYTES as usize];
        let got = file.read_at(0, &mut bytes)?;
        bytes.truncate(got);
        let mut content = Content::default();
        for at in [0, BLOCK_BYTES as usize] {
            let parsed = record::parse(&bytes, at).filter(|found| found.header.kind == Kind::Vote);
            let Some(parsed) = parsed else { continue };
            let body = &bytes[parsed.body_at..parsed.body_at + parsed.body_len];
            // Before the first vote a record names only the segment. Its vote is the default.
            let vote = record::decode_vote(body).filter(|vote| *vote != Vote::default());
            content.vote = content.vote.max(vote);
            content.segment = content.segment.max(parsed.header.index);
            content.sequence = content.sequence.max(parsed.header.sequence);
        }
        Ok(content)
    };
    read().map_err(|e| WalError::io(disk, &path(), "read", &e))
}

pub struct VoteFile {
    file: Arc<dyn DiskFile>,
    sequence: u64,
}

impl VoteFile {
    /// Opens or creates the file. The caller must then make its name durable.
    pub fn open(disk: &dyn Disk, content: Content) -> Result<VoteFile, WalError> {
        let open = || {
            let file = disk.open(&path(), OpenMode::Create)?;
            if file.len()? < 2 * BLOCK_BYTES {
                file.write_at(0, &[0; 2 * BLOCK_BYTES as usize])?;
                file.sync_data()?;
            }
            Ok(file)
        };
        let file = open().map_err(|e| WalError::io(disk, &path(), "create", &e))?;
        Ok(VoteFile { file, sequence: content.sequence })
    }

    /// Writes the vote and the newest durable segment over the older record. Returns the file,
    /// which the caller must sync. After an error the next call writes to the same place, so that
    /// the newer record stays intact.
    pub fn write(&mut self, vote: &Vote, segment: u64) -> io::Result<Arc<dyn DiskFile>> {
        let sequence = self.sequence + 1;
        let header =
            Header { kind: Kind::Vote, generation: 0, sequence, durable: 0, index: segment };
        let at = (sequence % 2) * BLOCK_BYTES;
        let mut bytes = Vec::new();
        record::encode(&mut bytes, at, &header, &[&record::encode_vote(vote)]);
        self.file.write_at(at, &bytes)?;

        self.sequence = sequence;
        Ok(self.file.clone())
    }

    /// Its path, for messages.
    pub fn path() -> String {
        path()
    }
}
