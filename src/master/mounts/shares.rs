//! The leader's record of which session caches which inode, and of the notices that are under way
//! (rules S).
//!
//! The leader applies a change first, and then queues a notice for each other session that shares
//! the inode. Only the writer's program waits, until each of these sessions has acknowledged its
//! notice or relies on its shares no more. Nothing here is in the log. A new leader instead takes
//! every session for one that shares everything.
//!
//! This file decides; [`super::settle`] has the calls that wait.

mod busy;
mod snapshots;

pub(super) use snapshots::ADMINISTRATION;

use mooseng_core::ids::{InodeId, LogIndex, SessionId, Term};
use mooseng_core::limits::NOTICE_WAIT_MAX;
use mooseng_core::pb::{self, Attr, FileKind, Notice};
use mooseng_core::posix::notices::{self, RecentChanges};
use mooseng_core::seam::{self, Mono};
use mooseng_core::{debug_invariant, guard, mark, shrunk};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use tokio::sync::oneshot;

/// Inodes in one [`Block`].
const BLOCK_INODES: u64 = u64::BITS as u64;
/// Most notices that wait for one session. With more it loses all its shares, which takes one
/// notice.
const OPEN_MAX: usize = 4096;
/// In place of a generation: the results are valid for the one call that asked.
pub(super) const ONCE: u64 = u64::MAX;
/// Number of the notice that ends all earlier generations.
const FIRST: u64 = 1;

/// One session's shares of consecutive inodes, with one bit for each.
#[derive(Clone, Copy, Default)]
struct Block {
    /// The mount may cache attributes, content and listing.
    state: u64,
    /// The mount may cache the permissions of the directory, whatever happens to its names.
    rights: u64,
    /// The mount's kernel may cache a name of the inode. Only a notice about that name ends this.
    named: u64,
    /// The mount's kernel may cache names in the directory.
    inside: u64,
    /// A notice has cleared the bit in `state`. Until it is acknowledged, a further change must
    /// wait for it too.
    told: u64,
    /// Number of the last notice about one of these inodes.
    told_in: u64,
    /// The session has got these shares after the sweep with the number `late_since`, and none after a
    /// later one.
    late: u64,
    late_since: u64,
}

/// A session that takes shares.
#[derive(Default)]
struct Sharer {
    generation: u64,
    /// When its latest Watch arrived; for a session of an earlier leader, at first when the term
    /// began.
    watched: Mono,
    /// Whether it has sent this leader a Watch.
    has_watched: bool,
    /// See [`pb::SharesHeard::knows_busy`].
    knows_busy: bool,
    /// The last applied entry when the generation began.
    began: LogIndex,
    /// The index of its latest batch, and the directory that was busy for it, or 0.
    batch: (LogIndex, u64),
    /// The busy directories whose names it has dropped, each with the number of that notice.
    swept: BTreeMap<u64, u64>,
    last_sweep: u64,
    /// The snapshots that it shares.
    snapshots: BTreeSet<u64>,
    /// Numbers of its blocks.
    blocks: Vec<u64>,
    /// Notices that are not acknowledged, and when each was queued. The last one has the number
    /// `last`.
    open: VecDeque<(Mono, Notice)>,
    last: u64,
    acknowledged: u64,
    /// Dropping this sender wakes the session's Watch.
    waiting: Option<oneshot::Sender<()>>,
}

impl Sharer {
    /// From this time on the mount relies on its shares no more, unless it acknowledges or watches
    /// before (invariant S9).
    fn deadline(&self) -> Mono {
        let oldest = self.open.front().map_or(self.watched, |(queued, _)| *queued);
        oldest.min(self.watched) + NOTICE_WAIT_MAX
    }

    fn queue(&mut self, notice: &Notice, now: Mono) {
        debug_invariant!(
            self.acknowledged + self.open.len() as u64 <= self.last,
            "an acknowledged notice is still open"
        );
        debug_invariant!(
            self.acknowledged.max(FIRST) + self.open.len() as u64 >= self.last,
            "a notice was dropped before its acknowledgement"
        );
        self.open.push_back((now, notice.clone()));
        self.last += 1;
        self.waiting = None;
    }
}

/// A notice: its number in a generation of shares.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct NoticeId {
    generation: u64,
    number: u64,
}

/// For each session: the notice that it must acknowledge.
pub(super) type Awaited = BTreeMap<SessionId, NoticeId>;

/// All shares of one term.
#[derive(Default)]
pub(super) struct Shares {
    term: Term,
    /// A time since which no earlier leader has answered a Watch.
    began: Mono,
    /// The last term in which this master was seen to lead, and when that was first seen.
    elected: Option<(Term, Mono)>,
    /// Whether the sessions of earlier leaders are among the sharers.
    has_inherited: bool,
    /// The last applied entry.
    index: LogIndex,
    /// The latest generation.
    generations: u64,
    sharers: BTreeMap<SessionId, Sharer>,
    blocks: BTreeMap<(u64, SessionId), Block>,
    /// Sessions that may rely on shares of an earlier generation, and until when. Every change
    /// waits for them.
    unknown: BTreeMap<SessionId, Mono>,
    /// The notices that the changes of each session have caused.
    awaited: BTreeMap<SessionId, Awaited>,
    recent: RecentChanges,
    /// The same without changes of the names in directories.
    recent_rights: RecentChanges,
    directories: busy::Directories,
}

fn place(inode: u64) -> (u64, u64) {
    (inode / BLOCK_INODES, 1 << (inode % BLOCK_INODES))
}

/// The directories whose names an operation has changed.
fn dirs_of(result: &pb::OpResult) -> impl Iterator<Item = &Attr> {
    result.parent.iter().chain(&result.new_parent)
}

impl Shares {
    /// Forgets everything if `term` is a later one. Generations begin at a random number, because a
    /// master that is restored from a copy of its directory may lead in an old term again.
    pub fn turn(&mut self, term: Term, now: Mono) {
        if self.term < term {
            let index = self.index;
            let generations = seam::rng::random_u64() >> 1;
            let began = self.elected.filter(|(won, _)| *won == term).map_or(now, |(_, at)| at);
            *self = Shares { term, began, index, generations, ..Shares::default() };
            self.recent.forget(self.index);
            self.recent_rights.forget(self.index);
        }
    }

    /// This master has won the election of `term`. Between regions its first commit may take a
    /// second more, which then counts towards the wait of invariant S5.
    pub fn elected(&mut self, term: Term, now: Mono) {
        if self.elected.is_none_or(|(won, _)| won < term) {
            self.elected = Some((term, now));
        }
    }

    /// The last applied entry.
    pub fn index(&self) -> LogIndex {
        self.index
    }

    /// Whether [`Shares::inherit`] must be called before this leader answers a mount.
    pub fn must_inherit(&self, now: Mono) -> bool {
        !self.has_inherited && now < self.began + NOTICE_WAIT_MAX
    }

    /// These sessions may rely on shares that earlier leaders have granted (invariant S5).
    pub fn inherit(&mut self, sessions: &[SessionId]) {
        if std::mem::replace(&mut self.has_inherited, true) {
            return;
        }
        for session in sessions {
            self.begin(*session, self.began);
            self.unknown.insert(*session, self.began + NOTICE_WAIT_MAX);
        }
    }

    /// Gives the session a new generation, without shares.
    fn begin(&mut self, session: SessionId, watched: Mono) {
        self.generations += 1;
        let generation = self.generations;
        let began = self.index;
        let sharer = Sharer { generation, began, watched, last: FIRST, ..Sharer::default() };
        self.sharers.insert(session, sharer);
    }

    fn remove(&mut self, session: SessionId) -> Option<Sharer> {
        let sharer = self.sharers.remove(&session)?;
        sharer.blocks.iter().for_each(|block| _ = self.blocks.remove(&(*block, session)));
        Some(sharer)
    }

    /// Ends all shares of a session that still relies on them, to make room.
    fn restart(&mut self, session: SessionId) {
        let Some(old) = self.remove(session) else { return };
        mark!("all shares of a session taken back");
        self.begin(session, old.watched);
        self.sharers.entry(session).and_modify(|new| new.has_watched = old.has_watched);
        let until = self.unknown.entry(session).or_default();
        *until = old.deadline().max(*until);
    }

    /// The session's client has said that it relies on no share.
    pub fn leave(&mut self, session: SessionId) {
        self.remove(session);
        self.unknown.remove(&session);
    }

    /// Forgets the sessions that rely on their shares no more, and the notices that no change waits
    /// for.
    pub fn expire(&mut self, now: Mono) {
        let late = self.sharers.iter().filter(|(_, sharer)| sharer.deadline() <= now);
        for session in late.map(|(session, _)| *session).collect::<Vec<_>>() {
            mark!("shares of a silent session given up");
            self.remove(session);
        }
        self.unknown.retain(|_, until| now < *until);
        self.directories.expire(now);
        for sharer in self.sharers.values_mut() {
            sharer.swept.retain(|dir, _| self.directories.is_busy(*dir, now));
        }
        let mut awaited = std::mem::take(&mut self.awaited);
        awaited.retain(|_, notices| self.still_open(notices, now).is_some());
        self.awaited = awaited;
    }

    // ---- grants ----

    /// The first of these inodes that is a busy directory, if the session knows such ones; or 0.
    fn busy_among<'a>(
        &self,
        session: SessionId,
        inodes: impl Iterator<Item = &'a Attr>,
        now: Mono,
    ) -> u64 {
        let mut dirs = inodes.filter(|it| it.kind() == FileKind::Directory).map(|it| it.inode);
        let busy = dirs.find(|dir| self.directories.is_busy(*dir, now));
        busy.filter(|_| self.sharers.get(&session).is_some_and(|it| it.knows_busy)).unwrap_or(0)
    }

    /// [`Shares::busy_among`] for the answer to a query.
    pub fn busy_in_answer<'a>(
        &mut self,
        session: SessionId,
        inodes: impl Iterator<Item = &'a Attr>,
        now: Mono,
    ) -> u64 {
        let busy = self.busy_among(session, inodes, now);
        self.directories.read(busy, self.sharers.len());
        busy
    }

    /// Grants shares of the inodes in an answer from the state at `index`, and of the directory `busy`
    /// only the permissions. Returns the generation, or [`ONCE`].
    pub fn grant<'a>(
        &mut self,
        session: SessionId,
        (index, now): (LogIndex, Mono),
        inodes: impl Iterator<Item = &'a Attr>,
        busy: u64,
    ) -> u64 {
        let Some(sharer) = self.sharers.get_mut(&session) else { return ONCE };
        let mut generation = sharer.generation;
        for attr in inodes {
            let (number, bit) = place(attr.inode);
            let block = self.blocks.entry((number, session)).or_insert_with(|| {
                sharer.blocks.push(number);
                Block::default()
            });
            let recent = if attr.inode == busy {
                mark!("only the permissions of a directory shared");
                block.rights |= bit;
                &self.recent_rights
            } else {
                block.state |= bit;
                // The mount may cache names of a shared directory without asking for their inodes.
                sharer.swept.remove(&attr.inode);
                &self.recent
            };
            block.late = block.granted_since(sharer.last_sweep) | bit;
            block.late_since = sharer.last_sweep;
            block.named |= bit;
            block.inside |= if attr.kind() == FileKind::Directory { bit } else { 0 };
            if guard!(SHARE_OF_CHANGED_INODE, recent.has(index, InodeId(attr.inode))) {
                mark!("inode changed while a query was answered");
                // The kernel may keep pages that the mount reads by this answer.
                let inode = attr.inode;
                let index = self.index.get();
                sharer.queue(&Notice { inode, index, ..Notice::default() }, now);
                generation = ONCE;
            }
        }
        if sharer.open.len() > shrunk!(OPEN_MAX) {
            self.restart(session);
        }
        generation
    }

    /// Takes all shares of the sessions that have most, until there are at most `blocks_max`
    /// blocks.
    pub fn bound(&mut self, blocks_max: usize) {
        while self.blocks.len() > blocks_max {
            let most = self.sharers.iter().max_by_key(|(_, sharer)| sharer.blocks.len());
            let Some((session, _)) = most else { return };
            self.restart(*session);
        }
    }

    /// The generation in which the session got the shares of a batch that was applied at `index`,
    /// or [`ONCE`]; and the directory that was busy.
    pub fn granted_at(&self, session: SessionId, index: LogIndex) -> (u64, u64) {
        let sharer =
            self.sharers.get(&session).filter(|it| it.began < index && it.batch.0 == index);
        sharer.map_or((ONCE, 0), |sharer| (sharer.generation, sharer.batch.1))
    }

    /// The session's generation, if it has acknowledged every notice so far.
    pub fn informed_in(&self, session: SessionId) -> Option<u64> {
        let sharer = self.sharers.get(&session)?;
        let is_behind = guard!(LOCK_OVERTAKES_NOTICE, sharer.acknowledged < sharer.last);
        (!is_behind).then_some(sharer.generation)
    }

    // ---- changes ----

    /// Queues the notices and grants the shares of an applied entry.
    pub fn applied<'a>(
        &mut self,
        (index, now): (LogIndex, Mono),
        batches: impl Iterator<Item = (&'a pb::Batch, &'a pb::BatchReply)>,
    ) {
        self.index = index;
        if self.sharers.is_empty() {
            self.recent_rights.forget(index);
            return self.recent.forget(index);
        }
        for (batch, reply) in batches {
            let session = SessionId(batch.session);
            let mut busy = self.busy_among(session, reply.results.iter().flat_map(dirs_of), now);
            if let Some(sharer) = self.sharers.get_mut(&session) {
                // A batch may be twice in one entry, and either reply may reach the client.
                if sharer.batch.0 == index {
                    busy = sharer.batch.1;
                }
                sharer.batch = (index, busy);
            }
            for (op, result) in batch.ops.iter().zip(&reply.results) {
                let Some(op) = &op.op else { continue };
                for notice in notices::caused(op, result, index) {
                    let is_of_names = dirs_of(result).any(|dir| dir.inode == notice.inode);
                    self.note(session, (&notice, is_of_names), now);
                    self.tell_others(session, (&notice, is_of_names), now);
                }
                self.grant(session, (index, now), notices::granted(op, result), busy);
            }
        }
    }

    /// Records a change. One that `is_of_names` has only added or removed a name in the directory.
    fn note(&mut self, writer: SessionId, (notice, is_of_names): (&Notice, bool), now: Mono) {
        self.recent.add(self.index, InodeId(notice.inode));
        if is_of_names {
            self.directories.changed(notice.inode, writer, now);
        }
        if guard!(BUSY_SHARE_OF_OLD_MODE, !is_of_names) {
            self.recent_rights.add(self.index, InodeId(notice.inode));
        }
        if notice.held {
            self.directories.end(notice.inode);
        }
    }

    fn tell_others(
        &mut self,
        writer: SessionId,
        (notice, is_of_names): (&Notice, bool),
        now: Mono,
    ) {
        let sweeps = self.directories.is_busy(notice.parent, now);
        let (number, bit) = place(notice.inode);
        let mut crowded = BTreeSet::new();
        let all = (number, SessionId(0))..(number + 1, SessionId(0));
        for ((_, session), block) in self.blocks.range_mut(all) {
            let named = if notice.parent != 0 { block.named } else { 0 };
            let inside =
                if guard!(HOLD_KEEPS_NAMES_INSIDE, notice.held) { block.inside } else { 0 };
            let rights =
                if guard!(BUSY_DIR_KEEPS_OLD_MODE, !is_of_names) { block.rights } else { 0 };
            let is_cached = (block.state | rights | named | inside) & bit != 0;
            if *session == writer || !(is_cached || block.told & bit != 0) {
                continue;
            }
            let Some(sharer) = self.sharers.get_mut(session) else { continue };
            if block.told_in <= sharer.acknowledged {
                block.told = 0;
            }
            if is_cached && !(sweeps && sharer.knows_busy && sharer.sweep(block, notice, now)) {
                sharer.queue(notice, now);
                block.state &= !bit;
                block.rights &= !bit;
                block.inside &= !(inside & bit);
                block.told |= bit;
                block.told_in = sharer.last;
            }
            crowded.extend((sharer.open.len() > shrunk!(OPEN_MAX)).then_some(*session));
            if is_cached || guard!(SECOND_CHANGE_DOES_NOT_WAIT, block.told & bit != 0) {
                let awaited = self.awaited.entry(writer).or_default();
                let notice = awaited.entry(*session).or_default();
                let earlier =
                    if notice.generation == sharer.generation { notice.number } else { 0 };
                *notice =
                    NoticeId { generation: sharer.generation, number: block.told_in.max(earlier) };
            }
        }
        crowded.into_iter().for_each(|session| self.restart(session));
    }

    /// Asks these sessions to end the locks of their closed descriptors of a file (invariant F7).
    /// Leaves out a session with many open notices, so that these notices never cost it its shares.
    pub fn ask_for_closes(
        &mut self,
        sessions: &BTreeSet<SessionId>,
        inode: u64,
        now: Mono,
    ) -> Awaited {
        let notice = Notice { inode, closes: true, ..Notice::default() };
        let ask = |session: &SessionId| {
            let sharer = self.sharers.get_mut(session);
            let sharer = sharer
                .filter(|sharer| sharer.has_watched && sharer.open.len() < shrunk!(OPEN_MAX) / 2)?;
            sharer.queue(&notice, now);
            Some((*session, NoticeId { generation: sharer.generation, number: sharer.last }))
        };
        sessions.iter().filter_map(ask).collect()
    }

    /// The notices that the session's changes so far have caused.
    pub fn awaited(&self, session: SessionId) -> Awaited {
        self.awaited.get(&session).cloned().unwrap_or_default()
    }

    /// Removes from `awaited` what needs no more waiting. Returns when the next of the others is
    /// given up.
    pub fn still_open(&self, awaited: &mut Awaited, now: Mono) -> Option<Mono> {
        let deadline = |session: &SessionId, NoticeId { generation, number }| {
            let sharer = self.sharers.get(session)?;
            let is_open = sharer.generation == generation && sharer.acknowledged < number;
            Some(sharer.deadline()).filter(|deadline| is_open && now < *deadline)
        };
        awaited.retain(|session, notice| deadline(session, *notice).is_some());
        awaited.iter().filter_map(|(session, notice)| deadline(session, *notice)).min()
    }

    /// `None` if all other mounts know the changes of `writer` that have caused `awaited`.
    /// Otherwise the time at which that may become true without an acknowledgement.
    pub fn unsettled(&self, writer: SessionId, awaited: &mut Awaited, now: Mono) -> Option<Mono> {
        let unknown =
            self.unknown.iter().filter(|(other, until)| **other != writer && now < **until);
        unknown.map(|(_, until)| *until).chain(self.still_open(awaited, now)).min()
    }

    // ---- Watch ----

    /// The session's record for a Watch that arrived at `arrived`.
    fn watcher(&mut self, session: SessionId, arrived: Mono, now: Mono) -> &mut Sharer {
        // Writers may have stopped waiting for this session, so its generation must not be renewed.
        if self.sharers.get(&session).is_some_and(|sharer| sharer.deadline() <= now) {
            self.remove(session);
        }
        if !self.sharers.contains_key(&session) {
            self.begin(session, arrived);
        }
        let sharer = self.sharers.get_mut(&session).expect("the session has a record");
        sharer.watched = sharer.watched.max(arrived);
        sharer.has_watched = true;
        sharer
    }

    /// Takes the acknowledgements of a Watch. Returns a receiver that ends when there is news for
    /// the session.
    pub fn watch(
        &mut self,
        session: SessionId,
        heard: &pb::SharesHeard,
        now: Mono,
    ) -> oneshot::Receiver<()> {
        let (waiting, news) = oneshot::channel();
        let sharer = self.watcher(session, now, now);
        sharer.knows_busy = heard.knows_busy;
        let is_current = heard.generation == sharer.generation;
        if is_current {
            sharer.acknowledged = sharer.acknowledged.max(heard.acknowledged.min(sharer.last));
            let open = (sharer.last - sharer.acknowledged) as usize;
            sharer.open.drain(..sharer.open.len().saturating_sub(open));
        }
        sharer.waiting = (is_current && heard.received >= sharer.last).then_some(waiting);
        if sharer.acknowledged >= FIRST {
            self.unknown.remove(&session);
        }
        news
    }

    /// The answer to a Watch that arrived at `arrived`.
    pub fn news(
        &mut self,
        session: SessionId,
        heard: &pb::SharesHeard,
        (arrived, now): (Mono, Mono),
    ) -> pb::ShareNews {
        let sharer = self.watcher(session, arrived, now);
        let received = if heard.generation == sharer.generation { heard.received } else { 0 };
        let new = sharer.last.saturating_sub(received) as usize;
        let notices = sharer.open.iter().skip(sharer.open.len().saturating_sub(new));
        let age = sharer.open.front().map(|(queued, _)| now.since(*queued)).unwrap_or_default();
        pb::ShareNews {
            generation: sharer.generation,
            notices: notices.map(|(_, notice)| notice.clone()).collect(),
            last: sharer.last,
            open_ms: age.as_nanos().div_ceil(1_000_000) as u32,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::pb::op::Op;

    const READER: SessionId = SessionId(1);
    const WRITER: SessionId = SessionId(2);
    const OTHER: SessionId = SessionId(3);
    const NOW: Mono = Mono(1);

    fn file(inode: u64) -> Attr {
        Attr { inode, kind: FileKind::Regular.into(), ..Attr::default() }
    }

    /// The reader gets the news, and acknowledges them at `now`.
    fn hear(shares: &mut Shares, now: Mono) -> pb::ShareNews {
        let news = shares.news(READER, &pb::SharesHeard::default(), (now, now));
        let generation = news.generation;
        let received = news.last;
        drop(shares.watch(
            READER,
            &pb::SharesHeard { generation, received, acknowledged: received, knows_busy: true },
            now,
        ));
        news
    }

    /// A leader whose reader shares these inodes.
    fn sharing(inodes: &[u64]) -> Shares {
        let mut shares = Shares::default();
        shares.turn(Term(1), NOW);
        let generation = hear(&mut shares, NOW).generation;
        let attrs: Vec<Attr> = inodes.iter().copied().map(file).collect();
        assert_eq!(shares.grant(READER, (LogIndex(0), NOW), attrs.iter(), 0), generation);
        shares
    }

    fn chmod(shares: &mut Shares, session: SessionId, inode: u64) {
        let op = Some(Op::Setattr(pb::SetattrOp { inode, ..Default::default() }));
        let ops = vec![pb::Op { op, ..Default::default() }];
        let batch = pb::Batch { session: session.get(), ops, ..Default::default() };
        let results = vec![pb::OpResult { attr: Some(file(inode)), ..Default::default() }];
        let reply = pb::BatchReply { results, ..Default::default() };
        shares.applied((LogIndex(shares.index.get() + 1), NOW), [(&batch, &reply)].into_iter());
    }

    fn waits(shares: &Shares, session: SessionId, now: Mono) -> bool {
        shares.unsettled(session, &mut shares.awaited(session), now).is_some()
    }

    #[test]
    fn two_changes_wait_for_one_notice_and_a_third_for_none() {
        let mut shares = sharing(&[7]);
        chmod(&mut shares, WRITER, 8);
        chmod(&mut shares, READER, 7);
        assert!(!waits(&shares, WRITER, NOW) && !waits(&shares, READER, NOW));
        chmod(&mut shares, WRITER, 7);
        chmod(&mut shares, OTHER, 7);
        assert!(waits(&shares, WRITER, NOW) && waits(&shares, OTHER, NOW));
        assert_eq!(hear(&mut shares, NOW).notices.len(), 1);
        chmod(&mut shares, WRITER, 7);
        assert!(!waits(&shares, WRITER, NOW) && !waits(&shares, OTHER, NOW));
    }

    #[test]
    fn a_mount_that_watches_and_acknowledges_nothing_loses_its_shares() {
        let mut shares = sharing(&[7]);
        let generation = hear(&mut shares, NOW).generation;
        chmod(&mut shares, WRITER, 7);
        let deaf = pb::SharesHeard { generation, received: 2, acknowledged: 1, knows_busy: true };
        let soon = NOW + NOTICE_WAIT_MAX / 2;
        let late = NOW + NOTICE_WAIT_MAX;
        drop(shares.watch(READER, &deaf, soon));
        assert_eq!(shares.news(READER, &deaf, (soon, soon)).open_ms, 1250);
        assert!(waits(&shares, WRITER, soon) && !waits(&shares, WRITER, late));
        assert_ne!(shares.news(READER, &deaf, (soon, late)).generation, generation);
        assert!(shares.blocks.is_empty());
    }

    #[test]
    fn an_answer_that_a_change_has_overtaken_is_used_once() {
        let mut shares = sharing(&[]);
        chmod(&mut shares, WRITER, 7);
        assert_eq!(shares.grant(READER, (LogIndex(0), NOW), [file(7)].iter(), 0), ONCE);
        assert_ne!(shares.grant(READER, (LogIndex(1), NOW), [file(7)].iter(), 0), ONCE);
    }

    #[test]
    fn blocks_and_notices_are_bounded() {
        let mut shares = sharing(&[0, 64, 128]);
        shares.bound(2);
        assert!(shares.blocks.is_empty() && waits(&shares, WRITER, NOW), "until the mount knows");
        hear(&mut shares, NOW);
        assert!(!waits(&shares, WRITER, NOW));

        let inodes: Vec<u64> = (0..=OPEN_MAX as u64).collect();
        let mut shares = sharing(&inodes);
        inodes.iter().for_each(|inode| chmod(&mut shares, WRITER, *inode));
        assert!(shares.sharers[&READER].open.is_empty() && waits(&shares, WRITER, NOW));
    }

    #[test]
    fn a_new_leader_waits_for_the_other_sessions_of_the_old_one() {
        let mut shares = Shares::default();
        shares.turn(Term(2), NOW);
        shares.inherit(&[READER, WRITER]);
        assert!(waits(&shares, WRITER, NOW) && !waits(&shares, WRITER, NOW + NOTICE_WAIT_MAX));
        hear(&mut shares, NOW);
        assert!(!waits(&shares, WRITER, NOW) && waits(&shares, READER, NOW));
    }
}
