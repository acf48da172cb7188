//! Leases of the clients. Programs must not notice them: if a client needs an inode that another
//! one holds, the lease is recalled and the client repeats its operation.

use super::{CLIENTS, Machine, Op, Proposal, batch_reply};
use crate::{Draw, ModelFs};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::limits::RULES;
use mooseng_core::pb;
use mooseng_namespace::tables;

/// From now on commands name the newest rules. The clients open new sessions, because the masters
/// assume that sessions opened under the old rules do not support leases.
pub(super) fn raise_rules(machine: &mut Machine, model: &mut ModelFs) {
    machine.rules = RULES;
    model.now = machine.now();
    model.rules = machine.rules;
    for client in 0..CLIENTS {
        machine.end_client(client);
        model.end_client(client);
    }
}

impl Machine {
    /// Makes the holder of the inode give its lease back.
    pub(super) fn recall(&mut self, inode: u64) {
        let holder = mooseng_namespace::holder(self.ns.db(), InodeId(inode)).expect("tables");
        let holder = holder.expect("an inode that was refused as held has a holder").get();
        let client = self.clients.iter().position(|client| client.session == holder);
        let client = client.expect("the session of the holder has not ended");
        let release = Op::Release(pb::ReleaseOp { inodes: vec![inode] });
        self.submit(client, release).expect("an inode can always be given back");
    }

    /// A client asks for the lease of an inode.
    pub(super) fn hold(&mut self, client: usize, draw: &mut impl Draw) {
        let inodes = self.keys::<tables::Inodes, _>(|id| id.get());
        let Some(&inode) = draw.pick(&inodes) else { return };
        let held = self.submit(client, Op::Hold(pb::HoldOp { inode }));
        // ESTALE: the inode has no name left. EOPNOTSUPP: the rules in use have no leases yet.
        // EBUSY: another client has the file open.
        let session = self.clients[client].session;
        let pins = self.keys::<tables::Pins, _>(|(id, by)| (id.get(), by.get()));
        let is_open = pins.iter().any(|(id, by)| *id == inode && *by != session);
        let refused = |errno| {
            matches!(errno, Errno::ESTALE | Errno::EOPNOTSUPP) || (errno == Errno::EBUSY && is_open)
        };
        assert!(held.is_ok() || held.is_err_and(refused), "{held:?}");
        if held.is_ok() {
            self.release_late(client, inode);
            self.repeat_lock_request(client, inode);
        }
    }

    /// Another client gives back the inode that `holder` holds, as it does if an old recall reaches
    /// it late. The lease must stay.
    fn release_late(&mut self, holder: usize, inode: u64) {
        let release = Op::Release(pb::ReleaseOp { inodes: vec![inode] });
        self.submit((holder + 1) % CLIENTS, release).expect("an inode can always be given back");
        let found = mooseng_namespace::holder(self.ns.db(), InodeId(inode)).expect("tables");
        assert_eq!(found.map(|session| session.get()), Some(self.clients[holder].session));
    }

    /// Another client asks twice for a lock that `owner` has. The request must wait only once
    /// (invariant F5).
    fn repeat_lock_request(&mut self, owner: usize, inode: u64) {
        let kind = pb::LockKind::Exclusive.into();
        let lock = Some(pb::Lock { inode, owner: 1, kind, ..Default::default() });
        let ask = |request| Op::Lock(pb::LockOp { lock, request });
        let unlock = |request| Op::Unlock(pb::UnlockOp { inode, request, ..Default::default() });
        // EINVAL: the inode is neither a regular file nor a directory.
        if self.submit(owner, ask(0)) == Err(Errno::EINVAL) {
            return;
        }
        let other = (owner + 1) % CLIENTS;
        for _ in 0..2 {
            assert_eq!(self.submit(other, ask(1)), Err(Errno::EINPROGRESS));
            assert_eq!(self.keys::<tables::LockWaits, _>(|key| key.2).len(), 1);
        }
        self.submit(other, unlock(1)).expect("the request waits");
        self.submit(owner, unlock(0)).expect("a lock can always be ended");
    }

    /// Sends a batch of operations that were answered early. The rmdir in it fails, so the session
    /// must end and nothing after the rmdir may be applied. The chmod before it fails because its
    /// file is gone, which must not end the session.
    pub(super) fn break_promise(&mut self, client: usize) {
        let state = &mut self.clients[client];
        let session = state.session;
        let first_seq = state.seq + 1;
        let acked_seq = state.acked;
        state.seq += 2;
        let more_ids = Op::AllocInodes(pb::AllocInodesOp { count: 1 });
        let rmdir = Op::Rmdir(pb::RmdirOp { parent: 1, ..Default::default() });
        let chmod =
            Op::Setattr(pb::SetattrOp { inode: 1 << 50, mode: Some(0o600), ..Default::default() });
        let op = |op: &Op, early| pb::Op { op: Some(op.clone()), early, ..pb::Op::default() };
        let ops =
            vec![op(&more_ids, true), op(&chmod, true), op(&rmdir, true), op(&more_ids, true)];
        let batch = pb::Batch { session, first_seq, acked_seq, ops, settles: false };
        let reply = batch_reply(self.propose(Proposal::Batch(batch)));
        self.check();
        let expected = (Errno::ESTALE.get(), first_seq + 1, 3);
        assert_eq!((reply.errno, reply.last_seq, reply.results.len()), expected);
        assert_eq!(reply.results[1].errno, Errno::ESTALE.get());
        assert_ne!(reply.results[2].errno, 0);
    }
}
