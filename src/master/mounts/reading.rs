//! Reads the rows for a call with queries. While such calls take long, because they list
//! directories or wait for the disk, other threads read for them, and the network thread goes
//! on. Short calls would only lose by the hand-off.

use crate::Shared;
use crate::access::gate::Pass;
use mooseng_core::ids::SessionId;
use mooseng_core::pb::query_result::Result as Found;
use mooseng_core::seam::{self, Mutex};
use mooseng_core::{fault, mark, pb};
use mooseng_namespace::rights::query_within;
use mooseng_tables::{TableError, View};
use mooseng_wire::{Refusal, RefusalCode};
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// Other threads read while the recent calls have taken longer than this on average.
const LONG: Duration = Duration::from_micros(100);
/// Most threads that read at once. Beyond that the network threads read too.
const THREADS_MAX: usize = 8;
/// A lookup brings the extents of a file of at most so many bytes, and at most so many of them.
const SMALL_BYTES: u64 = 4 << 20;
const SMALL_EXTENTS: u32 = 16;

/// The queries of a call, and who asks.
pub(super) struct Asked {
    pub pass: Pass,
    session: SessionId,
    request: Arc<pb::QueryRequest>,
}

impl Asked {
    pub(super) fn new(pass: Pass, request: Arc<pb::QueryRequest>) -> Arc<Asked> {
        Arc::new(Asked { pass, session: SessionId(request.session), request })
    }
}

/// Decides which thread reads.
pub(crate) struct Reading {
    average: Mutex<Duration>,
    threads: Semaphore,
}

impl Default for Reading {
    fn default() -> Reading {
        Reading { average: Mutex::default(), threads: Semaphore::new(THREADS_MAX) }
    }
}

impl Reading {
    /// The results of the first queries, at least of one. The state may have changed when this
    /// returns.
    pub(super) async fn results(
        &self,
        shared: &Shared,
        asked: &Arc<Asked>,
        view: &View,
    ) -> Result<Vec<pb::QueryResult>, Refusal> {
        let bytes_max = shared.limits.query_reply_bytes;
        let is_overtaken = fault!("master: query overtaken");
        let is_long = is_overtaken || *self.average.lock() > LONG;
        let (results, took) = match is_long.then(|| self.threads.try_acquire().ok()).flatten() {
            None => read(asked, view, bytes_max),
            Some(_thread) => {
                let asked = asked.clone();
                let view = view.clone();
                let read = shared.raft.read_aside(move || read(&asked, &view, bytes_max)).await;
                read.ok_or_else(|| {
                    Refusal::new(RefusalCode::ShuttingDown, "this master is shutting down")
                })?
            }
        };
        if is_overtaken {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let mut average = self.average.lock();
        *average = (*average * 3 + took.min(LONG * 4)) / 4;
        results.map_err(shared.stops())
    }
}

/// Answers a query about the present files, and adds the extents of a small one if it asks for that.
fn of_present(
    asked: &Asked,
    view: &View,
    query: &pb::Query,
) -> Result<pb::QueryResult, TableError> {
    let answer = |query: &_| query_within(&asked.pass.grant, asked.session, view, query);
    let mut result = answer(query)?;
    if let Some(Found::Attr(attr)) = &result.result
        && query.with_content
        && attr.kind() == pb::FileKind::Regular
        && (1..=SMALL_BYTES).contains(&attr.size)
    {
        let extents = pb::ExtentsQuery { inode: attr.inode, from: 0, to: 0, limit: SMALL_EXTENTS };
        let query =
            pb::Query { by_root: query.by_root, ..pb::query::Query::Extents(extents).into() };
        if let Some(Found::Extents(found)) = answer(&query)?.result {
            result.content = Some(Box::new(found));
        }
    }
    Ok(result)
}

/// Returns the results, and the time that they took.
fn read(
    asked: &Asked,
    view: &View,
    bytes_max: usize,
) -> (Result<Vec<pb::QueryResult>, TableError>, Duration) {
    let grant = &asked.pass.grant;
    let mut bytes = 0;
    let results = asked.request.queries.iter().map_while(|query| {
        // The reply must fit into a frame, and one caller must not keep the others waiting. The
        // caller sends the remaining queries again.
        if bytes >= bytes_max {
            mark!("not all queries of a call answered");
            return None;
        }
        let result = match (query.snapshot, &query.query) {
            (Some(_), _) => mooseng_namespace::query_past(grant, view, query),
            (None, Some(pb::query::Query::AccessKey(id))) => {
                mooseng_namespace::secret_of(view, id, &asked.pass.export)
            }
            (None, Some(pb::query::Query::SigningKey(id))) => {
                mooseng_namespace::signing_key(view, id, &asked.pass.export)
            }
            (None, _) => of_present(asked, view, query),
        };
        Some(result.inspect(|result| bytes += result.encoded_len()))
    });
    seam::cost::timed(|| results.collect())
}
