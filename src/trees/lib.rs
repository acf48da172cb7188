//! `clone`, `undo` and `diff`, and the walker of the other commands that visit a tree. They work
//! through a mount, with the caller's rights, and block. Their system calls are those of
//! `seam::paths`, so the simulator runs them too.
//!
//! The text of a command's error is one line for the user, with the remedy. Its kind is
//! `InvalidInput` if the command line is wrong.

// The unit tests run in the real world.
#![cfg(not(all(test, feature = "sim")))]

mooseng_core::assert_same_world!();

mod attributes;
mod buckets;
mod changed;
pub mod clone;
mod compare;
mod copy;
mod files;
mod journals;
mod paths;
mod place;
pub mod snapshots;
#[cfg(test)]
mod tests;
pub mod trash;
pub mod walk;

pub use attributes::{Xattrs, drop_s3_settings, give_attributes, xattrs};
pub use buckets::{is_private_object, is_public_bucket, mark_private};
pub use paths::{is_on_mount, present, sync};
pub use place::{hold, reach};

use serde::Serialize;
use std::io;
use std::path::{Path, PathBuf};

/// A time in nanoseconds since 1970 as the commands read it, to the second.
pub fn date(ns: i64) -> String {
    let at = time::UtcDateTime::from_unix_timestamp_nanos(ns.into())
        .unwrap_or(time::UtcDateTime::UNIX_EPOCH);
    format!("{} {:02}:{:02}:{:02} UTC", at.date(), at.hour(), at.minute(), at.second())
}

/// What a clone or an undo has done, or would do.
#[derive(Default, Serialize)]
pub struct Report {
    /// Names that were made: of files, directories and all other kinds.
    pub names: u64,
    /// Bytes of their files without holes. A file with several names counts once.
    pub bytes: u64,
    /// The number of notes of the kind [`What::Routine`].
    pub routine: u64,
    pub notes: Vec<Note>,
    /// Why the work is incomplete.
    #[serde(skip)]
    pub failure: Option<io::Error>,
}

/// What the user must know of one name.
#[derive(Serialize)]
pub struct Note {
    #[serde(serialize_with = "lossy")]
    pub path: PathBuf,
    #[serde(flatten)]
    pub what: What,
}

/// Times are nanoseconds since 1970.
#[derive(Clone, Serialize)]
#[serde(tag = "what", rename_all = "snake_case")]
pub enum What {
    /// The name comes back from the trash.
    Back {
        removed_ns: u64,
        /// Who has removed it, and on which machine, if the trash knows that.
        user: Option<u32>,
        host: Option<String>,
        /// The access key or lifecycle rule for which a gateway has removed it.
        agent: Option<String>,
    },
    /// The name comes back from a snapshot.
    Missing,
    /// The file makes way for another version. Both are given by their mtime.
    Replaced { present_ns: i64, version_ns: i64 },
    /// The file that made way lies in the trash, at `version`.
    Displaced {
        #[serde(serialize_with = "lossy")]
        version: PathBuf,
    },
    /// The snapshot lacks the name, which is removed.
    Deleted,
    /// The snapshot lacks the name, which stays.
    Newer,
    /// The directory was closed to some users since the snapshot, and stays so.
    StaysClosed,
    /// The directory or file is open to more users than before.
    Opened,
    /// The bucket or object has these settings of S3 again: `acl` (public-read), `policy` or
    /// `lifecycle`.
    SettingsBack { settings: Vec<&'static str> },
    /// The bucket or object lacks these settings of its source, which may also be `tags` or `cors`.
    SettingsLeftOut { settings: Vec<&'static str> },
    /// The object was made private since the snapshot, and stays so.
    StaysPrivate,
    /// Names have come back into this bucket, whose ACL or policy lets anonymous clients read.
    PublicBucket,
    /// Left out: a program has removed the name in its own work.
    Routine,
    /// Left out: the side file at `version` may belong to another database than the one that comes
    /// back.
    Doubtful {
        #[serde(serialize_with = "lossy")]
        version: PathBuf,
    },
    /// The side file stays, and would damage the database that comes back.
    Harmful,
    /// Left out: the name was removed before the time of the undo.
    Older { removed_ns: u64 },
    /// Left out: another file has the name now. The removed one is at `version`.
    Taken {
        #[serde(serialize_with = "lossy")]
        version: PathBuf,
    },
    /// Left out: an earlier directory of this name, which was removed too.
    Former {
        #[serde(serialize_with = "lossy")]
        version: PathBuf,
    },
    /// Left out: the file was another user's, in a directory with the sticky bit.
    Foreign,
    /// Left out: the caller may not see what was removed from this directory.
    Unseen,
    /// Left out: the content of another mount.
    Mount,
    /// An error has stopped the work. The part that is done lies at `at`, where the same command
    /// goes on.
    Unfinished {
        #[serde(serialize_with = "lossy")]
        at: PathBuf,
    },
    /// Left out after an error.
    Failed { error: String },
}

fn lossy<S: serde::Serializer>(path: &Path, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(&path.to_string_lossy())
}

impl Report {
    fn note(&mut self, path: &Path, what: What) {
        self.routine += u64::from(matches!(what, What::Routine));
        self.notes.push(Note { path: path.to_owned(), what });
    }

    fn add(&mut self, other: Report) {
        self.names += other.names;
        self.bytes += other.bytes;
        self.routine += other.routine;
        self.notes.extend(other.notes);
        self.failure = self.failure.take().or(other.failure);
    }

    fn failed(&mut self, path: &Path, error: &io::Error) {
        self.note(path, What::Failed { error: error.to_string() });
    }

    /// The names that were left out after an error, each with that error.
    fn errors(&self) -> impl DoubleEndedIterator<Item = (&Path, &str)> {
        self.notes.iter().filter_map(|note| match &note.what {
            What::Failed { error } => Some((note.path.as_path(), error.as_str())),
            _ => None,
        })
    }

    /// Ends an undo of `path`, which the user has typed as `typed`. The notes get the user's
    /// spelling, and errors become the failure.
    fn of_undo(mut self, (path, typed): (&Path, &Path), has_stopped: bool) -> Report {
        for note in &mut self.notes {
            note.path = paths::moved(&note.path, path, typed);
        }
        let (error, rest) = match has_stopped {
            true => (self.errors().next_back(), "you can run the command again".to_owned()),
            false => (
                self.errors().next(),
                format!("all but {} of the entries were restored", self.errors().count()),
            ),
        };
        let failure = error.map(|(at, error)| {
            io::Error::other(format!("cannot undo {}: {error}; {rest}", at.display()))
        });
        Report { failure: failure.or(self.failure), ..self }
    }
}
