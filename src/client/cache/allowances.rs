//! What a session may still add to each volume by operations that it answers early (invariant Q2).

use mooseng_core::pb::{Amount, Attr, Owner};
use mooseng_core::seam::{self, Mono, Mutex};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::Notify;

/// A session that writes at all asks for at least so many bytes and inodes.
const WANTED_MIN: Amount = Amount::new(1 << 20, 64);
/// It asks for so many times what programs have asked for since its last request.
const AHEAD: u64 = 4;

/// The inodes that share an allowance: those of a volume, or where users have quotas those of one
/// user and group in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Payer {
    pub volume: u64,
    owner: Option<u64>,
}

impl Payer {
    pub fn owner(self) -> Option<Owner> {
        self.owner.map(Owner::unpacked)
    }

    pub fn pays_for(self, attr: &Attr) -> bool {
        attr.volume == self.volume && self.owner().is_none_or(|it| it == attr.owner())
    }
}

/// Bytes and inodes for one payer.
#[derive(Debug, Default)]
struct Allowance {
    left: Amount,
    /// Since the last request.
    asked: Amount,
    runs_low: Arc<Notify>,
}

/// The allowances of one session.
#[derive(Debug, Default)]
pub struct Allowances {
    /// Creates that may have taken an inode and are not in the stream yet.
    creating: AtomicU64,
    are_needed: AtomicBool,
    are_by_owner: AtomicBool,
    payers: Mutex<BTreeMap<Payer, Allowance>>,
    /// The bytes that the quotas of each payer had left, less those written since, and until when
    /// that counts (invariant Q5).
    rooms: Mutex<BTreeMap<Payer, (u64, Mono)>>,
    /// Held from the making of a request until its answer is recorded, because a request names all
    /// that the client has.
    pub requesting: tokio::sync::Mutex<()>,
}

/// Counts a create until it is dropped.
pub struct Creating<'a>(&'a Allowances);

impl Drop for Creating<'_> {
    fn drop(&mut self) {
        self.0.creating.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Allowances {
    /// Must be called before a create takes its inode. The result must live until the create is in
    /// the stream.
    pub fn begin_create(&self) -> Creating<'_> {
        self.creating.fetch_add(1, Ordering::SeqCst);
        Creating(self)
    }

    /// How many creates may have taken an inode that a request to the masters would overtake.
    pub fn creating(&self) -> u64 {
        self.creating.load(Ordering::SeqCst)
    }

    /// The payer of this inode.
    pub fn payer(&self, attr: &Attr) -> Payer {
        Payer {
            volume: attr.volume,
            owner: self.are_by_owner.load(Ordering::Acquire).then(|| attr.owner().packed()),
        }
    }

    /// Records whether a quota concerns the mount, and whether that may be one of a user or group.
    pub fn set_needed(&self, needed: bool, by_owner: bool) {
        self.are_by_owner.fetch_or(by_owner, Ordering::Release);
        if self.are_needed.swap(needed, Ordering::AcqRel) != needed {
            // Without a quota the client counts nothing, but the masters may go on drawing on its
            // allowances.
            self.payers.lock().values_mut().for_each(|it| it.left = Amount::ZERO);
        }
    }

    /// Whether a quota concerns the mount.
    pub fn are_needed(&self) -> bool {
        self.are_needed.load(Ordering::Acquire)
    }

    /// Takes so much if it is left. For a payer without an allowance, `begin` must start the task
    /// that requests it, and gets what tells that task when little is left.
    pub fn take(&self, payer: Payer, need: Amount, begin: impl FnOnce(Arc<Notify>)) -> bool {
        let mut payers = self.payers.lock();
        let Allowance { left, asked, runs_low } = payers.entry(payer).or_insert_with(|| {
            let new = Allowance::default();
            begin(new.runs_low.clone());
            new
        });
        let fits = need.least(*left) == need;
        *left = if fits { left.without(need) } else { *left };
        *asked = asked.plus(need);
        if left.bytes < asked.bytes || left.inodes < asked.inodes {
            runs_low.notify_one();
        }
        fits
    }

    /// Records what the payer's quotas have left.
    pub fn note_room(&self, payer: Payer, bytes: u64, until: Mono) {
        let mut rooms = self.rooms.lock();
        let now = seam::now();
        rooms.retain(|_, (_, until)| now < *until);
        rooms.insert(payer, (bytes, until));
    }

    /// Takes bytes from the room that was recorded. Returns whether it had as many.
    pub fn take_room(&self, payer: Payer, bytes: u64) -> bool {
        let mut rooms = self.rooms.lock();
        let room =
            rooms.get_mut(&payer).filter(|(left, until)| bytes <= *left && seam::now() < *until);
        room.map(|(left, _)| *left -= bytes).is_some()
    }

    /// Gives up what programs will hardly need, or with `all` everything. Returns what is left, and
    /// how much more is wanted.
    pub fn trim(&self, payer: Payer, all: bool) -> (Amount, Amount) {
        let mut payers = self.payers.lock();
        let Some(Allowance { left, asked, .. }) = payers.get_mut(&payer) else {
            return Default::default();
        };
        let asked = std::mem::take(asked);
        let ahead = asked.with(WANTED_MIN, |asked, least| (asked * AHEAD).max(least));
        let wanted = if all || asked == Amount::ZERO { Amount::ZERO } else { ahead };
        *left = left.least(wanted);
        (*left, wanted.without(*left))
    }

    /// The payers with an allowance.
    pub fn payers(&self) -> Vec<Payer> {
        self.payers.lock().keys().copied().collect()
    }

    /// The masters have allowed so much more.
    pub fn add(&self, payer: Payer, more: Amount) {
        if let Some(Allowance { left, .. }) = self.payers.lock().get_mut(&payer) {
            *left = left.plus(more);
        }
    }

    /// The masters have ended all allowances.
    pub fn end_all(&self) {
        self.payers.lock().values_mut().for_each(|allowance| allowance.left = Amount::ZERO);
    }

    /// Forgets the payer, unless programs have asked for more since the last request. Returns
    /// whether it has.
    pub fn end(&self, payer: Payer) -> bool {
        let mut payers = self.payers.lock();
        payers.retain(|of, it| *of != payer || it.asked != Amount::ZERO);
        !payers.contains_key(&payer)
    }
}
