//! Both ends of the call CopyTables, by which a master with corrupt tables fetches those of a sound
//! one, piece by piece.

use super::core::Core;
use super::rules;
use super::types::{LogId, Members, id_to_pb, members_to_pb, membership_from_pb, opt_id_from_pb};
use bytes::Bytes;
use mooseng_core::backoff::Backoff;
use mooseng_core::ids::Uuid;
use mooseng_core::limits::Limits;
use mooseng_core::pb::{self, TablesState};
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_tables::View;
use mooseng_wire::{CallError, Direction, Incoming, Outgoing, Peer, Pool};
use mooseng_wire::{Refusal, RefusalCode, calls};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A copy is given up if its next piece does not pass within this time.
const IDLE_MAX: Duration = Duration::from_secs(20);

/// The copies that this master is sending, by the master that gets each.
#[derive(Default)]
pub struct Copies(Mutex<BTreeMap<u64, OpenCopy>>);

#[derive(Clone)]
struct OpenCopy {
    meta: pb::RaftSnapshotMeta,
    view: View,
    asked: Mono,
}

impl Core {
    /// Answers with the next piece. The caller may be starting, and then knows this master only by
    /// its address.
    pub(super) async fn handle_copy(
        &self,
        peer: &Peer,
        request: &Incoming,
    ) -> Result<Outgoing, Refusal> {
        let request = request.decode::<calls::CopyTables>()?;
        let caller = peer.identity.node;
        self.peers.epoch.check(request.epoch)?;
        rules::check(peer, self.shared.rules())?;
        let incarnation = Uuid::from_bytes(&request.from_incarnation);
        let is_caller =
            |it: &super::Member| it.node.0 == caller && Some(it.incarnation) == incarnation;
        if !self.members().iter().any(is_caller) {
            let why = format!(
                "master {caller} is not a member, or joined with a different data directory"
            );
            return Err(Refusal::new(RefusalCode::WrongIncarnation, why));
        }
        if !matches!(self.shared.integrity.state(), TablesState::Sound | TablesState::Damaged) {
            return Err(Refusal::new(RefusalCode::Busy, "this master's metadata is also suspect"));
        }

        let OpenCopy { meta, view, .. } = self.open_copy(caller, &request.id)?;
        let bytes = self.limits.snapshot_piece_bytes.min(request.len as usize);
        let cut = self.shared.work.run(move || view.piece(&request.after, bytes)).await;
        let cut = cut.ok_or_else(|| Refusal::new(RefusalCode::ShuttingDown, ""))?;
        let (rows, last_key) = cut.map_err(|error| {
            self.tables_failed(&error);
            Refusal::new(RefusalCode::DiskFailed, "this master cannot read its metadata either")
        })?;

        let last_key = last_key.unwrap_or_default().into();
        let reply = pb::CopyTablesReply { meta: Some(meta), last_key };
        Ok(Outgoing::new::<calls::CopyTables>(&reply).with_payload(vec![rows]))
    }

    /// The copy `id`, or a new one if that is empty.
    fn open_copy(&self, caller: u64, id: &str) -> Result<OpenCopy, Refusal> {
        let gone = || Refusal::new(RefusalCode::Busy, "no such metadata transfer");
        if !id.is_empty() {
            let mut all = self.copies.0.lock();
            let copy = all.get_mut(&caller).filter(|copy| copy.meta.id == id).ok_or_else(gone)?;
            copy.asked = seam::now();
            return Ok(copy.clone());
        }

        let inner = self.shared.lock();
        let view = inner.machine.db().view();
        let meta = pb::RaftSnapshotMeta {
            last_log: Some(id_to_pb(&inner.last.ok_or_else(gone)?)),
            membership: Some(members_to_pb(&inner.members)),
            id: format!("{:016x}", seam::rng::random_u64()),
            state_hash: view.hash(),
        };
        drop(inner);

        let copy = OpenCopy { meta, view, asked: seam::now() };
        self.copies.0.lock().insert(caller, copy.clone());
        Ok(copy)
    }

    /// Ends the copies that are finished or forsaken, or that keep a checkpoint from finding room.
    pub(super) async fn drop_idle_copies(&self) {
        let is_over = |_: &u64, copy: &mut OpenCopy| {
            copy.view.is_in_the_way() || seam::now().since(copy.asked) > IDLE_MAX
        };
        let over = Vec::from_iter(self.copies.0.lock().extract_if(.., is_over));
        if !over.is_empty() {
            // A view may be the last user of a large overlay, or of a replaced table file.
            self.shared.work.run(move || drop(over)).await;
        }
    }
}

/// A master that is asked for a copy.
pub struct Source<'a> {
    pub pool: &'a Arc<Pool>,
    pub limits: &'a Limits,
    pub address: &'a str,
    /// Of the asking master, as is the epoch.
    pub incarnation: Uuid,
    pub epoch: u64,
}

/// Some rows of a copy, and what the whole copy is.
pub struct Piece {
    /// The last entry that the copy has applied.
    pub last: LogId,
    pub members: Members,
    pub state_hash: u64,
    pub rows: Bytes,
    id: String,
    last_key: Bytes,
}

impl Source<'_> {
    /// Begins a copy.
    pub async fn first_piece(&self) -> Result<Piece, CallError> {
        self.ask(String::new(), Bytes::new()).await
    }

    /// `None` after the last piece. A lost piece is asked for again.
    pub async fn piece_after(&self, piece: &Piece) -> Result<Option<Piece>, CallError> {
        if piece.last_key.is_empty() {
            return Ok(None);
        }
        let mut backoff = Backoff::constant(self.limits.heartbeat).within(IDLE_MAX);
        loop {
            match self.ask(piece.id.clone(), piece.last_key.clone()).await {
                Err(error) if error.code().is_none() && backoff.wait().await => {}
                answer => return answer.map(Some),
            }
        }
    }

    async fn ask(&self, id: String, after: Bytes) -> Result<Piece, CallError> {
        let bytes =
            self.limits.snapshot_piece_bytes.min(self.pool.piece(self.address, Direction::In));
        let request = pb::CopyTablesRequest {
            from_incarnation: self.incarnation.bytes(),
            epoch: self.epoch,
            id,
            after,
            len: u32::try_from(bytes).unwrap_or(u32::MAX),
        };
        let deadline = self.limits.append_deadline * 2;
        let call =
            self.pool.call::<calls::CopyTables>(self.address, &request, Vec::new(), deadline);
        let (reply, rows) = call.await?;

        let malformed = |why: String| CallError::Lost(format!("malformed reply: {why}"));
        let meta = reply.meta.unwrap_or_default();
        let last = opt_id_from_pb(&meta.last_log).map_err(malformed)?;
        Ok(Piece {
            last: last.ok_or_else(|| malformed("the metadata covers no log entry".to_owned()))?,
            members: membership_from_pb(&meta.membership.unwrap_or_default()).map_err(malformed)?,
            state_hash: meta.state_hash,
            rows,
            id: meta.id,
            last_key: reply.last_key,
        })
    }
}
