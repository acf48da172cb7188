//! A mount of version 0.1.0, as far as the masters see it. It knows none of the calls and fields
//! that came later, so it keeps its session alive with Keepalive, and neither holds inodes nor
//! understands that another session holds one.

use super::{CLUSTER, master_addresses};
use mooseng_core::errno::Errno;
use mooseng_core::ids::ROOT;
use mooseng_core::limits::Limits;
use mooseng_core::pb::query_result::Result as Found;
use mooseng_core::pb::{self, FileKind, op::Op, query::Query as Question};
use mooseng_core::seam;
use mooseng_wire::calls::{CloseSession, Keepalive, OpenSession, Query, SubmitBatch};
use mooseng_wire::{Call, Identity, Pool, Role};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;

/// Longest wait for one answer.
const ANSWER: Duration = Duration::from_secs(2);
/// Pause after an attempt that brought no reply.
const PAUSE: Duration = Duration::from_millis(50);

/// The masters, as the mount reaches them.
#[derive(Clone)]
struct Masters {
    pool: Arc<Pool>,
    addresses: Vec<String>,
    /// The index of the master that has answered last.
    leader: Arc<AtomicUsize>,
}

impl Masters {
    /// Asks one master after the other until one answers. Like the real mount it begins with the
    /// last leader, because each frame that is lost on the way to a follower costs [`ANSWER`].
    async fn call<C: Call>(&self, request: &C::Request) -> C::Reply {
        loop {
            let first = self.leader.load(Ordering::Relaxed);
            let count = self.addresses.len();
            for nth in (first..first + count).map(|nth| nth % count) {
                let master = &self.addresses[nth];
                let answer = self.pool.call::<C>(master, request, Vec::new(), ANSWER).await;
                if let Ok((reply, _)) = answer {
                    self.leader.store(nth, Ordering::Relaxed);
                    return reply;
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Sends keepalives for this session.
    async fn keep_alive(self, session: u64, interval: Duration) {
        loop {
            tokio::time::sleep(interval).await;
            self.call::<Keepalive>(&pb::KeepaliveRequest { session }).await;
        }
    }
}

/// The mount.
pub struct OldMount {
    masters: Masters,
    /// Sends keepalives.
    keeper: JoinHandle<()>,
    session: u64,
    /// Number of the last operation.
    seq: u64,
    /// The next unused inode number of the session.
    next_inode: u64,
}

impl OldMount {
    /// Opens a session. Tries again until the masters accept it.
    pub async fn connect(host: &str, masters: u32, limits: Arc<Limits>) -> OldMount {
        let incarnation = seam::rng::random_u64();
        let identity =
            Identity { cluster: Some(CLUSTER), role: Role::Client, node: 0, incarnation };
        let interval = limits.keepalive;
        let pool = Pool::new(identity, limits);
        let addresses = master_addresses(masters);
        let masters = Masters { pool, addresses, leader: Arc::default() };
        loop {
            let client_nonce = seam::rng::random_u64() | 1;
            let request = pb::OpenSessionRequest {
                client_nonce,
                host: host.to_owned(),
                leases: false,
                acls: false,
                ..Default::default()
            };
            let reply = masters.call::<OpenSession>(&request).await;
            if reply.errno == 0 {
                let session = reply.session;
                let next_inode = reply.first_inode;
                let keeper = seam::spawn(masters.clone().keep_alive(session, interval));
                return OldMount { masters, keeper, session, seq: 0, next_inode };
            }
        }
    }

    /// Fails if the session is over.
    pub async fn is_alive(&self) -> Result<(), Errno> {
        let request = pb::KeepaliveRequest { session: self.session };
        Errno::check(self.masters.call::<Keepalive>(&request).await.errno)
    }

    async fn submit(&mut self, op: Op) -> Result<pb::OpResult, Errno> {
        self.seq += 1;
        let ops = vec![pb::Op { op: Some(op), ..pb::Op::default() }];
        let first_seq = self.seq;
        let acked_seq = self.seq - 1;
        let batch = pb::Batch { session: self.session, first_seq, acked_seq, ops, settles: false };
        let reply = self.masters.call::<SubmitBatch>(&batch).await;
        Errno::check(reply.errno)?;
        let result = reply.results.first().copied().ok_or(Errno::EIO)?;
        Errno::check(result.errno).map(|()| result)
    }

    /// Makes a directory.
    pub async fn mkdir(&mut self, parent: u64, name: &str) -> Result<(), Errno> {
        let inode = self.next_inode;
        let made = self.submit(Op::Create(pb::CreateOp {
            parent,
            name: name.to_owned().into(),
            inode,
            kind: FileKind::Directory.into(),
            mode: 0o755,
            ..pb::CreateOp::default()
        }));
        made.await?;
        self.next_inode += 1;
        Ok(())
    }

    /// Removes a directory.
    pub async fn rmdir(&mut self, parent: u64, name: &str) -> Result<(), Errno> {
        let name = name.to_owned().into();
        self.submit(Op::Rmdir(pb::RmdirOp { parent, name, writer: 0 })).await.map(drop)
    }

    /// Finds a name in the root.
    pub async fn lookup(&self, name: &str) -> Result<pb::Attr, Errno> {
        let query = pb::LookupQuery { parent: ROOT.get(), name: name.to_owned().into() };
        let queries =
            vec![pb::Query { query: Some(Question::Lookup(query)), ..Default::default() }];
        // Mounts of this version send no session id with a query.
        let request = pb::QueryRequest { session: 0, queries, ..Default::default() };
        let result = self.masters.call::<Query>(&request).await.results.into_iter().next();
        let result = result.ok_or(Errno::EIO)?;
        Errno::check(result.errno)?;
        match result.result {
            Some(Found::Attr(attr)) => Ok(attr),
            _ => Err(Errno::EIO),
        }
    }

    /// Ends the session.
    pub async fn unmount(self) {
        let request = pb::CloseSessionRequest { session: self.session };
        self.keeper.abort();
        self.masters.call::<CloseSession>(&request).await;
        self.masters.pool.close();
    }
}
