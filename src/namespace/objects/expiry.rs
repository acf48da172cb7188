//! Decides whether an object expires, in the operation that deletes it (invariant W6). The rules
//! may have changed since a gateway found the object, and its directory may have moved.

use super::{KeyPlace, ages, stored};
use crate::state::{Inode, Outcome, State};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::guard;
use mooseng_core::pb::{About, ObjectAction, ObjectKey, ObjectOp, S3Setting};
use mooseng_core::posix::Feature;
use mooseng_core::posix::objects::lifecycle::born_ns;
use mooseng_core::posix::objects::settings::in_effect;
use prost::Message;

impl State<'_> {
    /// Refuses the expiry of this object with ECANCELED, unless it is due.
    pub(super) fn vet_expiry(&self, op: &ObjectOp, object: &Inode) -> Outcome<()> {
        let is_due = match &op.key {
            Some(key) => self.is_due(key, op, object)?,
            // An older gateway names no key.
            None => op.action() == ObjectAction::Delete || !self.has(Feature::GuardedSettings),
        };
        Ok(refuse_if(guard!(EXPIRY_OUTLIVES_RULE, !is_due), Errno::ECANCELED)?)
    }

    fn is_due(&self, expiring: &ObjectKey, op: &ObjectOp, object: &Inode) -> Outcome<bool> {
        let key = &expiring.key;
        let bucket = self.unheld(expiring.bucket)?;
        let place = self.place_of_key(&bucket, key)?.filter(|place| place.is_that_of(op));
        let Some(KeyPlace { moved_ns, .. }) = place else { return Ok(false) };

        let setting = in_effect(stored(self.db, &bucket, S3Setting::Lifecycle)?, expiring.bucket);
        let about = About::decode(stored(self.db, object, S3Setting::Tags)?).unwrap_or_default();
        let born_ns = born_ns(&object.attr, moved_ns);
        Ok(setting.unwrap_or_default().expiry_rules().iter().any(|rule| {
            rule.covers(key, object.attr.size, &about.tags)
                && born_ns < ages::horizon_ns(&self.counters, rule.objects_s)
        }))
    }
}
