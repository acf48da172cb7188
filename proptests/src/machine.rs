//! Runs the model's operations on the state machine, with the commands that clients and masters
//! would send.

mod chunks;
pub mod history;
mod leases;
mod runs;
mod times;
mod touches;
mod upkeep;

pub use runs::{run_seed, step};

use crate::{Draw, FsOp, FsOut, Ino, ModelFs, Stat};
use bytes::Bytes;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, LogIndex, SessionId, Term};
use mooseng_core::limits::Limits;
use mooseng_core::pb::extent::Source;
use mooseng_core::pb::op::Op;
use mooseng_core::pb::outcome::Kind as Answer;
use mooseng_core::pb::proposal::Kind as Proposal;
use mooseng_core::pb::query::Query;
use mooseng_core::pb::query_result::Result as Found;
use mooseng_core::pb::{self, Extent, FileKind};
use mooseng_namespace::{Namespace, tables};
use mooseng_tables::{Db, Read};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Number of chunkservers.
pub const SERVERS: u64 = 4;
/// Number of clients.
pub const CLIENTS: usize = 2;

/// A command of the log with its index, its outcomes, and the hash of the state after it.
pub type Logged = (u64, pb::Command, Vec<pb::Outcome>, u64);

#[derive(Default)]
struct Client {
    session: u64,
    /// With the same nonce, the masters return the same session again.
    nonce: u64,
    /// Sequence number of the last operation.
    seq: u64,
    /// The client has acknowledged all replies up to this sequence number.
    acked: u64,
    /// Inode numbers that the client may give to new inodes: first number, and the one after the
    /// last.
    ids: Vec<(u64, u64)>,
    /// The open chunk, and the number of bytes in it.
    chunk: Option<(pb::Chunk, u64)>,
    /// Number of chunks that the client has requested.
    requests: u64,
    /// Number of open handles for each open inode.
    opens: BTreeMap<u64, u32>,
    /// Batches that the client may send again: first sequence number, operations, and the reply.
    sent: Vec<(u64, Vec<Op>, pb::BatchReply)>,
}

/// A state machine with its log, its clients, and the bytes on the chunkservers.
pub struct Machine {
    pub ns: Namespace,
    pub log: Vec<Logged>,
    /// Time of the next command, nanoseconds.
    pub time: u64,
    /// Number of the rules in the next command.
    pub rules: u32,
    /// The time that operations name; 0 if they name none.
    at_ns: i64,
    /// Files whose content was committed in this step, once for each commit.
    committed: Vec<u64>,
    /// Lingering inodes that were purged here, but not yet in the model.
    purged: Vec<u64>,
    /// The snapshot that queries name.
    snapshot: Option<u64>,
    limits: Limits,
    clients: Vec<Client>,
    /// The last nonce of a session.
    last_nonce: u64,
    /// The state machine's inode numbers by those of the model.
    inos: BTreeMap<Ino, u64>,
    /// Client and inode of each open handle.
    handles: BTreeMap<u64, (usize, u64)>,
    /// Bytes of each chunk.
    bytes: BTreeMap<u64, Vec<u8>>,
}

impl Machine {
    /// A new cluster with all its chunkservers and clients.
    pub fn new(limits: Limits) -> Machine {
        let mut machine = Machine {
            ns: Namespace::new(Db::memory(), Arc::new(limits.clone())),
            log: Vec::new(),
            time: 1000,
            rules: 0,
            at_ns: 0,
            committed: Vec::new(),
            purged: Vec::new(),
            snapshot: None,
            limits,
            clients: Vec::new(),
            last_nonce: 0,
            inos: BTreeMap::from([(1, 1)]),
            handles: BTreeMap::new(),
            bytes: BTreeMap::new(),
        };
        machine.propose(Proposal::InitCluster(pb::InitClusterCmd {
            history: 0,
            cluster: vec![1; 16].into(),
            default_layout: Some(pb::Layout { data: 1, parity: 1 }),
            cluster_epoch: 0,
            limits: None,
        }));
        for i in 0..SERVERS {
            let uuid = vec![i as u8; 16].into();
            let cmd = pb::RegisterServerCmd { uuid, ..Default::default() };
            machine.propose(Proposal::RegisterServer(cmd));
        }
        for _ in 0..CLIENTS {
            machine.clients.push(Client::default());
            machine.connect(machine.clients.len() - 1);
        }
        machine
    }

    // ---- the log ----

    /// Applies a command with these proposals.
    pub fn apply(&mut self, proposals: Vec<Proposal>) -> Vec<pb::Outcome> {
        let index = self.log.len() as u64 + 1;
        let proposals =
            proposals.into_iter().map(|kind| pb::Proposal { kind: Some(kind) }).collect();
        let command =
            pb::Command { time_ns: self.time, proposals, rules: self.rules, ..Default::default() };
        let outcomes = self.ns.apply(Term(1), LogIndex(index), &command).expect("tables");
        self.log.push((index, command, outcomes.clone(), self.ns.db().hash()));
        outcomes
    }

    /// Applies a command with one proposal.
    pub fn propose(&mut self, proposal: Proposal) -> pb::Outcome {
        self.apply(vec![proposal]).remove(0)
    }

    /// Checks all invariants of the state machine.
    pub fn check(&self) {
        if let Err(violation) = mooseng_namespace::check(self.ns.db()) {
            panic!("after command {}: {violation}", self.log.len());
        }
    }

    /// Opens a new session for a client.
    fn connect(&mut self, client: usize) {
        self.last_nonce += 1;
        let nonce = self.last_nonce;
        let host = format!("client {client}");
        let cmd =
            pb::OpenSessionCmd { client_nonce: nonce, host, leases: true, ..Default::default() };
        let Some(Answer::Session(reply)) = self.propose(Proposal::OpenSession(cmd)).kind else {
            panic!("no session");
        };
        self.clients[client] = Client {
            session: reply.session,
            nonce,
            ids: vec![(reply.first_inode, reply.first_inode + u64::from(reply.inode_count))],
            ..Client::default()
        };
    }

    /// Applies one operation of a client, in a batch of its own.
    fn submit(&mut self, client: usize, op: Op) -> Result<pb::OpResult, Errno> {
        let (session, seq, acked) = {
            let client = &mut self.clients[client];
            client.seq += 1;
            (client.session, client.seq, client.acked)
        };
        let before = self.before(&op);
        let ops = vec![pb::Op { op: Some(op.clone()), at_ns: self.at_ns, ..Default::default() }];
        let batch = pb::Batch { session, first_seq: seq, acked_seq: acked, ops, settles: false };
        let reply = batch_reply(self.propose(Proposal::Batch(batch)));
        assert_eq!((reply.errno, reply.last_seq, reply.results.len()), (0, seq, 1));
        self.check_touched(&op, &before);
        let result = reply.results[0];
        if let (Op::Commit(commit), 0) = (&op, result.errno) {
            self.committed.push(commit.inode);
        }
        let sent = &mut self.clients[client].sent;
        sent.push((seq, vec![op.clone()], reply));
        if sent.len() > 64 {
            sent.remove(0);
        }
        if result.held != 0 {
            self.recall(result.held);
            return self.submit(client, op);
        }
        Errno::check(result.errno).map(|()| result)
    }

    fn query(&self, query: Query) -> Result<pb::QueryResult, Errno> {
        let query = pb::Query { query: Some(query), snapshot: self.snapshot, ..Default::default() };
        let result = self.answer(&query).expect("tables");
        Errno::check(result.errno).map(|()| result)
    }

    fn getattr(&self, inode: u64) -> Result<pb::Attr, Errno> {
        match self.query(Query::Getattr(pb::GetattrQuery { inode }))?.result {
            Some(Found::Attr(attr)) => Ok(attr),
            other => panic!("{other:?}"),
        }
    }

    // ---- the model's operations ----

    /// The state machine's number of a model's inode. One that was never created gets a number that
    /// no inode has.
    fn real(&self, ino: Ino) -> u64 {
        self.inos.get(&ino).copied().unwrap_or(1 << 62)
    }

    fn stat(&self, attr: &pb::Attr) -> FsOut {
        let ino = self.inos.iter().find(|(_, real)| **real == attr.inode);
        FsOut::Stat(Stat::of(*ino.expect("a known inode").0, attr))
    }

    /// Runs one operation of the model as `client`. An operation on a handle runs as the client
    /// that opened it.
    pub fn run(&mut self, client: usize, op: &FsOp, draw: &mut impl Draw) -> Result<FsOut, Errno> {
        match op {
            FsOp::Lookup { parent, name } => {
                let query =
                    pb::LookupQuery { parent: self.real(*parent), name: name.clone().into() };
                match self.query(Query::Lookup(query))?.result {
                    Some(Found::Attr(attr)) => Ok(self.stat(&attr)),
                    other => panic!("{other:?}"),
                }
            }
            FsOp::Getattr { ino } => Ok(self.stat(&self.getattr(self.real(*ino))?)),
            FsOp::Open { client, ino, handle } => self.open(*client, self.real(*ino), *handle),
            FsOp::Close { handle } => self.close(*handle),
            FsOp::Read { handle, off, len } => {
                let (_, inode) = *self.handles.get(handle).ok_or(Errno::EBADF)?;
                let size = self.getattr(inode)?.size;
                let to = off.saturating_add(*len).min(size);
                Ok(FsOut::Data(self.content(inode, (*off).min(to), to)))
            }
            FsOp::Write { handle, off, data } => {
                let (client, inode) = *self.handles.get(handle).ok_or(Errno::EBADF)?;
                self.write(client, inode, (*off, data), draw)
            }
            FsOp::Fsync { handle } => {
                self.handles.get(handle).map(|_| FsOut::Unit).ok_or(Errno::EBADF)
            }
            FsOp::Readdir { ino } => self.readdir(self.real(*ino), draw),
            FsOp::Readlink { ino } => {
                let query = Query::Readlink(pb::ReadlinkQuery { inode: self.real(*ino) });
                Ok(data_of(self.query(query)?))
            }
            FsOp::Getxattr { ino, name } => {
                let inode = self.real(*ino);
                let name = name.clone().into();
                Ok(data_of(self.query(Query::Getxattr(pb::GetxattrQuery { inode, name }))?))
            }
            FsOp::Listxattr { ino } => self.listxattr(self.real(*ino)),
            change => self.change(client, change),
        }
    }

    /// Runs an operation for which the state machine has exactly one operation too.
    fn change(&mut self, client: usize, op: &FsOp) -> Result<FsOut, Errno> {
        let returns_stat = matches!(
            op,
            FsOp::Create { .. }
                | FsOp::Link { .. }
                | FsOp::Chmod { .. }
                | FsOp::Chown { .. }
                | FsOp::Truncate { .. }
                | FsOp::Utimens { .. }
        );
        let translated = self.translate(client, op);
        let created = match &translated {
            Op::Create(op) => Some(op.inode),
            _ => None,
        };
        let result = self.submit(client, translated)?;
        if let (FsOp::Create { ino, .. }, Some(inode)) = (op, created) {
            self.inos.insert(*ino, inode);
            self.clients[client].ids[0].0 = inode + 1;
        }
        Ok(if returns_stat { self.stat(&result.attr.expect("attributes")) } else { FsOut::Unit })
    }

    fn translate(&mut self, client: usize, op: &FsOp) -> Op {
        let set = |ino: Ino| pb::SetattrOp { inode: self.real(ino), ..Default::default() };
        match op.clone() {
            FsOp::Create { parent, name, kind, mode, uid, gid, target, .. } => {
                let inode = self.next_inode(client);
                Op::Create(pb::CreateOp {
                    parent: self.real(parent),
                    name: name.into(),
                    inode,
                    kind: kind.into(),
                    mode,
                    uid,
                    gid,
                    target: target.into(),
                    hold: inode.is_multiple_of(2),
                    ..Default::default()
                })
            }
            FsOp::Link { ino, parent, name } => Op::Link(pb::LinkOp {
                inode: self.real(ino),
                parent: self.real(parent),
                name: name.into(),
                ..Default::default()
            }),
            FsOp::Unlink { parent, name } => {
                let parent = self.real(parent);
                let name = name.into();
                Op::Unlink(pb::UnlinkOp { parent, name, pin: false, writer: 0 })
            }
            FsOp::Rmdir { parent, name } => {
                Op::Rmdir(pb::RmdirOp { parent: self.real(parent), name: name.into(), writer: 0 })
            }
            FsOp::Rename { parent, name, new_parent, new_name, flags } => {
                Op::Rename(pb::RenameOp {
                    parent: self.real(parent),
                    name: name.into(),
                    new_parent: self.real(new_parent),
                    new_name: new_name.into(),
                    flags,
                    pin_victim: false,
                    whiteout: None,
                })
            }
            FsOp::Chmod { ino, mode } => {
                Op::Setattr(pb::SetattrOp { mode: Some(mode), ..set(ino) })
            }
            FsOp::Chown { ino, uid, gid } => Op::Setattr(pb::SetattrOp { uid, gid, ..set(ino) }),
            FsOp::Truncate { ino, size } => {
                Op::Setattr(pb::SetattrOp { size: Some(size), ..set(ino) })
            }
            FsOp::Utimens { ino, atime, mtime } => {
                Op::Setattr(pb::SetattrOp { atime_ns: atime, mtime_ns: mtime, ..set(ino) })
            }
            FsOp::Setxattr { ino, name, value, flags } => Op::Setxattr(pb::SetxattrOp {
                inode: self.real(ino),
                name: name.into(),
                value: value.into(),
                flags,
            }),
            FsOp::Removexattr { ino, name } => {
                Op::Removexattr(pb::RemovexattrOp { inode: self.real(ino), name: name.into() })
            }
            other => panic!("{other:?} is not a single operation"),
        }
    }

    /// The number for the client's next new inode. Asks the masters for more numbers if none are
    /// left.
    fn next_inode(&mut self, client: usize) -> u64 {
        self.clients[client].ids.retain(|(first, end)| first < end);
        if self.clients[client].ids.is_empty() {
            let granted =
                self.submit(client, Op::AllocInodes(pb::AllocInodesOp { count: 5 })).unwrap();
            let end = granted.first_inode + u64::from(granted.inode_count);
            self.clients[client].ids.push((granted.first_inode, end));
        }
        self.clients[client].ids[0].0
    }

    fn open(&mut self, client: usize, inode: u64, handle: u64) -> Result<FsOut, Errno> {
        match self.getattr(inode)?.kind() {
            FileKind::Regular => {}
            FileKind::Directory => return Err(Errno::EISDIR),
            _ => return Err(Errno::EINVAL),
        }
        self.submit(client, Op::Pin(pb::PinOp { inode }))?;
        *self.clients[client].opens.entry(inode).or_default() += 1;
        self.handles.insert(handle, (client, inode));
        Ok(FsOut::Unit)
    }

    fn close(&mut self, handle: u64) -> Result<FsOut, Errno> {
        let (client, inode) = self.handles.remove(&handle).ok_or(Errno::EBADF)?;
        let count = self.clients[client].opens.get_mut(&inode).expect("an open file");
        *count -= 1;
        if *count == 0 {
            self.clients[client].opens.remove(&inode);
            self.submit(client, Op::Unpin(pb::UnpinOp { inode }))?;
        }
        Ok(FsOut::Unit)
    }

    /// Reads the directory in pages. The entries are sorted by name.
    fn readdir(&self, inode: u64, draw: &mut impl Draw) -> Result<FsOut, Errno> {
        let mut cookie = 0;
        let limit = 1 + draw.below(4) as u32;
        let mut entries = Vec::new();
        loop {
            let query = pb::ReaddirQuery { inode, cookie, limit, with_attrs: true, reads_max: 0 };
            let Some(Found::Readdir(page)) = self.query(Query::Readdir(query))?.result else {
                panic!("no entries");
            };
            for entry in page.entries {
                assert!(entry.cookie > cookie, "cookies must increase");
                cookie = entry.cookie;
                let FsOut::Stat(stat) = self.stat(&entry.attr.expect("attributes")) else {
                    panic!("no attributes");
                };
                entries.push((entry.name.to_vec(), stat.ino, entry.kind()));
            }
            if page.end {
                entries.sort();
                return Ok(FsOut::Entries(entries));
            }
        }
    }

    fn listxattr(&self, inode: u64) -> Result<FsOut, Errno> {
        match self.query(Query::Listxattr(pb::ListxattrQuery { inode }))?.result {
            Some(Found::Names(list)) => {
                Ok(FsOut::Names(list.names.iter().map(|name| name.to_vec()).collect()))
            }
            other => panic!("{other:?}"),
        }
    }

    // ---- bytes ----

    /// The bytes `[from, to)` of a file. Its extents are read in pages.
    fn content(&self, inode: u64, from: u64, to: u64) -> Vec<u8> {
        let mut out = vec![0; (to - from) as usize];
        let mut at = from;
        while at < to {
            let query = pb::ExtentsQuery { inode, from: at, to, limit: 3 };
            let Ok(Some(Found::Extents(page))) =
                self.query(Query::Extents(query)).map(|r| r.result)
            else {
                panic!("no extents");
            };
            for extent in &page.extents {
                let bytes = self.bytes_of(extent);
                let start = extent.file_off.max(at);
                let end = (extent.file_off + extent.len).min(to);
                assert!(start < end, "an extent outside the requested range");
                let skip = (start - extent.file_off) as usize;
                let piece = &bytes[skip..skip + (end - start) as usize];
                out[(start - from) as usize..(end - from) as usize].copy_from_slice(piece);
                at = end;
            }
            if page.end {
                break;
            }
        }
        out
    }

    /// The bytes that an extent refers to.
    fn bytes_of(&self, extent: &Extent) -> Bytes {
        match extent.source.as_ref().expect("a source") {
            Source::Inline(bytes) => bytes.clone(),
            Source::Chunk(range) => {
                let chunk = &self.bytes[&range.chunk];
                Bytes::copy_from_slice(
                    &chunk[range.off as usize..(range.off + extent.len) as usize],
                )
            }
        }
    }

    /// Commits the bytes as an inline piece or in a chunk.
    fn write(
        &mut self,
        client: usize,
        inode: u64,
        (off, data): (u64, &[u8]),
        draw: &mut impl Draw,
    ) -> Result<FsOut, Errno> {
        if data.is_empty() {
            return Ok(FsOut::Unit);
        }
        if data.len() <= self.limits.inline_bytes_max && draw.chance(2, 3) {
            let source = Some(Source::Inline(Bytes::copy_from_slice(data)));
            let extent = Extent { file_off: off, len: data.len() as u64, source };
            let commit = self.commit_of(inode, extent);
            match self.submit(client, Op::Commit(commit)) {
                Err(Errno::EFBIG | Errno::E2BIG) => {}
                other => return other.map(|_| FsOut::Unit),
            }
        }
        loop {
            match self.commit_to_chunk(client, inode, (off, data)) {
                // The chunk was sealed or repaired meanwhile (invariant A3), so the bytes go into
                // another one.
                Err(Errno::ECANCELED) => self.clients[client].chunk = None,
                // The commit would replace too many extents (invariant A9), so it is split.
                Err(Errno::E2BIG) => {
                    let (first, rest) = data.split_at(data.len() / 2);
                    self.write(client, inode, (off, first), draw)?;
                    return self.write(client, inode, (off + first.len() as u64, rest), draw);
                }
                other => return other.map(|_| FsOut::Unit),
            }
        }
    }

    /// Appends the bytes to the client's open chunk and commits them.
    fn commit_to_chunk(
        &mut self,
        client: usize,
        inode: u64,
        (off, data): (u64, &[u8]),
    ) -> Result<pb::OpResult, Errno> {
        let (chunk, length) = match self.clients[client].chunk.take() {
            Some(open) => open,
            None => (self.open_chunk(client), 0),
        };
        let len = data.len() as u64;
        let stored = self.bytes.entry(chunk.id).or_default();
        stored.truncate(length as usize);
        stored.extend_from_slice(data);
        let open = (chunk.clone(), length + len);
        let range = pb::ChunkRange { chunk: chunk.id, off: length, commit_index: 0 };
        let extent = Extent { file_off: off, len, source: Some(Source::Chunk(range)) };
        let epochs = vec![pb::ChunkEpoch { chunk: chunk.id, epoch: chunk.epoch }];
        let commit = pb::CommitOp { epochs, ..self.commit_of(inode, extent) };
        let result = self.submit(client, Op::Commit(commit));
        if open.1 < self.limits.chunk_bytes as u64 / 4 {
            self.clients[client].chunk = Some(open);
        } else {
            let _ = self.submit(client, Op::SealOwn(pb::SealOwnOp { chunk: chunk.id }));
        }
        result
    }

    // ---- other events of a cluster ----

    /// Draws an event that applications must not notice, and lets it happen.
    pub fn background_event(&mut self, draw: &mut impl Draw) {
        match draw.below(13) {
            0 => self.purge(1 + draw.below(3) as u32),
            // The masters seal a chunk that its client still writes.
            1 => {
                let open = self.keys::<tables::OpenChunks, _>(|key| key.1.get());
                if let Some(&chunk) = draw.pick(&open) {
                    self.propose(Proposal::SealChunk(pb::SealChunkCmd { chunk }));
                }
            }
            2 => self.collect_garbage(draw),
            3 => self.repair(draw),
            4 | 8 | 9 => self.send_again(draw),
            // A client acknowledges some replies.
            5 => {
                let client = draw.below(CLIENTS as u64) as usize;
                let state = &mut self.clients[client];
                state.acked += draw.below(state.seq - state.acked + 1);
            }
            // A client opens its session again, as after a lost reply.
            6 => {
                let client_nonce = self.clients[0].nonce;
                let cmd = pb::OpenSessionCmd { client_nonce, ..Default::default() };
                let again = self.propose(Proposal::OpenSession(cmd));
                let Some(Answer::Session(reply)) = again.kind else { panic!("{}", again.errno) };
                assert_eq!(reply.session, self.clients[0].session);
            }
            7 => self.punch(draw),
            10 => self.send_after_gap(draw),
            11 => self.hold(draw.below(CLIENTS as u64) as usize, draw),
            // The masters try to delete a chunk that may be in use.
            _ => {
                let some = self.keys::<tables::Chunks, _>(|key| key.get());
                if let Some(&chunk) = draw.pick(&some) {
                    self.delete(chunk);
                }
            }
        }
    }

    /// Sends an earlier batch again. The reply must be the same, or EPROTO if the masters have
    /// forgotten it. If the batch were applied again, the comparison with the model would fail.
    fn send_again(&mut self, draw: &mut impl Draw) {
        let client = &self.clients[draw.below(CLIENTS as u64) as usize];
        let Some((first_seq, ops, reply)) = draw.pick(&client.sent).cloned() else { return };
        let ops = ops.into_iter().map(|op| pb::Op { op: Some(op), ..Default::default() }).collect();
        let batch = pb::Batch {
            session: client.session,
            first_seq,
            acked_seq: client.acked,
            ops,
            settles: false,
        };
        let in_window = client.seq - first_seq < self.limits.replies_kept as u64;
        let remembered = in_window && first_seq > client.acked;
        let again = batch_reply(self.propose(Proposal::Batch(batch)));
        if remembered || again.errno == 0 {
            assert_eq!(
                (again.errno, again.index, &again.results),
                (0, reply.index, &reply.results)
            );
        } else {
            assert_eq!(again.errno, Errno::EPROTO.get());
        }
    }

    /// Sends a batch whose sequence numbers leave a gap. It must be refused as a whole and change
    /// nothing.
    fn send_after_gap(&mut self, draw: &mut impl Draw) {
        let client = &self.clients[draw.below(CLIENTS as u64) as usize];
        let first_seq = client.seq + 2 + draw.below(3);
        let more_ids = Op::AllocInodes(pb::AllocInodesOp { count: 1 });
        let ops = vec![pb::Op { op: Some(more_ids), ..Default::default() }];
        let batch = pb::Batch {
            session: client.session,
            first_seq,
            acked_seq: client.acked,
            ops,
            settles: false,
        };
        let session = SessionId(client.session);
        let last_seq = client.seq;
        let session_row =
            |ns: &Namespace| ns.db().get::<tables::Sessions>(&session).expect("tables");
        let before = session_row(&self.ns);
        let reply = batch_reply(self.propose(Proposal::Batch(batch)));
        assert_eq!((reply.errno, reply.last_seq), (Errno::EPROTO.get(), last_seq));
        assert_eq!(session_row(&self.ns), before, "a refused batch changed its session");
    }

    /// Ends a client's session, as if it had expired. The client opens a new one.
    pub fn end_client(&mut self, client: usize) {
        let session = self.clients[client].session;
        if mooseng_core::posix::Feature::Leases.is_in(self.rules)
            && self.log.len().is_multiple_of(2)
        {
            self.break_promise(client);
        }
        // One command removes only a limited number of pins. The last one returns 0.
        loop {
            let cmd = pb::EndSessionCmd { session, expired: true, ..Default::default() };
            let ended = self.propose(Proposal::EndSession(cmd));
            assert_eq!(ended.errno, 0);
            if matches!(ended.kind, Some(pb::outcome::Kind::Id(0))) {
                break;
            }
        }
        self.late_commit(client);
        self.handles.retain(|_, (owner, _)| *owner != client);
        self.connect(client);
    }

    /// Sends a commit of a session that has ended. It must be refused.
    fn late_commit(&mut self, client: usize) {
        let old = &self.clients[client];
        let Some((chunk, length)) = old.chunk.clone() else { return };
        let Some((_, inode)) = self.handles.values().find(|(owner, _)| *owner != client) else {
            return;
        };
        let range = pb::ChunkRange { chunk: chunk.id, off: length, commit_index: 0 };
        let extent = Extent { file_off: 0, len: 100, source: Some(Source::Chunk(range)) };
        let epochs = vec![pb::ChunkEpoch { chunk: chunk.id, epoch: chunk.epoch }];
        let extents = vec![extent];
        let commit = pb::CommitOp { inode: *inode, extents, epochs, ..Default::default() };
        let ops = vec![pb::Op { op: Some(Op::Commit(commit)), ..Default::default() }];
        let session = old.session;
        let first_seq = old.seq + 1;
        let batch = pb::Batch { session, first_seq, acked_seq: old.acked, ops, settles: false };
        let reply = batch_reply(self.propose(Proposal::Batch(batch)));
        self.check();
        assert_eq!((reply.errno, reply.last_seq), (Errno::ESTALE.get(), first_seq - 1));
    }

    // ---- comparing ----

    /// Removes the inodes from the model that were purged here.
    pub fn purge_in_model(&mut self, model: &mut ModelFs) {
        for inode in std::mem::take(&mut self.purged) {
            let ino = self.inos.iter().find(|(_, real)| **real == inode);
            model.purge(*ino.expect("a known inode").0);
        }
    }

    /// Compares all inodes, entries, bytes and extended attributes with the model.
    pub fn compare(&self, model: &ModelFs) {
        // A snapshot shows only inodes that have a name.
        let mut shown = model.nodes().clone();
        shown.retain(|_, node| node.nlink > 0 || self.snapshot.is_none());
        for (ino, node) in &shown {
            let inode = self.real(*ino);
            let attr =
                self.getattr(inode).unwrap_or_else(|e| panic!("inode {ino} of the model: {e}"));
            let found = self.stat(&attr);
            let expected = model.clone().apply(&FsOp::Getattr { ino: *ino }).expect("a node");
            assert_eq!(found, expected);
            match node.kind {
                FileKind::Regular => {
                    let found = self.content(inode, 0, attr.size);
                    assert!(found == node.data, "the bytes of inode {ino} differ");
                }
                FileKind::Directory => {
                    let mut constant = || 1;
                    let found = self.readdir(inode, &mut constant);
                    let expected = model.clone().apply(&FsOp::Readdir { ino: *ino });
                    assert_eq!(found, expected, "entries of inode {ino}");
                }
                _ => {}
            }
            let names = node.xattrs.keys().cloned().collect();
            assert_eq!(self.listxattr(inode), Ok(FsOut::Names(names)), "xattrs of inode {ino}");
            for (name, value) in &node.xattrs {
                let query = pb::GetxattrQuery { inode, name: name.clone().into() };
                let found = self.query(Query::Getxattr(query)).map(data_of);
                assert_eq!(found, Ok(FsOut::Data(value.clone())));
            }
        }
        // Inodes whose purge has begun do not answer.
        let inodes = self.keys::<tables::Inodes, _>(|id| id.get());
        let all: BTreeSet<u64> = inodes.into_iter().chain(self.inos.values().copied()).collect();
        let live = all.into_iter().filter(|id| self.getattr(*id).is_ok()).count();
        assert_eq!(live, shown.len(), "the number of inodes differs from the model");
    }

    /// Applies the log to another state machine, which must come to the same outcomes and hashes.
    /// Calls `between` after each command.
    pub fn replay(&self, ns: &mut Namespace, mut between: impl FnMut(&mut Namespace, u64)) {
        for (index, command, outcomes, hash) in &self.log {
            let again = ns.apply(Term(1), LogIndex(*index), command).expect("tables");
            assert_eq!(&again, outcomes, "outcomes of command {index}");
            assert_eq!(ns.db().hash(), *hash, "state hash after command {index}");
            between(ns, *index);
        }
    }

    /// Inodes that have something left to purge.
    pub fn orphans(&self) -> Vec<InodeId> {
        self.keys::<tables::Orphans, _>(|key| *key)
    }
}

fn batch_reply(outcome: pb::Outcome) -> pb::BatchReply {
    match outcome.kind {
        Some(Answer::Batch(reply)) => reply,
        other => panic!("{} {other:?}", outcome.errno),
    }
}

fn data_of(result: pb::QueryResult) -> FsOut {
    match result.result {
        Some(Found::Data(data)) => FsOut::Data(data.to_vec()),
        other => panic!("{other:?}"),
    }
}
