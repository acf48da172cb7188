//! Files and directories as the objects of S3 (invariants W1 to W9).

mod access_keys;
mod ages;
mod changes;
mod expiry;
mod listing;
mod private_keys;
mod public_urls;
mod rights;
mod settings;

pub use access_keys::{secret_of, signing_key};
pub(crate) use ages::note_skew;
pub(crate) use private_keys::as_former_bucket;
pub(crate) use rights::with_owner;
pub(crate) use settings::stored;

use super::query::Asker;
use super::state::{Inode, Outcome, State};
use super::tables::{Counters, Dentries, PublicUrls, Xattrs};
use bytes::Bytes;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::guard;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, FileKind, Origin, S3Setting};
use mooseng_core::posix::Feature;
use mooseng_core::posix::objects::settings::{in_effect, public_in};
use mooseng_core::posix::objects::{
    ABOUT, EMPTY_ETAG, KEY_BYTES_MAX, SETTINGS, covers, derived_etag,
};
use mooseng_core::posix::rights::{Guarded, READ, SEARCH, User};
use mooseng_tables::Read;

/// A user who owns nothing and is in no group.
const STRANGER: User = User::Mapped(pb::Owner { uid: u32::MAX, gid: u32::MAX });

impl Inode {
    /// Empty unless the inode is an object. A directory that a mount has made is one while it is
    /// empty, or no listing would show it.
    fn etag(&self) -> String {
        match self.attr.kind() {
            _ if !self.row.etag.is_empty() => self.row.etag.clone(),
            FileKind::Regular => derived_etag(&self.attr, self.row.redated),
            FileKind::Directory if self.row.entries == 0 && !self.is_hollow() => {
                EMPTY_ETAG.to_owned()
            }
            _ => String::new(),
        }
    }

    /// Whether this directory was made for keys, and has none.
    fn is_hollow(&self) -> bool {
        let is_volume = self.attr.volume == self.attr.inode;
        self.row.origin() != Origin::Unspecified && !is_volume && self.is_bare()
    }

    /// Whether this directory is empty, and no PUT has made it an object.
    fn is_bare(&self) -> bool {
        self.row.entries == 0 && self.row.etag.is_empty()
    }

    /// Whether this directory has no settings that its parent lacks.
    fn is_like(&self, parent: &Inode) -> bool {
        let settings = |Inode { attr, row, .. }: &Inode| {
            let acls = (row.acl.clone(), row.default_acl.clone());
            (attr.uid, attr.gid, attr.mode, attr.class, attr.volume, acls)
        };
        self.row.xattrs == 0 && settings(self) == settings(parent)
    }
}

/// The directory and the name to which a key leads.
struct KeyPlace<'a> {
    dir: Inode,
    name: &'a str,
    /// When the bucket or a directory of the key was last renamed.
    moved_ns: i64,
}

impl KeyPlace<'_> {
    fn is_that_of(&self, op: &pb::ObjectOp) -> bool {
        self.dir.attr.inode == op.parent && op.name == self.name
    }
}

impl State<'_> {
    /// Follows the directories of a key; `None` if one is missing.
    fn place_of_key<'a>(&self, bucket: &Inode, key: &'a str) -> Outcome<Option<KeyPlace<'a>>> {
        refuse_if(key.len() > KEY_BYTES_MAX, Errno::EINVAL)?;
        let mut names = key.split('/');
        let last = names.next_back().unwrap_or_default();

        let mut dir = bucket.clone();
        let mut moved_ns = dir.row.moved_ns;
        for name in names {
            let Some(entry) = self.dentry(&dir, name.as_bytes())? else { return Ok(None) };
            // Its holder may have answered a rename already.
            dir = self.unheld(entry.inode)?;
            moved_ns = moved_ns.max(dir.row.moved_ns);
        }
        Ok(Some(KeyPlace { dir, name: last, moved_ns }))
    }

    /// Counts that a program `chooses` the mtime of a file, which may then be that of an earlier
    /// content (invariant W2).
    pub(super) fn redated(&self, inode: &mut Inode, chooses: bool) {
        let counts = chooses && self.counters.has_objects && inode.attr.kind() == FileKind::Regular;
        inode.row.redated += u64::from(guard!(ETAG_RETURNS_WITH_MTIME, counts));
    }

    /// Counts a change of the content that begins at the offset `from`, unless the file only grows
    /// by it (invariant W2).
    pub(super) fn changes_from(&self, inode: &mut Inode, from: u64) {
        let counts = self.counters.has_objects && self.has(Feature::BucketSettings);
        inode.row.overwritten += u64::from(counts && from < inode.attr.size);
    }
}

/// Answers the queries of a gateway.
pub(super) struct Seeker<'a, R> {
    pub read: &'a R,
    pub asker: Asker,
    /// Whose permissions count; `None` for root.
    pub user: Option<User>,
    pub is_anonymous: bool,
}

impl<R: Read> Seeker<'_, R> {
    fn may(&self, inode: &Inode, wanted: u32) -> Result<(), Errno> {
        let guarded = Guarded { attr: inode.attr, acl: inode.row.acl.clone() };
        let mut users = self.user.into_iter().chain(self.is_anonymous.then_some(STRANGER));
        users.try_for_each(|user| user.may(&guarded, wanted))
    }

    /// The inode's description for S3; empty if it has none, or may not be read.
    fn about(&self, inode: &Inode) -> Outcome<Bytes> {
        if inode.row.xattrs == 0 || self.may(inode, READ).is_err() {
            return Ok(Bytes::new());
        }
        Ok(self.read.get::<Xattrs>(&(inode.id(), ABOUT.into()))?.unwrap_or_default().value)
    }

    /// No directory has the entries `.` and `..`, so no name leads upwards.
    fn child(&self, dir: &Inode, name: &str) -> Outcome<Option<Inode>> {
        self.may(dir, SEARCH)?;
        let entry = self.read.get::<Dentries>(&(dir.id(), name.into()))?;
        entry.map(|entry| self.asker.inode(self.read, InodeId(entry.inode))).transpose()
    }

    /// Follows a path as far as it exists.
    pub fn find(&self, query: &pb::ObjectQuery) -> Outcome<pb::ObjectResult> {
        refuse_if(
            [&query.path, &query.setting, &query.public_url]
                .iter()
                .any(|text| text.len() > 2 * KEY_BYTES_MAX || text.contains('\0')),
            Errno::EINVAL,
        )?;
        let mut at = self.asker.inode(self.read, InodeId(query.inode))?;
        let mut names = query.path.split('/');
        let last = names.next_back().unwrap_or_default();
        let mut found =
            pb::ObjectResult { dirs: vec![query.inode], dir: Some(at.attr), ..Default::default() };
        if !query.public_url.is_empty() {
            let claim = self.read.get::<PublicUrls>(&(at.id(), query.public_url[..].into()))?;
            found.claimed_at = claim.map_or(0, |claim| claim.id);
        }

        if query.with_claims {
            found.claims = Some(public_urls::claims_of(self.read, at.id())?);
        }

        let mut moved_ns = 0;
        for name in names {
            match self.child(&at, name)? {
                Some(dir) if dir.is_dir() => at = dir,
                other => return Ok(pb::ObjectResult { is_blocked: other.is_some(), ..found }),
            }
            // Older gateways ask for no settings, and must not serve a private key either.
            if (query.with_settings || self.is_anonymous) && found.settings.is_none() {
                found.settings = Some(self.settings_for(&at, &query.path[name.len() + 1..])?);
            }
            moved_ns = at.row.moved_ns.max(moved_ns);
            found.settings.iter_mut().for_each(|settings| settings.moved_ns = moved_ns);
            found.dirs.push(at.attr.inode);
            found.dir = Some(at.attr);
        }
        if let Some(inode) = if last.is_empty() { Some(at) } else { self.child(&at, last)? } {
            if last.is_empty() || !inode.is_dir() {
                found.etag = inode.etag();
            }
            found.attr = Some(inode.attr);
            let is_private = found.settings.as_ref().is_some_and(|it| it.is_private);
            found.is_readable = self.may(&inode, READ).is_ok()
                && !guard!(RESTORE_REOPENS_PRIVATE_KEY, is_private && self.is_anonymous);
            found.about = self.about(&inode)?;
            found.overwritten = inode.row.overwritten;
            if !query.setting.is_empty() && inode.row.xattrs > 0 {
                let name = [SETTINGS, &query.setting].concat();
                let row = self.read.get::<Xattrs>(&(inode.id(), name.into()))?;
                found.setting = row.unwrap_or_default().value;
            }
        }
        if query.age_s > 0 {
            let counters = self.read.get::<Counters>(&0)?.unwrap_or_default();
            // Older gateways know no other way to learn that a rename has made the key new.
            let horizon_ns = ages::horizon_ns(&counters, query.age_s);
            found.horizon_ns = if moved_ns < horizon_ns { horizon_ns } else { i64::MIN };
        }
        Ok(found)
    }

    fn settings_for(&self, bucket: &Inode, key: &str) -> Outcome<pb::KeySettings> {
        let id = bucket.attr.inode;
        let setting = |setting| -> Outcome<pb::BucketSetting> {
            Ok(in_effect(stored(self.read, bucket, setting)?, id).unwrap_or_default())
        };

        let mut rules = setting(S3Setting::Lifecycle)?.expiry_rules();
        rules.retain(|rule| rule.objects_s > 0 && key.starts_with(&rule.prefix));
        let is_public = self.is_anonymous
            && (public_in(&self.about(bucket)?) == id
                || covers(&setting(S3Setting::Policy)?.policy.unwrap_or_default().reads, key));
        let is_private = private_keys::is_private(self.read, bucket.id(), key)?;
        Ok(pb::KeySettings { is_public, rules, moved_ns: 0, is_private })
    }
}
