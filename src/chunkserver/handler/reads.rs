//! The call Read: whole blocks of one replica, in one range or in several.

use super::{check_ticket, refusal, replica};
use crate::{Shared, add};
use mooseng_core::limits::{BLOCK_BYTES, FRAME_PAYLOAD_BYTES_MAX, READ_RANGES_MAX};
use mooseng_core::pb::{self, ReadRange};
use mooseng_core::trust::ticket::{Right, opens};
use mooseng_core::{guard, seam, shrunk};
use mooseng_store::{Blocks, ReplicaId, StoreError, Writer};
use mooseng_wire::{Incoming, Outgoing, Peer, Refusal, RefusalCode, calls};
use std::sync::atomic::Ordering;

/// Reads of at most this many bytes are answered at once, without another thread, if their bytes
/// are in memory.
const INLINE_READ_BYTES: u64 = 256 << 10;

pub(super) async fn read(
    shared: &Shared,
    peer: &Peer,
    request: &Incoming,
) -> Result<Outgoing, Refusal> {
    let question = request.decode::<calls::Read>()?;
    check_ticket(shared, peer, &question.ticket, question.replica, Right::Read)?;
    check_ranges(&question)?;

    let id = replica(question.replica.as_ref())?;
    let writer = shared.found(id).map_err(refusal)?;
    let mut found = read_ranges(shared, &writer, id, &question).await.map_err(refusal)?;
    let is_short = found[0].length < question.offset.saturating_add(question.len);
    if is_short && writer.store().status(id).is_some_and(|it| it.corrupt) {
        // The end of a damaged replica may be readable by now. If it is not, the reply holds only
        // the blocks before it.
        let _ = writer.review(id).await;
        found = read_ranges(shared, &writer, id, &question).await.map_err(refusal)?;
    }

    // The reader finds each range by the lengths of those before it.
    let is_cut = |(blocks, range): (&Blocks, ReadRange)| (blocks.data.len() as u64) < range.len;
    if let Some(cut) = found.iter().zip(question.ranges()).position(is_cut) {
        found.truncate(cut + 1);
    }

    add(&shared.counters.reads, 1);
    add(&shared.counters.read_bytes, found.iter().map(|it| it.data.len()).sum::<usize>());
    let crcs = found.iter().flat_map(|it| it.crcs.iter().copied()).collect();
    let reply = pb::ReadReply { crcs, offset: found[0].offset, length: found[0].length };
    let payload = found.into_iter().map(|it| it.data).collect();
    Ok(Outgoing::new::<calls::Read>(&reply).with_payload(payload))
}

/// Refuses a list that does not fit one reply, and bytes that the ticket does not cover.
fn check_ranges(question: &pb::ReadRequest) -> Result<(), Refusal> {
    let is_whole = |it: ReadRange| (it.offset | it.len).is_multiple_of(BLOCK_BYTES as u64);
    let is_valid_list = question.further.len() < READ_RANGES_MAX
        && question.bytes() <= FRAME_PAYLOAD_BYTES_MAX as u64
        && question.ranges().all(is_whole);
    if !question.further.is_empty() && !is_valid_list {
        let why = "the list of ranges is too long or is not block-aligned";
        return Err(Refusal::new(RefusalCode::BadRequest, why));
    }

    let is_closed = |it: &ReadRange| !opens(&question.ticket, it.offset, it.len);
    if is_closed(&ReadRange { offset: question.offset, len: question.len })
        || guard!(TICKET_OPENS_FURTHER_RANGES, question.further.iter().any(is_closed))
    {
        return Err(Refusal::new(RefusalCode::Unproven, "the ticket does not cover this range"));
    }
    Ok(())
}

/// The blocks of each range. Reads from memory if the ranges are short and their bytes are there,
/// else on a thread that may wait for the disk.
async fn read_ranges(
    shared: &Shared,
    writer: &Writer,
    id: ReplicaId,
    question: &pb::ReadRequest,
) -> Result<Vec<Blocks>, StoreError> {
    if question.bytes() <= shrunk!(INLINE_READ_BYTES, 8 << 10) {
        let resident = |it: ReadRange| writer.store().read_resident(id, it.offset, it.len);
        let found: Option<Vec<Blocks>> =
            question.ranges().map(resident).collect::<Result<_, _>>()?;
        seam::settle().await;
        if let Some(found) = found {
            shared.counters.resident_reads.fetch_add(1, Ordering::Relaxed);
            return Ok(found);
        }
    }
    writer.read_ranges(id, question.ranges().collect()).await
}
