//! Decides which settings of S3 a copy gets (invariant W7). Copying a file's attributes copies none.
//!
//! - A name from the trash comes back with the settings that it had last.
//! - A snapshot's settings may have been revoked since. So a directory from a snapshot gets only
//!   those that neither publish nor delete, and a file keeps the stricter of its two ACLs.
//! - A clone gets none, and a directory that exists keeps its own.

use super::attributes::Found;
use super::paths::short;
use super::{Report, What};
use mooseng_core::guard;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{BucketSetting, CannedAcl, PublicPolicy, S3Setting};
use mooseng_core::seam::Mutex;
use mooseng_core::seam::paths::{Stat, system};
use prost::Message;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

/// Where a copy comes from.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Source {
    Present,
    Snapshot,
    Trash,
}

/// The value of a setting, if it is in effect. An older mount knows none.
fn setting(path: &Path, setting: S3Setting) -> io::Result<Option<Vec<u8>>> {
    const ABSENT: [i32; 3] = [libc::ENODATA, libc::EOPNOTSUPP, libc::EACCES];
    match system().xattr(path, setting.explicit_xattr().as_bytes()) {
        Err(error) if ABSENT.map(Some).contains(&error.raw_os_error()) => Ok(None),
        value => value.map(Some),
    }
}

fn acl((path, found): Found) -> io::Result<CannedAcl> {
    let value =
        if found.is_file() || found.is_dir() { setting(path, S3Setting::Acl)? } else { None };
    Ok(value.and_then(|value| CannedAcl::decode(&value[..]).ok()).unwrap_or_default())
}

/// Returns false if the caller does not own the inode, or the masters are too old.
fn store(path: &Path, setting: S3Setting, value: &[u8]) -> io::Result<bool> {
    const REFUSALS: [i32; 3] = [libc::EPERM, libc::EACCES, libc::EOPNOTSUPP];
    match system().set_xattr(path, setting.explicit_xattr().as_bytes(), Some(value)) {
        Err(error) if REFUSALS.map(Some).contains(&error.raw_os_error()) => Ok(false),
        stored => stored.map(|()| true),
    }
}

/// The past keeps only the low bits of an inode's number.
fn low_bits(inode: u64) -> u64 {
    inode & InodeId::KEPT_IN_PAST
}

/// Whether the directory is a bucket whose ACL or policy lets anonymous clients in.
pub(super) fn is_public(dir: Found) -> io::Result<bool> {
    let policy = setting(dir.0, S3Setting::Policy)?;
    let policy = policy.and_then(|value| BucketSetting::decode(&value[..]).ok()?.policy);
    let bucket = acl(dir)?.public;
    Ok(policy.is_some_and(|policy| policy != PublicPolicy::default())
        || (bucket != 0 && low_bits(bucket) == low_bits(dir.1.ino)))
}

/// Whether this is an S3 bucket that anonymous clients may read. False if that cannot be found out,
/// as on other filesystems and in directories that the caller may not read.
pub fn is_public_bucket(dir: &Path) -> bool {
    let ask = || {
        let at = short(dir)?;
        is_public((&at, &system().stat(&at)?))
    };
    ask().unwrap_or(false)
}

/// Whether this is an object that was made private in a public bucket. Only its mode keeps anonymous
/// clients out, so a file that replaces it must not be readable for others either.
pub fn is_private_object(file: &Path) -> bool {
    let is_private = |found: Stat| {
        found.mode & libc::S_IROTH == 0 && acl((file, &found)).is_ok_and(|acl| acl.is_private)
    };
    system().stat(file).is_ok_and(is_private)
}

/// Marks a file without permissions for others as such an object, if the caller owns it.
pub fn mark_private(file: &Path) -> io::Result<()> {
    let acl = CannedAcl { is_private: true, ..Default::default() };
    store(file, S3Setting::Acl, &acl.encode_to_vec()).map(drop)
}

/// Notes the public buckets among these directories, into which names have come back.
pub(super) fn note_public<'a>(dirs: impl IntoIterator<Item = &'a Path>, report: &mut Report) {
    for dir in dirs.into_iter().filter(|dir| is_public_bucket(dir)) {
        report.note(dir, What::PublicBucket);
    }
}

/// What a file that replaces another one does about its ACL.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Successor {
    /// As a file whose name is free.
    New,
    /// Both versions have the ACL public-read of this bucket.
    StaysPublic(u64),
    /// The present version was made private in a public bucket.
    StaysPrivate,
}

impl Successor {
    pub fn of(version: Found, present: Found) -> io::Result<Successor> {
        let (was, is) = (acl(version)?, acl(present)?);
        let is_readable = |found: &Stat| found.mode & libc::S_IROTH != 0;
        let is_closed = is.is_private && !is_readable(present.1) && is_readable(version.1);
        Ok(match is.public {
            _ if guard!(UNDO_REOPENS_PRIVATE_OBJECT, is_closed) => Successor::StaysPrivate,
            bucket @ 1.. if was.public == bucket => Successor::StaysPublic(bucket),
            _ => Successor::New,
        })
    }
}

/// A copy that has its content, and lacks its settings.
pub(super) struct Fresh<'a> {
    pub source: Found<'a>,
    /// A short path; `None` in a dry run.
    pub target: Option<&'a Path>,
    /// The path that it has or will have.
    pub path: &'a Path,
}

/// Gives the copies of one job their settings.
#[derive(Default)]
pub(super) struct Settings {
    /// The directories that have come back from the trash, by the low bits of their sources. An
    /// ACL names its bucket by the inode.
    restored: Mutex<BTreeMap<u64, u64>>,
}

impl Settings {
    /// Must be called for a directory from the trash before its entries are copied.
    pub fn enter(&self, source: &Stat, target: &Stat) {
        self.restored.lock().insert(low_bits(source.ino), target.ino);
    }

    /// The present inode of the bucket that an ACL names, if the path lies in that bucket.
    fn bucket_now(&self, bucket: u64, path: &Path) -> Option<u64> {
        let restored = self.restored.lock().get(&low_bits(bucket)).copied();
        let is_bucket = |dir: &Path| super::paths::stat(dir).is_ok_and(|it| it.ino == bucket);
        restored.or_else(|| path.ancestors().skip(1).any(is_bucket).then_some(bucket))
    }

    /// Gives a new file or directory the settings that it may have, and notes the outcome.
    pub fn give(
        &self,
        from: Source,
        copy: &Fresh<'_>,
        successor: Successor,
        report: &mut Report,
    ) -> io::Result<()> {
        let old = acl(copy.source)?;
        if successor == Successor::New && old.public == 0 && !copy.source.1.is_dir() {
            return Ok(());
        }

        let store =
            |setting, value: &[u8]| copy.target.map_or(Ok(true), |at| store(at, setting, value));
        let store_acl = |acl: CannedAcl| store(S3Setting::Acl, &acl.encode_to_vec());
        let is_latest = !guard!(UNDO_REVIVES_SETTINGS, from != Source::Trash);
        // The masters would allow the owner of the copy, but that may be another user than the
        // bucket's owner, who could then not close it again. Root gives a directory away later.
        let restorer =
            copy.target.map_or(Ok(system().user()), |at| system().stat(at).map(|it| it.uid))?;
        let is_owner = [0, copy.source.1.uid].contains(&restorer);
        let is_latest = is_latest && is_owner;
        let mut back = Vec::new();
        let mut left_out = Vec::new();

        // Before anything makes the bucket public again (invariant W9).
        if is_latest
            && copy.source.1.is_dir()
            && let Some(former) = setting(copy.source.0, S3Setting::PrivateKeys)?
        {
            store(S3Setting::PrivateKeys, &former)?;
        }

        match successor {
            Successor::StaysPrivate => {
                store_acl(CannedAcl { is_private: true, ..Default::default() })?;
                report.note(copy.path, What::StaysPrivate);
            }
            Successor::StaysPublic(public)
                if is_owner && store_acl(CannedAcl { public, ..old })? => {}
            _ if old.public == 0 => {}
            _ => {
                let bucket = is_latest.then(|| self.bucket_now(old.public, copy.path)).flatten();
                let is_back = match bucket {
                    Some(public) => store_acl(CannedAcl { public, ..old })?,
                    None => is_latest && copy.target.is_none(),
                };
                if is_back { &mut back } else { &mut left_out }.push(S3Setting::Acl);
            }
        }

        let others = if copy.source.1.is_dir() { &S3Setting::STORED[1..] } else { &[] };
        for &kind in others {
            let Some(value) = setting(copy.source.0, kind)? else { continue };
            let is_harmless = matches!(kind, S3Setting::Tags | S3Setting::Cors);
            let is_wanted = is_latest || (is_harmless && from == Source::Snapshot);
            match is_wanted && store(kind, &value)? {
                true if is_harmless => {}
                true => back.push(kind),
                false => left_out.push(kind),
            }
        }

        let names = |all: Vec<S3Setting>| all.into_iter().map(S3Setting::name).collect();
        if !back.is_empty() {
            report.note(copy.path, What::SettingsBack { settings: names(back) });
        }
        if !left_out.is_empty() {
            report.note(copy.path, What::SettingsLeftOut { settings: names(left_out) });
        }
        Ok(())
    }
}
