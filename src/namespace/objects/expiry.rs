//! Decides whether an object expires, in the operation that deletes it (invariant W6). The rules
//! may have changed since a gateway found the object, and its directory may have moved.

use super::{ages, stored};
use crate::state::{Inode, Outcome, State};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::guard;
use mooseng_core::pb::{About, ExpiringKey, ObjectAction, ObjectOp, S3Setting};
use mooseng_core::posix::Feature;
use mooseng_core::posix::objects::KEY_BYTES_MAX;
use mooseng_core::posix::objects::lifecycle::born_ns;
use mooseng_core::posix::objects::settings::in_effect;
use prost::Message;

impl State<'_> {
    /// Refuses the expiry of this object with ECANCELED, unless it is due.
    pub(super) fn vet_expiry(&self, op: &ObjectOp, object: &Inode) -> Outcome<()> {
        let is_due = match &op.expiring {
            Some(key) => self.is_due(key, op, object)?,
            // An older gateway names no key.
            None => op.action() == ObjectAction::Delete || !self.has(Feature::GuardedSettings),
        };
        Ok(refuse_if(guard!(EXPIRY_OUTLIVES_RULE, !is_due), Errno::ECANCELED)?)
    }

    fn is_due(&self, expiring: &ExpiringKey, op: &ObjectOp, object: &Inode) -> Outcome<bool> {
        let key = &expiring.key;
        let bucket = self.unheld(expiring.bucket)?;
        let Some(moved_ns) = self.last_move(&bucket, key, op)? else { return Ok(false) };

        let setting = in_effect(stored(self.db, &bucket, S3Setting::Lifecycle)?, expiring.bucket);
        let about = About::decode(stored(self.db, object, S3Setting::Tags)?).unwrap_or_default();
        let born_ns = born_ns(&object.attr, moved_ns);
        Ok(setting.unwrap_or_default().expiry_rules().iter().any(|rule| {
            rule.covers(key, object.attr.size, &about.tags)
                && born_ns < ages::horizon_ns(&self.counters, rule.objects_s)
        }))
    }

    /// When the bucket or a directory of the key was last renamed; `None` unless the key leads to
    /// the operation's name.
    fn last_move(&self, bucket: &Inode, key: &str, op: &ObjectOp) -> Outcome<Option<i64>> {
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
        Ok((dir.attr.inode == op.parent && op.name == last).then_some(moved_ns))
    }
}
