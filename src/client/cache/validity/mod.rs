//! Whether a cached fact about an inode is valid. There are three reasons: this mount shares the
//! inode, it holds the inode, or the fact's time to live has not ended. [`InodeState::reasons`]
//! tells until when each of them holds.
//!
//! **Invariant:** only this module reads and changes an inode's lease and the expiry of its
//! attributes.

mod hold;

use super::Cache;
use super::inode::InodeState;
use super::shares::Generation;
use hold::Hold;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Attr, FileKind};
use mooseng_core::seam::{self, Mono};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// What the cache knows about an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fact {
    /// All of its attributes.
    Attributes,
    /// Its mode, its owner, and whether it has an ACL.
    Rights,
    /// The size and the extents of a file.
    Content,
    /// The names in a directory.
    Names,
}

/// Until when each reason makes a fact valid; `Mono(0)` for a reason that does not apply. The
/// leader's answers prolong shares and leases, and a notice or a recall ends them early.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reasons {
    /// This mount shares the inode.
    pub share: Mono,
    /// This mount holds the inode.
    pub lease: Mono,
    /// The fact came with a time to live.
    pub ttl: Mono,
}

impl Reasons {
    /// When the last of the reasons ends.
    pub fn until(self) -> Mono {
        self.share.max(self.lease).max(self.ttl)
    }

    /// Whether the fact may be used without asking the masters.
    pub fn is_valid(self, now: Mono) -> bool {
        now < self.until()
    }

    /// Whether the fact shows every change whose call has returned. A time to live does not promise
    /// that.
    pub fn is_current(self, now: Mono) -> bool {
        now < self.share || now < self.lease
    }
}

/// Until when the leases of a session, or the shares of a generation, may be relied on. The
/// leader's answers renew it.
#[derive(Debug, Default)]
pub(super) struct Reliance {
    /// Nanoseconds of the monotonic clock.
    until: AtomicU64,
    over: AtomicBool,
}

impl Reliance {
    /// `Mono(0)` once it has ended.
    pub fn until(&self) -> Mono {
        let over = self.over.load(Ordering::Acquire);
        Mono(if over { 0 } else { self.until.load(Ordering::Acquire) })
    }

    pub fn renew(&self, until: Mono) {
        self.until.fetch_max(until.0, Ordering::AcqRel);
    }

    /// A late answer does not undo this.
    pub fn end(&self) {
        self.over.store(true, Ordering::Release);
    }
}

/// What the answers of the masters have given a fact: a share, a time to live, or both.
#[derive(Clone, Debug, Default)]
pub struct Valid {
    /// When a time to live would end that began with the fact's latest answer.
    pub(super) horizon: Mono,
    /// When its time to live ends, if it has one.
    pub(super) ttl: Mono,
    pub(super) share: Option<Arc<Generation>>,
    /// The share of only the permissions of a busy directory (invariant S10).
    pub(super) rights: Option<Arc<Generation>>,
}

impl From<Mono> for Valid {
    /// A time to live that ends at this time.
    fn from(ttl: Mono) -> Valid {
        Valid { horizon: ttl, ttl, ..Valid::default() }
    }
}

impl Valid {
    /// The reasons that come from answers, so without a lease.
    pub(super) fn reasons(&self) -> Reasons {
        let share = self.share.as_ref().map_or(Mono(0), |generation| generation.relied.until());
        Reasons { share, lease: Mono(0), ttl: self.ttl }
    }

    /// Adds what makes the same fact valid by another answer.
    pub(super) fn extend(&mut self, other: Valid) {
        self.horizon = self.horizon.max(other.horizon);
        self.ttl = self.ttl.max(other.ttl);
        self.share = other.share.or(self.share.take());
        self.rights = other.rights.or(self.rights.take());
    }
}

/// What makes the cached state of an inode valid.
#[derive(Debug, Default)]
pub struct Validity {
    /// For how long the attributes may be used without asking the masters.
    attr: Valid,
    /// When a notice last said that another mount had changed the inode.
    noticed: Option<Mono>,
    /// This mount has created the inode.
    made_here: bool,
    /// This mount's lease of the inode.
    hold: Option<Hold>,
}

impl InodeState {
    /// Why the cached fact is valid, and until when.
    pub fn reasons(&self, fact: Fact) -> Reasons {
        let answers = match (fact, &self.dir) {
            (Fact::Attributes | Fact::Content, _) => &self.validity.attr,
            (Fact::Rights, _) => {
                let all = self.reasons(Fact::Attributes);
                let rights = self.validity.attr.rights.as_ref().map(|it| it.relied.until());
                return Reasons { share: all.share.max(rights.unwrap_or_default()), ..all };
            }
            (Fact::Names, Some(dir)) => dir.valid(),
            (Fact::Names, None) => return Reasons::default(),
        };
        // Other mounts can link, rename and remove a held file, which changes its attributes.
        let covers = |_: &&Hold| fact != Fact::Attributes || self.is_changed_alone();
        let lease = self.validity.hold.as_ref().filter(covers).map_or(Mono(0), Hold::serves_until);
        Reasons { lease, ..answers.reasons() }
    }

    /// [`InodeState::view`], if the cached attributes are valid.
    pub fn fresh(&self, now: Mono) -> Option<Attr> {
        if self.reasons(Fact::Attributes).is_valid(now) { self.view() } else { None }
    }

    /// Whether several mounts keep changing this directory, so that only its permissions are valid.
    pub fn is_busy_dir(&self, now: Mono) -> bool {
        self.validity.attr.rights.as_ref().is_some_and(|it| now < it.relied.until())
            && !self.reasons(Fact::Attributes).is_valid(now)
    }

    /// The attributes of a file if they are current and its extents were loaded. An open need
    /// not ask the masters about such a file.
    pub fn current_content(&self, now: Mono) -> Option<Attr> {
        let complete = self.file.as_ref().is_some_and(|file| file.extents.is_complete());
        let needs_none = |attr: &Attr| attr.kind() == FileKind::Regular && attr.size == 0;
        let known = self.attr.filter(|attr| complete || self.has_lost_extents || needs_none(attr));
        known.filter(|_| self.reasons(Fact::Attributes).is_current(now))
    }

    /// Whether this mount has created the inode, and no notice has told of another mount's change.
    pub fn is_own(&self) -> bool {
        self.validity.made_here && self.validity.noticed.is_none()
    }

    /// Whether no answer has come since the last notice.
    pub(super) fn is_noticed(&self) -> bool {
        self.validity.noticed.is_some() && self.validity.attr.horizon == Mono(0)
    }

    /// When another mount last changed the inode, as far as notices have told.
    pub fn last_notice(&self) -> Option<Mono> {
        self.validity.noticed
    }

    // ---- changes ----

    /// Records attributes from the masters, unless newer ones are cached.
    pub fn learn(&mut self, attr: &Attr, valid: impl Into<Valid>) {
        let known = self.attr.map_or(0, |known| known.change);
        let is_older = self.attr.is_some() && attr.change < known;
        // The masters have not yet applied everything that is cached.
        if is_older || self.ahead.early > 0 {
            return;
        }
        if self.attr.is_some_and(|known| attr.size < known.size) {
            self.keep_cut(attr.size);
        }
        self.validity.attr.extend(valid.into());
        self.attr = Some(*attr);
        let is_alone = self.is_alone();
        if let Some(hold) = &mut self.validity.hold {
            hold.predicted = true;
        }
        if let Some(file) = &mut self.file
            && file.extents.change != attr.change
        {
            if !is_alone {
                file.extents.reset(attr.change);
            } else if self.ahead.unknown == 0 {
                // Other mounts can only have renamed the file.
                file.extents.change = attr.change;
            }
            // Otherwise this mount may have changed the content. The answer to its operation brings
            // the extents.
        }
    }

    /// Caches attributes that an operation has just given to the inode, which has not changed
    /// otherwise.
    pub fn set_attr(&mut self, attr: Attr, valid: &Valid) {
        self.attr = Some(attr);
        self.validity.attr.extend(valid.clone());
        if let Some(file) = &mut self.file {
            file.extents.change = attr.change;
        }
    }

    /// Caches the attributes of an inode whose create was answered early.
    pub fn set_first_attr(&mut self, attr: Attr, valid: Valid) {
        self.attr = Some(attr);
        self.validity.attr = valid;
    }

    /// Another mount has changed the inode, or holds it. The next answer shows by its change
    /// counter whether the cached names and extents are still right.
    pub(super) fn noticed(&mut self, now: Mono) {
        self.validity.attr = Valid::default();
        self.validity.noticed = Some(now);
        self.has_lost_extents = false;
        self.dir.iter_mut().for_each(|dir| dir.outdate());
        self.file.iter_mut().for_each(|file| file.cut = None);
    }

    /// Makes the client ask for the attributes again before it uses them.
    pub fn outdate(&mut self) {
        self.validity.attr = Valid::default();
        if let Some(hold) = &mut self.validity.hold {
            hold.predicted = false;
        }
    }
}

impl Cache {
    /// [`InodeState::reasons`] of an inode that may not be cached.
    pub fn reasons(&self, id: InodeId, fact: Fact) -> Reasons {
        self.table.get(id).map(|inode| inode.lock().reasons(fact)).unwrap_or_default()
    }

    /// For how long the inode's attributes stay valid, and with `parent` also the names of that
    /// directory. `until` chooses the reasons that count.
    pub fn usable_for(
        &self,
        parent: Option<InodeId>,
        id: InodeId,
        until: fn(Reasons) -> Mono,
    ) -> Duration {
        let attrs = until(self.reasons(id, Fact::Attributes));
        let names = parent.map_or(attrs, |dir| until(self.reasons(dir, Fact::Names)));
        seam::now().until(attrs.min(names))
    }
}
