//! A small file at the top of a target that lets an interrupted restore go on with the same copy, and in
//! the middle of a large file. It is removed when the restore ends.

use super::presence::{Replacing, is_own_file};
use crate::pb;
use mooseng_core::seam::paths::{Entered, OpenFile, Purpose, system};
use prost::Message;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// How the names of journals and of unfinished files begin. A random number follows, so that no file of a
/// user or of the copy has such a name.
const PREFIX: &str = ".mooseng-receiving-";
const SUFFIX: &str = ".journal";
/// A path has at most 4,096 bytes.
const JOURNAL_BYTES_MAX: u64 = 16 << 10;

/// The state of one restore.
#[derive(Clone)]
pub struct Journal {
    top: Entered,
    nonce: u64,
    /// What the file has.
    pub state: pb::Journal,
    /// An earlier attempt has begun it.
    pub is_resumed: bool,
}

/// One run of the command.
#[derive(Clone, Copy)]
pub struct Attempt<'a> {
    /// The number of the copy, and the time by which the user has chosen it.
    pub copy: u64,
    pub at: &'a str,
    /// Changes with each start of the machine.
    pub boot: &'a str,
    pub overwrites: bool,
}

impl Journal {
    /// The caller's journal in `top` for the same store and path as in `new`. Otherwise one with that state,
    /// which [`Journal::save`] then creates under a name with the random `nonce`.
    pub fn find(top: &Entered, new: pb::Journal, mut nonce: u64) -> io::Result<Journal> {
        let target_inode = system().stat(&top.join("."))?.ino;
        let new = pb::Journal { target_inode, ..new };
        let key = |it: &pb::Journal| (it.store.clone(), it.only.clone(), it.target_inode);
        // A user may restore a subdirectory of a top that is closed to listings.
        let listing =
            system().open_listing(&top.join(".")).or_else(|error| match error.kind() {
                io::ErrorKind::PermissionDenied => Ok(Box::new(std::iter::empty()) as _),
                _ => Err(error),
            })?;
        for entry in listing {
            let name = entry?.name();
            let Some(found) = nonce_in(&name) else { continue };
            let path = top.join(&name);
            if let Some(state) = read(&path).filter(|old| key(old) == key(&new)) {
                return Ok(Journal { top: top.clone(), nonce: found, state, is_resumed: true });
            }

            // A command was killed before its first write. Its file would stay for ever.
            if system().stat(&path).is_ok_and(|it| it.size == 0 && is_own_file(&it)) {
                nonce = found;
            }
        }
        Ok(Journal { top: top.clone(), nonce, state: new, is_resumed: false })
    }

    /// Begins an attempt, and returns which names of the target it replaces.
    pub fn begin(&mut self, attempt: Attempt<'_>) -> Replacing {
        let state = &mut self.state;
        if state.copy != attempt.copy {
            state.copy = attempt.copy;
            state.at = attempt.at.to_owned();
            state.partial_inode = 0;
            state.changed_dir = 0;
        }
        // An attempt that has ended has synced its files.
        if state.has_ended {
            state.boot = attempt.boot.to_owned();
        }

        match attempt.overwrites {
            true => Replacing::Everything,
            false if state.boot != attempt.boot => Replacing::RestoredSince(state.began_ns),
            false => Replacing::Nothing,
        }
    }

    /// The path of the file.
    pub fn path(&self) -> PathBuf {
        self.top.join(format!("{PREFIX}{:016x}{SUFFIX}", self.nonce))
    }

    /// Writes the state durably. Bytes of a longer state may stay behind it.
    pub fn save(&self) -> io::Result<()> {
        self.write()?.sync()
    }

    /// Writes the state so that it outlasts a kill.
    pub(super) fn write(&self) -> io::Result<Box<dyn OpenFile>> {
        let file =
            system().open(&self.path(), Purpose::Update).or_else(|error| match error.kind() {
                io::ErrorKind::NotFound => system().open(&self.path(), Purpose::Create(0o600)),
                _ => Err(error),
            })?;
        file.write(0, &self.state.encode_length_delimited_to_vec())?;
        Ok(file)
    }

    /// Removes the file, if there is one.
    pub(super) fn remove(&self) -> io::Result<()> {
        let removed = system().remove(&self.path(), false);
        removed
            .or_else(|error| if system().stat(&self.path()).is_ok() { Err(error) } else { Ok(()) })
    }

    /// The name of this inode of the copy while it is being written.
    pub(super) fn unfinished_name(&self, inode: u64) -> PathBuf {
        format!("{}{inode:x}", self.unfinished_prefix()).into()
    }

    /// Whether this restore has given the name to an unfinished inode.
    pub(super) fn is_unfinished(&self, name: &OsStr) -> bool {
        name.as_bytes().starts_with(self.unfinished_prefix().as_bytes())
    }

    fn unfinished_prefix(&self) -> String {
        format!("{PREFIX}{:016x}-", self.nonce)
    }
}

pub(super) fn nonce_in(name: &OsStr) -> Option<u64> {
    u64::from_str_radix(name.to_str()?.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?, 16).ok()
}

/// Another user of a shared directory must not choose the copy for the caller.
fn read(path: &Path) -> Option<pb::Journal> {
    let file = system().open(path, Purpose::Read).ok()?;
    let found = file.stat().ok().filter(|it| it.is_file() && it.uid == system().user())?;
    let bytes = file.read(0, found.size.min(JOURNAL_BYTES_MAX) as usize).ok()?;
    pb::Journal::decode_length_delimited(&bytes[..]).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_from_before_a_reboot_stay_suspect_until_an_attempt_has_ended() {
        let top = Entered::plain("/target".into());
        let state = pb::Journal { boot: "first".to_owned(), began_ns: 7, ..Default::default() };
        let mut journal = Journal { top, nonce: 1, state, is_resumed: true };
        let after = |boot| Attempt { copy: 1, at: "", boot, overwrites: false };

        assert_eq!(journal.begin(after("first")), Replacing::Nothing);
        assert_eq!(journal.begin(after("second")), Replacing::RestoredSince(7));
        assert_eq!(journal.begin(after("second")), Replacing::RestoredSince(7), "after a kill");

        journal.state.has_ended = true;
        assert_eq!(journal.begin(after("third")), Replacing::Nothing);
    }
}
