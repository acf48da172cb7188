//! The state in which one command is applied: the tables, the counters, and the command's time and
//! log position.

use super::feed::Drafts;
use super::history::{Scope, Stamped, Version};
use super::leases::open_sessions;
use super::tables::{Classes, Cluster, Counters, Dentries, Inodes};
use super::usage::{Ledger, Weight};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{InodeId, LogIndex, SessionId, Term};
use mooseng_core::limits::{Limits, NAME_BYTES_MAX};
use mooseng_core::maybe;
use mooseng_core::pb::{self, ApplyLimits, Attr, FileKind, InodeRow};
use mooseng_core::posix::Feature;
use mooseng_core::posix::effects::Moment;
use mooseng_core::posix::rights::Guarded;
use mooseng_tables::{Db, Read, TableError};

/// Why an operation failed.
#[derive(Debug)]
pub(super) enum Fault {
    /// The reply.
    Errno(Errno),
    /// Another session holds this inode (invariant G1). The reply names it, with EAGAIN.
    Held(InodeId),
    /// A broken table, which ends the process.
    Table(TableError),
}

impl From<Errno> for Fault {
    fn from(errno: Errno) -> Fault {
        Fault::Errno(errno)
    }
}

impl From<TableError> for Fault {
    fn from(error: TableError) -> Fault {
        Fault::Table(error)
    }
}

pub(super) type Outcome<T> = Result<T, Fault>;

/// Separates a broken table, which must end the process, from an errno, which is a reply.
pub(super) fn settle<T>(outcome: Outcome<T>) -> Result<Result<T, Errno>, TableError> {
    match outcome {
        Ok(value) => Ok(Ok(value)),
        Err(Fault::Errno(errno)) => Ok(Err(errno)),
        Err(Fault::Held(_)) => Ok(Err(Errno::EAGAIN)),
        Err(Fault::Table(error)) => Err(error),
    }
}

/// An inode's row, with the attributes taken out of it. [`State::save`] puts them back and writes
/// the row.
#[derive(Clone, Debug)]
pub(super) struct Inode {
    pub attr: Attr,
    pub row: InodeRow,
    /// How it counts in the tables.
    pub was: Weight,
}

impl Inode {
    pub fn from_row(mut row: InodeRow) -> Inode {
        let inode =
            Inode { attr: row.attr.take().unwrap_or_default(), row, was: Weight::default() };
        Inode { was: inode.weight(), ..inode }
    }

    /// The attributes, and the row with them in it.
    fn into_row(self) -> (Attr, InodeRow) {
        (self.attr, InodeRow { attr: Some(self.attr), ..self.row })
    }

    pub fn id(&self) -> InodeId {
        InodeId(self.attr.inode)
    }

    pub fn is_dir(&self) -> bool {
        self.attr.kind() == FileKind::Directory
    }

    pub fn guarded(self) -> Guarded {
        Guarded { attr: self.attr, acl: self.row.acl }
    }

    /// Whether the inode has neither a name nor a pin.
    pub fn is_orphan(&self) -> bool {
        self.attr.nlink == 0 && self.row.pins == 0
    }

    /// Whether the inode is an orphan that lingers, or that the trash does not keep.
    pub fn awaits_purge(&self) -> bool {
        self.is_orphan() && (self.row.lingers || self.row.trashed == 0)
    }

    /// Whether the inode is an orphan that does not linger. Clients get ESTALE for it.
    pub fn is_gone(&self) -> bool {
        self.is_orphan() && !self.row.lingers
    }

    fn unless_gone(self) -> Outcome<Inode> {
        if self.is_gone() { Err(Errno::ESTALE.into()) } else { Ok(self) }
    }
}

/// The inode, unless it is gone (ESTALE).
pub(super) fn inode(read: &impl Read, id: InodeId) -> Outcome<Inode> {
    let row = read.get::<Inodes>(&id)?.ok_or(Errno::ESTALE)?;
    Inode::from_row(row).unless_gone()
}

/// A directory, possibly one that was removed while open (nlink 0).
pub(super) fn dir(read: &impl Read, id: InodeId) -> Outcome<Inode> {
    let dir = inode(read, id)?;
    if dir.is_dir() { Ok(dir) } else { Err(Errno::ENOTDIR.into()) }
}

/// Refuses names that no directory entry can have. "." and ".." are no entries: the kernel resolves
/// them itself.
pub(super) fn vet_name(name: &[u8]) -> Result<(), Errno> {
    refuse_if(name.len() > NAME_BYTES_MAX, Errno::ENAMETOOLONG)?;
    let reserved = name.is_empty() || name == b"." || name == b"..";
    refuse_if(reserved || name.iter().any(|b| matches!(b, b'/' | 0)), Errno::EINVAL)?;
    Ok(())
}

/// Takes the time of a command. Its steady part never runs backwards (invariant B3).
fn advance_time(
    db: &mut Db,
    counters: &mut pb::CountersRow,
    command: &pb::Command,
) -> Result<(), TableError> {
    let steady_ns = counters.steady_ns();
    counters.time_ns = counters.time_ns.max(command.time_ns);
    if Feature::Clocks.is_in(counters.rules) {
        if command.is_set_back {
            counters.time_ns = command.time_ns;
            super::history::set_trash_back(db, counters)?;
        }
        let named = command.time_ns.saturating_add_signed(command.skew_ns.saturating_neg());
        let skew_ns = counters.time_ns.wrapping_sub(steady_ns.max(named)).cast_signed();
        if skew_ns.abs_diff(counters.skew_ns) > mooseng_core::posix::SET_BACK_NS.unsigned_abs() {
            counters.jumped_ns = steady_ns.max(named);
        }
        super::objects::note_skew(counters, steady_ns.max(named), skew_ns);
        counters.skew_ns = skew_ns;
    }
    Ok(())
}

/// The bounds that `apply` obeys, which a new cluster stores in its tables.
pub fn apply_limits(limits: &Limits) -> ApplyLimits {
    ApplyLimits {
        batch_ops_max: u32::try_from(limits.batch_ops_max).unwrap_or(u32::MAX),
        replies_kept: limits.replies_kept as u64,
        inode_range: limits.inode_range,
        inline_bytes_max: limits.inline_bytes_max as u64,
        inline_total_bytes_max: limits.inline_total_bytes_max as u64,
        extents_max: limits.extents_max,
        purge_extents: limits.purge_extents,
    }
}

/// The state of the command that is being applied.
pub(super) struct State<'a> {
    pub db: &'a mut Db,
    pub term: Term,
    pub index: LogIndex,
    /// The command's time, or that of an earlier command if that was later, nanoseconds. It only
    /// fills timestamps (invariant B3).
    pub now: i64,
    /// Number of the rules by which this command is applied: the highest of all commands so far
    /// (invariant V2).
    pub rules: u32,
    /// The session whose operation is being applied.
    pub session: SessionId,
    /// The machine of that session, and the user that the operation names.
    pub host: String,
    pub user: Option<u32>,
    /// The access key or lifecycle rule that the operation names.
    pub agent: String,
    /// The user whose permissions count for it; `None` for root, and if the operation names none.
    pub caller: Option<u32>,
    /// When that operation happens.
    pub at: Moment,
    /// Whether the client has told a program already that the operation succeeded.
    pub early: bool,
    /// Whether the session's export squashes root. Then no file keeps setuid when the session
    /// changes its content.
    pub squashed: bool,
    /// Whether an inode that loses its last name and pin lingers. While the leader's disk is nearly
    /// full, such an inode is freed at once, so that removing files makes room.
    pub lingers: bool,
    pub counters: pb::CountersRow,
    pub limits: ApplyLimits,
    /// Whether the cluster was initialised.
    pub ready: bool,
    /// How many extents and xattrs of removed or truncated files this command may still free. Later
    /// purges free the rest.
    pub purge_budget: u32,
    /// The time to live that the reply to `OpenSession` names; it decides nothing here.
    pub session_ttl_ms: u64,
    /// Waiting requests that have got their lock by the present proposal.
    pub granted: Vec<pb::LockGrant>,
    /// Open chunks of a session that the present proposal has ended.
    pub sealed: Vec<u64>,
    /// The last result of [`State::keeper`]. Successive rows mostly have the same scope.
    pub last_keeper: Option<(Scope, u64)>,
    pub ledger: Ledger,
    pub drafts: Drafts,
    /// The directory that was saved last, until its row is written. Successive operations often
    /// change the same directory, and then its row is written only once.
    unwritten: Option<Inode>,
}

impl<'a> State<'a> {
    pub fn load(
        db: &'a mut Db,
        limits: &Limits,
        (term, index): (Term, LogIndex),
        command: &pb::Command,
    ) -> Result<State<'a>, TableError> {
        let mut counters = db.get::<Counters>(&0)?.unwrap_or_default();
        // Version 0.1.0, which knows no rules but 0, ignores the number of a command.
        let rules = if limits.rules_known == 0 { 0 } else { counters.rules.max(command.rules) };
        if rules > limits.rules_known {
            return Err(TableError::Rules(rules, limits.rules_known));
        }
        // Not the command's own number: a restore by version 0.3.0 names 7 there, over tables that
        // follow 14.
        mooseng_core::posix::vet_released(rules).map_err(TableError::Unreleased)?;
        if !Feature::Leases.is_in(counters.rules) && Feature::Leases.is_in(rules) {
            counters.old_sessions = open_sessions(db)?;
        }
        counters.rules = rules;
        let cluster = db.get::<Cluster>(&0)?;
        let ready = cluster.is_some();
        let session_ttl_ms = u64::try_from(limits.session_ttl.as_millis()).unwrap_or(u64::MAX);
        let limits = cluster.and_then(|c| c.limits).unwrap_or_else(|| apply_limits(limits));
        maybe!(command.time_ns < counters.time_ns, "command time clamped");
        advance_time(db, &mut counters, command)?;
        let now = i64::try_from(counters.time_ns).unwrap_or(i64::MAX);
        let purge_budget = limits.purge_extents;
        Ok(State {
            db,
            term,
            index,
            now,
            rules,
            session: SessionId(0),
            host: String::new(),
            user: None,
            agent: String::new(),
            caller: None,
            at: Moment::new(now, 0, rules),
            early: false,
            squashed: false,
            lingers: Feature::Lingering.is_in(rules) && !command.frugal,
            counters,
            limits,
            ready,
            purge_budget,
            session_ttl_ms,
            granted: Vec::new(),
            sealed: Vec::new(),
            last_keeper: None,
            ledger: Ledger::default(),
            drafts: Drafts::default(),
            unwritten: None,
        })
    }

    /// Whether the rules of this command have the feature.
    pub fn has(&self, feature: Feature) -> bool {
        feature.is_in(self.rules)
    }

    /// Writes what is left to write at the end of the command.
    pub fn store(mut self) -> Result<(), TableError> {
        self.write_dir()?;
        self.write_ledger()?;
        self.db.put::<Counters>(&0, &self.counters)
    }

    /// The next id of the sequence that sessions, chunks and generations share.
    pub fn next_id(&mut self) -> u64 {
        let id = self.counters.next_id.max(1);
        self.counters.next_id = id + 1;
        id
    }

    pub fn inode(&self, id: u64) -> Outcome<Inode> {
        match &self.unwritten {
            Some(dir) if dir.attr.inode == id => dir.clone().unless_gone(),
            _ => inode(self.db, InodeId(id)),
        }
    }

    /// A directory whose entries the present operation changes. It must still have a name (ENOENT).
    pub fn live_dir(&self, id: u64) -> Outcome<Inode> {
        let dir = self.unheld(id)?;
        refuse_if(!dir.is_dir(), Errno::ENOTDIR)?;
        if dir.attr.nlink == 0 { Err(Errno::ENOENT.into()) } else { Ok(dir) }
    }

    pub fn dentry(&self, dir: &Inode, name: &[u8]) -> Outcome<Option<pb::DentryRow>> {
        Ok(self.db.get::<Dentries>(&(dir.id(), name.to_vec()))?)
    }

    /// Saves the inode; returns its attributes.
    pub fn save(&mut self, mut inode: Inode) -> Outcome<Attr> {
        self.weigh(&mut inode)?;
        let attr = inode.attr;
        if !inode.is_dir() {
            self.write(inode)?;
        } else if let Some(other) = self.unwritten.replace(inode)
            && other.attr.inode != attr.inode
        {
            self.write(other)?;
        }
        Ok(attr)
    }

    /// Writes the inode's row at once.
    pub fn write(&mut self, inode: Inode) -> Result<(), TableError> {
        let scope = self.scope(&inode);
        let id = inode.id();
        let (_, row) = inode.into_row();
        // No snapshot shows leases, pins and where an inode counts, so reading a file makes no
        // version.
        if self.keeper(scope)? > 0
            && let Some(mut old) = self.db.get::<Stamped<Inodes>>(&id)?
        {
            old.row.holder = row.holder;
            old.row.pins = row.pins;
            old.row.summed_in = row.summed_in;
            old.row.place = row.place;
            old.row.charged = row.charged;
            old.row.trashed = row.trashed;
            if old.row == row {
                return self.db.put::<Stamped<Inodes>>(&id, &old);
            }
            // A row that was written since the last snapshot is in none.
            if old.since >= self.keeper(scope)? {
                return self.db.put::<Stamped<Inodes>>(
                    &id,
                    &Version { since: self.counters.newest_snapshot, row },
                );
            }
        }
        self.put_row::<Inodes>(scope, &id, row)
    }

    /// Writes the row of the directory that was saved last. Must be called before the rows of
    /// inodes are read or changed without [`State::inode`] and [`State::save`].
    pub fn write_dir(&mut self) -> Result<(), TableError> {
        self.unwritten.take().map_or(Ok(()), |dir| self.write(dir))
    }

    /// Deletes the inode's row.
    pub fn delete_inode(&mut self, inode: &Inode) -> Result<(), TableError> {
        _ = self.unwritten.take_if(|dir| dir.id() == inode.id());
        self.delete_row::<Inodes>(self.scope(inode), &inode.id())
    }

    /// Writes the row of an inode that has none yet; returns its attributes.
    pub fn save_new(&mut self, mut inode: Inode) -> Outcome<Attr> {
        self.weigh(&mut inode)?;
        let (attr, row) = inode.into_row();
        self.insert_row::<Inodes>(&InodeId(attr.inode), row)?;
        Ok(attr)
    }

    pub fn vet_class(&self, class: u32) -> Outcome<()> {
        if class != 0 && self.db.get::<Classes>(&u64::from(class))?.is_none() {
            return Err(Errno::EINVAL.into());
        }
        Ok(())
    }
}
