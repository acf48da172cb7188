//! O2 and O3: reads return written bytes, and synced data is never lost. Sources: the calls of the
//! simulated clients and their answers; the log, which shows when a session has ended.
//!
//! Every block that a client writes begins with the numbers of its file, its write and its place in
//! the file. The rest of the block follows from these numbers.
//!
//! O2: a read returns only holes and whole blocks that were written at exactly that place, and no
//! file ends behind the last block that was written to it.
//!
//! O3, for data:
//!
//! - When an fsync succeeds, the latest write of each block becomes the block's **floor**. Every
//!   open that begins afterwards, on any machine and after any disaster, reads the floor or a newer
//!   write, and the file does not end before a block with a floor.
//! - A write that another mount has read is committed, so it becomes a floor too.
//! - When a close succeeds, the same holds for the latest writes as long as the writer's session
//!   lives, and for good if the mount waits for data at each close.
//! - A writer sees its own latest writes. Reads through one descriptor never go back to an older
//!   write.
//! - Un-synced writes may be lost, and may appear late, even after their writer died.
//!
//! O3, for names:
//!
//! - A name whose creation succeeded exists until a client asks for its removal; a name whose
//!   removal succeeded is gone. Both may be undone when the session ends in which the mount did it,
//!   unless a later fsync on this mount has succeeded, or another mount has seen it.
//! - A name that another mount has found exists, even if its creator got no answer.
//! - Caches may hide for their time to live that a name was created or removed, or that a file
//!   grew. A lookup that begins later must show it.
//!
//! Not checked:
//!
//! - The order of un-synced writes to different blocks.
//! - Whether a writer's own un-synced writes survive after it has read them: they may be lost with
//!   the writer.
//! - Whether a descriptor sees data that was synced after it was opened (close-to-open does not
//!   promise that).
//! - Attributes other than the size, and names written by two clients at once.

use super::Applies;
use crate::failure::{Oracle, violation};
use crate::trace;
use mooseng_core::errno::Errno;
use mooseng_core::pb::proposal::Kind as Proposal;
use mooseng_core::pb::{self, outcome};
use mooseng_core::seam::{Mutex, MutexGuard};
use mooseng_raft::{Applied, Taken};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Bytes of one block. Less than the limit of inline pieces, so that small files stay in the
/// metadata.
pub const BLOCK: usize = 256;
const MAGIC: u64 = 0x6d6f_6f73_652d_6f32;

/// Whether a name exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exists {
    /// It does: an answer has shown it.
    Yes,
    /// It does not: its removal succeeded.
    No,
    /// Unknown: an operation on it has no answer.
    Maybe,
}

impl Exists {
    /// What is wrong with a lookup that found the name, or did not.
    fn contradicts(self, found: bool) -> Option<&'static str> {
        match self {
            Exists::Yes if !found => Some("not found, but an earlier answer showed that it exists"),
            Exists::No if found => Some("found, but its removal had succeeded"),
            _ => None,
        }
    }
}

#[derive(Clone, Default)]
struct Block {
    /// The floor: every reader must see this write or a newer one. 0 if there is none.
    floor: u64,
    /// When the block got its first floor.
    floor_ns: u64,
    /// The latest write that was closed in a session which still lives; 0 if there is none.
    closed: u64,
    /// When the block was first closed in this session.
    closed_ns: u64,
    /// The latest write.
    latest: u64,
}

struct File {
    /// Names the file in its blocks.
    number: u64,
    exists: Exists,
    /// Since when `exists` has its value.
    since_ns: u64,
    /// The session in which the mount created or removed the name; 0 if it is not known.
    session: u64,
    /// `exists` keeps its value when that session ends.
    is_durable: bool,
    /// That session has ended before `exists` was durable.
    lost: bool,
    /// A client has asked for its removal.
    removing: bool,
    /// The number of the latest write; 0 before the first.
    seq: u64,
    /// Writes up to this one may be lost: their fsync failed or their writer died.
    uncertain: u64,
    blocks: Vec<Block>,
}

/// What the file system has promised to the clients. Clones share their state.
#[derive(Clone, Default)]
pub struct Ledger {
    files: Arc<Mutex<BTreeMap<String, File>>>,
    sessions: Arc<Mutex<Sessions>>,
}

/// The sessions that the log has opened.
#[derive(Default)]
struct Sessions {
    /// The last entry of the log that was taken.
    index: u64,
    /// By session: the mount, and whether the session has ended.
    all: BTreeMap<u64, (String, bool)>,
}

/// A moment of a mount: what an fsync or a close that begins now must store.
#[derive(Clone, Copy)]
pub struct Position {
    /// The latest write of the file.
    write: u64,
    ns: u64,
    session: u64,
}

/// The floors of a file at one moment.
pub struct Floors(Vec<u64>);

/// The result of a read.
pub struct Look<'a> {
    /// First block asked for.
    pub first: usize,
    /// Number of blocks asked for.
    pub asked: usize,
    /// The bytes returned; fewer if the file ends.
    pub bytes: &'a [u8],
    /// The floors from when the file was opened.
    pub floors: &'a Floors,
    /// Whether the reader wrote the file itself: it must see its latest writes.
    pub own: bool,
}

/// The write that each block of a [`Look`] shows; 0 for a hole.
pub struct Seen {
    first: usize,
    writes: Vec<u64>,
}

impl Seen {
    /// Whether the last block is a hole.
    pub fn ends_in_hole(&self) -> bool {
        self.writes.last() == Some(&0)
    }
}

impl Block {
    /// The oldest write that a reader who opens the file now may see.
    fn oldest(&self) -> u64 {
        self.floor.max(self.closed)
    }

    /// From now on readers must see this write or a newer one, as long as the writer's session
    /// lives.
    fn close(&mut self, write: u64) {
        if self.closed == 0 && write > 0 {
            self.closed_ns = trace::now_ns();
        }
        self.closed = self.closed.max(write);
    }

    /// Whether every reader must have seen some write since `by_ns` or longer.
    fn is_visible(&self, by_ns: u64) -> bool {
        let is_old = |write: u64, since_ns: u64| write > 0 && since_ns <= by_ns;
        is_old(self.floor, self.floor_ns) || is_old(self.closed, self.closed_ns)
    }

    /// From now on readers must see this write or a newer one.
    fn raise(&mut self, write: u64) {
        if self.floor == 0 && write > 0 {
            self.floor_ns = trace::now_ns();
        }
        self.floor = self.floor.max(write);
    }
}

impl Floors {
    /// A descriptor has read `seen`. From now on it must not read older writes.
    pub fn raise(&mut self, seen: &Seen) {
        let end = seen.first + seen.writes.len();
        self.0.resize(self.0.len().max(end), 0);
        for (floor, write) in self.0[seen.first..end].iter_mut().zip(&seen.writes) {
            *floor = (*floor).max(*write);
        }
    }
}

impl Ledger {
    fn files(&self) -> MutexGuard<'_, BTreeMap<String, File>> {
        self.files.lock()
    }

    /// The newest session of the mount that makes this name, and whether it lives.
    fn session_of(&self, name: &str) -> (u64, bool) {
        let sessions = self.sessions.lock();
        let newest = sessions.all.iter().rfind(|(_, (mount, _))| mount == mount_of(name));
        newest.map_or((0, true), |(session, (_, ended))| (*session, !ended))
    }

    /// Every name that a client ever began to create.
    pub fn names(&self) -> Vec<String> {
        self.files().keys().cloned().collect()
    }

    /// The newest names, at most `most`, the newest first.
    pub fn newest(&self, most: usize) -> Vec<String> {
        let files = self.files();
        let mut names: Vec<(u64, &String)> = files.iter().map(|(n, f)| (f.number, n)).collect();
        names.sort_unstable_by(|a, b| b.cmp(a));
        names.into_iter().take(most).map(|(_, name)| name.clone()).collect()
    }

    /// A client is about to create a name that no client has used before.
    pub fn creating(&self, name: &str) {
        let mut files = self.files();
        let number = files.len() as u64 + 1;
        let exists = Exists::Maybe;
        let removing = false;
        let blocks = Vec::new();
        let since_ns = trace::now_ns();
        let file = File {
            number,
            exists,
            since_ns,
            session: 0,
            is_durable: false,
            lost: false,
            removing,
            seq: 0,
            uncertain: 0,
            blocks,
        };
        assert!(files.insert(name.to_owned(), file).is_none(), "{name} is used twice");
    }

    /// The creation has succeeded.
    pub fn created(&self, name: &str) {
        self.answered(name, Exists::Yes);
    }

    /// The mount has created or removed the name. If its session has ended by now, that may be
    /// lost.
    fn answered(&self, name: &str, exists: Exists) {
        let (session, lives) = self.session_of(name);
        self.with(name, |file| {
            file.becomes(if lives { exists } else { Exists::Maybe });
            (file.session, file.is_durable, file.lost) = (session, false, !lives);
        });
    }

    /// A client is about to ask for the name's removal.
    pub fn removing(&self, name: &str) {
        self.with(name, |file| {
            file.becomes(Exists::Maybe);
            file.removing = true;
        });
    }

    /// Another mount has found the name: it exists for good, unless a client has asked for its
    /// removal.
    pub fn found(&self, name: &str) {
        self.with(name, |file| {
            if !file.removing {
                file.becomes(Exists::Yes);
                file.is_durable = true;
                file.lost = false;
            }
        });
    }

    /// The removal has succeeded.
    pub fn removed(&self, name: &str) {
        self.answered(name, Exists::No);
    }

    fn with<T>(&self, name: &str, work: impl FnOnce(&mut File) -> T) -> T {
        work(self.files().get_mut(name).expect("a file of the ledger"))
    }

    /// The bytes of a new write of `count` blocks from block `first`.
    pub fn write(&self, name: &str, first: usize, count: usize) -> Vec<u8> {
        self.with(name, |file| {
            file.seq += 1;
            let end = file.blocks.len().max(first + count);
            file.blocks.resize(end, Block::default());
            let mut bytes = Vec::with_capacity(count * BLOCK);
            for index in first..first + count {
                file.blocks[index].latest = file.seq;
                stamp(file.number, file.seq, index as u64, &mut bytes);
            }
            bytes
        })
    }

    /// Take this when an fsync or a close begins, and pass it on when that succeeds.
    pub fn position(&self, name: &str) -> Position {
        let (session, _) = self.session_of(name);
        let ns = trace::now_ns();
        self.with(name, |file| Position { write: file.seq, ns, session })
    }

    /// An fsync that began at `position` has succeeded, or a close of a mount that does the same
    /// then. All names that the mount had created or removed before are durable too.
    pub fn synced(&self, name: &str, position: Position) {
        self.with(name, |file| {
            for block in &mut file.blocks {
                if block.latest <= position.write && block.latest > file.uncertain {
                    block.raise(block.latest);
                }
            }
        });
        for (other, file) in self.files().iter_mut() {
            let same_mount = mount_of(other) == mount_of(name) && file.session == position.session;
            file.is_durable |= same_mount && file.since_ns <= position.ns;
        }
    }

    /// A close that began at `position` has succeeded.
    pub fn closed(&self, name: &str, position: Position) {
        let (session, lives) = self.session_of(name);
        if !lives || session != position.session {
            return;
        }
        self.with(name, |file| {
            for block in &mut file.blocks {
                if block.latest <= position.write && block.latest > file.uncertain {
                    block.close(block.latest);
                }
            }
        });
    }

    /// An operation on the file failed: its un-synced writes may be lost.
    pub fn failed(&self, name: &str) {
        self.with(name, |file| file.uncertain = file.seq);
    }

    /// A client died or lost its session: the un-synced writes of all files with this prefix may be
    /// lost.
    pub fn lost_unsynced(&self, prefix: &str) {
        for (_, file) in self.files().iter_mut().filter(|(name, _)| name.starts_with(prefix)) {
            file.lose_unsynced();
        }
    }

    /// The log has ended a session: what its mount has not synced may be lost.
    fn end(&self, session: u64) {
        let mount = {
            let mut sessions = self.sessions.lock();
            let Some((mount, ended)) = sessions.all.get_mut(&session) else { return };
            if std::mem::replace(ended, true) {
                return;
            }
            mount.clone()
        };
        for (name, file) in self.files().iter_mut() {
            if mount_of(name) != mount {
                continue;
            }
            file.lose_unsynced();
            if file.session == session && !file.is_durable {
                file.becomes(Exists::Maybe);
                file.lost = true;
            }
        }
    }

    /// The oldest writes that a reader who opens the file now may see.
    pub fn floors(&self, name: &str) -> Floors {
        Floors(self.with(name, |file| file.blocks.iter().map(Block::oldest).collect()))
    }

    /// Checks the result of a read. If the reader is not the file's writer, the writes that the
    /// read shows become floors.
    pub fn check(&self, who: &str, name: &str, look: &Look<'_>) -> Seen {
        let checked = self.with(name, |file| {
            let writes = file.check(look)?;
            if !look.own {
                file.observed(look.first, &writes);
            }
            Ok(writes)
        });
        match checked {
            Ok(writes) => Seen { first: look.first, writes },
            Err((oracle, why)) => {
                let why: String = why;
                violation(oracle, format!("{who} reads {name}: {why}"))
            }
        }
    }

    /// Whether the name exists, as far as is known.
    pub fn existence(&self, name: &str) -> Exists {
        self.with(name, |file| file.exists)
    }

    /// Checks the result of a lookup that used no cache. `before` is what [`Ledger::existence`]
    /// returned before the lookup; if that has changed since, either result is right.
    pub fn check_name(&self, who: &str, name: &str, before: Exists, found: bool) {
        let exists = self.existence(name);
        if exists != before {
            return;
        }
        if let Some(why) = exists.contradicts(found) {
            violation(Oracle::Durability, format!("{who} looks up {name}: {why}"));
        }
        if exists == Exists::No {
            // Names are not used again, so the removal is committed.
            self.with(name, |file| file.is_durable = true);
        }
    }

    /// Checks the result of a lookup that began at `began_ns`: the file's size in bytes, or `None`
    /// if the name was not found. Caches may be as old as `ttl`.
    pub fn check_lookup(
        &self,
        who: &str,
        name: &str,
        began_ns: u64,
        found: Option<u64>,
        ttl: Duration,
    ) {
        // The machines' clocks run at different speeds.
        let hidden = ttl * 101 / 100 + Duration::from_millis(20);
        let Some(by) = began_ns.checked_sub(hidden.as_nanos() as u64) else { return };
        let wrong = self.with(name, |file| file.check_lookup(by, found));
        if let Some(why) = wrong {
            violation(Oracle::Durability, format!("{who} looks up {name}: {why}"));
        }
    }

    /// Whether a client has asked for the name's removal, or its creation may be lost.
    pub fn may_be_gone(&self, name: &str) -> bool {
        self.with(name, |file| file.removing || file.lost)
    }

    /// Whether the name's creation may be lost with its session.
    pub fn is_lost(&self, name: &str) -> bool {
        self.with(name, |file| file.lost)
    }
}

impl Applies for Ledger {
    fn applied(&self, _node: &str, applied: &Applied<'_>) {
        let Taken::Command(command, outcomes) = applied.what else { return };
        {
            let mut sessions = self.sessions.lock();
            if applied.index.0 <= sessions.index {
                return;
            }
            sessions.index = applied.index.0;
        }
        for (proposal, outcome) in command.proposals.iter().zip(outcomes) {
            match (&proposal.kind, &outcome.kind) {
                (Some(Proposal::OpenSession(cmd)), Some(outcome::Kind::Session(reply))) => {
                    let new = || (cmd.host.clone(), false);
                    self.sessions.lock().all.entry(reply.session).or_insert_with(new);
                }
                (Some(Proposal::EndSession(cmd)), _) => self.end(cmd.session),
                (Some(Proposal::Batch(batch)), Some(outcome::Kind::Batch(reply)))
                    if is_over(reply) =>
                {
                    self.end(batch.session);
                }
                _ => {}
            }
        }
    }
}

/// Whether the session of a batch is over, perhaps because of an operation in this batch.
fn is_over(reply: &pb::BatchReply) -> bool {
    reply.errno == Errno::ESTALE.get()
}

/// The mount that makes this name. The names of a mount consist of its own one, a dash and a
/// number.
fn mount_of(name: &str) -> &str {
    name.rsplit_once('-').map_or("", |(mount, _)| mount)
}

impl File {
    /// The writes that no fsync has confirmed may be lost.
    fn lose_unsynced(&mut self) {
        self.uncertain = self.seq;
        self.blocks.iter_mut().for_each(|block| block.closed = 0);
    }

    fn becomes(&mut self, exists: Exists) {
        if self.exists != exists {
            self.exists = exists;
            self.since_ns = trace::now_ns();
        }
    }

    /// What is wrong with the result of a lookup. It must show every name and size that has been
    /// true since `by_ns` or longer.
    fn check_lookup(&self, by_ns: u64, found: Option<u64>) -> Option<String> {
        let contradiction = self.exists.contradicts(found.is_some());
        if self.since_ns <= by_ns && contradiction.is_some() {
            return contradiction.map(str::to_owned);
        }
        let size = found?;
        let is_visible = |block: &Block| block.is_visible(by_ns);
        let least =
            self.blocks.iter().rposition(is_visible).map_or(0, |at| (at + 1) * BLOCK) as u64;
        (size < least)
            .then(|| format!("its size is {size}, but {least} bytes were synced or closed"))
    }

    /// Checks a read; returns the write that each block shows.
    fn check(&self, look: &Look<'_>) -> Result<Vec<u64>, (Oracle, String)> {
        let blocks = look.bytes.chunks(BLOCK);
        let end = look.first + blocks.len();
        let longest = self.blocks.len().min(look.first + look.asked).max(look.first);
        if end > longest {
            return Err((
                Oracle::DataIntegrity,
                format!("the read ends at block {end}, but must end by {longest}"),
            ));
        }
        let mut writes = Vec::with_capacity(blocks.len());
        for (at, block) in (look.first..).zip(blocks) {
            let latest = self.blocks[at].latest;
            let seq = self.seq_of(block, at).ok_or_else(|| {
                let begin = &block[..block.len().min(40)];
                (
                    Oracle::DataIntegrity,
                    format!("block {at} was never written like this: {begin:02x?}..."),
                )
            })?;
            let oldest = self.oldest_allowed(at, look);
            if seq < oldest || seq > latest {
                let expected = format!("expected {oldest} to {latest}");
                return Err((
                    Oracle::Durability,
                    format!("block {at} shows write {seq}, {expected}"),
                ));
            }
            writes.push(seq);
        }
        match (end..longest).find(|at| self.oldest_allowed(*at, look) > 0) {
            Some(at) => {
                let oldest = self.oldest_allowed(at, look);
                let lost = format!("block {at} must show write {oldest} or a newer one");
                Err((Oracle::Durability, format!("the read ends at block {end}, but {lost}")))
            }
            None => Ok(writes),
        }
    }

    /// The oldest write that this read may show at this block.
    fn oldest_allowed(&self, at: usize, look: &Look<'_>) -> u64 {
        let block = &self.blocks[at];
        if look.own && block.latest > self.uncertain {
            return block.latest;
        }
        // The writer's session may have ended while the file was being opened.
        let floor = look.floors.0.get(at).copied().unwrap_or(0);
        floor.min(block.oldest())
    }

    /// Another mount has read these writes, from block `first` on: they are committed.
    fn observed(&mut self, first: usize, writes: &[u64]) {
        for (block, write) in self.blocks.iter_mut().skip(first).zip(writes) {
            block.raise(*write);
        }
    }

    /// The write that a block shows; 0 for a hole, `None` if no write has put these bytes here.
    fn seq_of(&self, block: &[u8], at: usize) -> Option<u64> {
        if block.len() < BLOCK {
            return None;
        }
        if block.iter().all(|byte| *byte == 0) {
            return Some(0);
        }
        let word = |i: usize| u64::from_le_bytes(block[i * 8..i * 8 + 8].try_into().expect("8"));
        let mut expected = Vec::with_capacity(BLOCK);
        stamp(self.number, word(2), at as u64, &mut expected);
        (word(0) == MAGIC && expected == block).then(|| word(2))
    }
}

/// Appends the block that write `seq` of file `number` puts at `index`.
fn stamp(number: u64, seq: u64, index: u64, out: &mut Vec<u8>) {
    let end = out.len() + BLOCK;
    for word in [MAGIC, number, seq, index] {
        out.extend_from_slice(&word.to_le_bytes());
    }
    let mut state = number.rotate_left(40) ^ seq.rotate_left(20) ^ index;
    while out.len() < end {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        out.extend_from_slice(&(state ^ state >> 29).to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(ledger: &Ledger, bytes: &[u8], own: bool) -> Result<(), Oracle> {
        let look = Look { first: 0, asked: 4, bytes, floors: &ledger.floors("f"), own };
        ledger.with("f", |file| file.check(&look)).map(drop).map_err(|(oracle, _)| oracle)
    }

    #[test]
    fn ends_that_are_too_early_or_too_late_are_seen() {
        let ledger = Ledger::default();
        ledger.creating("f");
        let first = ledger.write("f", 0, 2);
        assert_eq!(outcome(&ledger, &[], false), Ok(()), "not synced yet");
        assert_eq!(
            outcome(&ledger, &first[..BLOCK], true),
            Err(Oracle::Durability),
            "the writer misses one"
        );
        ledger.synced("f", ledger.position("f"));
        assert_eq!(
            outcome(&ledger, &[], false),
            Err(Oracle::Durability),
            "all synced blocks are lost"
        );
        assert_eq!(
            outcome(&ledger, &first[..BLOCK], false),
            Err(Oracle::Durability),
            "the last one is lost"
        );
        assert_eq!(
            outcome(&ledger, &first[..BLOCK + 9], false),
            Err(Oracle::DataIntegrity),
            "half a block"
        );
        let longer = [&first[..], &[0; BLOCK]].concat();
        assert_eq!(
            outcome(&ledger, &longer, false),
            Err(Oracle::DataIntegrity),
            "no write reached this block"
        );
    }

    #[test]
    fn a_write_that_another_mount_has_read_is_a_floor() {
        let ledger = Ledger::default();
        ledger.creating("f");
        let first = ledger.write("f", 0, 2);
        let floors = &ledger.floors("f");
        let look = |own| Look { first: 0, asked: 4, bytes: &first, floors, own };
        ledger.check("c1", "f", &look(true));
        ledger.lost_unsynced("f");
        assert_eq!(outcome(&ledger, &[], false), Ok(()), "only its writer has read it");
        ledger.check("c2", "f", &look(false));
        assert_eq!(
            outcome(&ledger, &[], false),
            Err(Oracle::Durability),
            "another mount has read it"
        );
    }

    #[test]
    fn what_was_not_synced_may_be_lost_with_its_session() {
        let ledger = Ledger::default();
        ledger.sessions.lock().all.insert(5, ("c1-1".to_owned(), false));
        let make = |name: &str| {
            ledger.creating(name);
            ledger.created(name);
            ledger.write(name, 0, 1)
        };
        let bytes = make("c1-1-1");
        ledger.synced("c1-1-1", ledger.position("c1-1-1"));
        let later = make("c1-1-2");
        ledger.closed("c1-1-2", ledger.position("c1-1-2"));
        let oldest = |name: &str| ledger.floors(name).0[0];
        assert_eq!((oldest("c1-1-1"), oldest("c1-1-2")), (1, 1));
        let floors = &ledger.floors("c1-1-2");
        ledger.end(5);
        let look = Look { first: 0, asked: 1, bytes: &[], floors, own: false };
        assert!(ledger.with("c1-1-2", |file| file.check(&look)).is_ok(), "opened just before");
        assert_eq!((oldest("c1-1-1"), oldest("c1-1-2")), (1, 0));
        assert_eq!(ledger.existence("c1-1-1"), Exists::Yes);
        assert_eq!(ledger.existence("c1-1-2"), Exists::Maybe);
        make("c1-1-3");
        assert_eq!(ledger.existence("c1-1-3"), Exists::Maybe, "the mount did not know of the end");
        assert_ne!(bytes, later);
    }

    #[test]
    fn lookups_may_be_as_old_as_caches() {
        let ledger = Ledger::default();
        ledger.creating("f");
        let wrong =
            |by_ns, found| ledger.with("f", |file| file.check_lookup(by_ns, found)).is_some();
        assert!(!wrong(9, None) && !wrong(9, Some(0)), "the creation has no answer yet");
        ledger.created("f");
        ledger.write("f", 0, 2);
        assert!(wrong(9, None) && !wrong(9, Some(0)), "not synced");
        ledger.synced("f", ledger.position("f"));
        assert!(wrong(9, Some(2 * BLOCK as u64 - 1)) && !wrong(9, Some(2 * BLOCK as u64)));
        ledger.with("f", |file| {
            file.since_ns = 10;
            file.blocks[1].floor_ns = 10;
        });
        assert!(!wrong(9, None) && !wrong(9, Some(BLOCK as u64)), "caches may hide it");
        assert!(wrong(10, None) && wrong(10, Some(BLOCK as u64)), "no cache is that old");
        ledger.removing("f");
        assert!(!wrong(10, None));
        ledger.removed("f");
        assert!(wrong(10, Some(2 * BLOCK as u64)) && !wrong(10, None));
    }

    #[test]
    fn lost_stale_and_foreign_blocks_are_told_apart() {
        let ledger = Ledger::default();
        ledger.creating("f");
        ledger.created("f");
        let first = ledger.write("f", 0, 2);
        ledger.synced("f", ledger.position("f"));
        let second = ledger.write("f", 0, 1);
        let newer = [&second[..], &first[BLOCK..]].concat();
        assert_eq!(outcome(&ledger, &newer, true), Ok(()));
        assert_eq!(
            outcome(&ledger, &first, false),
            Ok(()),
            "not synced yet: other mounts may see the old write"
        );
        assert_eq!(
            outcome(&ledger, &first, true),
            Err(Oracle::Durability),
            "the writer must see its own"
        );
        ledger.failed("f");
        assert_eq!(outcome(&ledger, &first, true), Ok(()), "a failed write may be lost");
        assert_eq!(
            outcome(&ledger, &vec![0; 2 * BLOCK], false),
            Err(Oracle::Durability),
            "a hole where data was"
        );
        let swapped = [&first[BLOCK..], &second[..]].concat();
        assert_eq!(
            outcome(&ledger, &swapped, false),
            Err(Oracle::DataIntegrity),
            "blocks at wrong places"
        );
        let mut torn = first.clone();
        torn[100] ^= 1;
        assert_eq!(outcome(&ledger, &torn, false), Err(Oracle::DataIntegrity));
    }
}
