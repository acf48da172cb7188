//! Reads a whole table without holding up the other tasks of the master.

use crate::Shared;
use mooseng_core::ids::{ChunkId, ServerId};
use mooseng_core::pb::Chunk;
use mooseng_core::shrunk;
use mooseng_namespace::tables::{Chunks, Degraded, ServerChunks};
use mooseng_tables::{Read, Table, TableError, View};
use mooseng_wire::Refusal;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Number of rows that are read before other tasks get a turn.
const ROWS_AT_ONCE: usize = 1024;

/// Calls `visit` with every row from `from` on, and lets other tasks run in between. `visit`
/// returns the smallest key after its row, from which reading goes on.
pub(crate) async fn each_row<T: Table>(
    view: &View,
    mut from: T::Key,
    mut visit: impl FnMut(T::Key, T::Row) -> T::Key,
) -> Result<(), TableError> {
    loop {
        let mut visited = 0;
        let mut next = None;
        for row in view.range::<T>(&from, None).take(shrunk!(ROWS_AT_ONCE)) {
            let (key, row) = row?;
            next = Some(visit(key, row));
            visited += 1;
        }
        match next {
            Some(next) if visited == shrunk!(ROWS_AT_ONCE) => from = next,
            _ => return Ok(()),
        }
        tokio::task::yield_now().await;
    }
}

/// The chunks of a [`fold_chunks`].
pub(crate) enum Among {
    All,
    /// The degraded ones, those with these ids, and those with a replica on one of these servers.
    Doubtful(BTreeSet<u64>, Vec<ServerId>),
}

impl Among {
    /// The first chunks from this id on, and the id at which the next ones begin.
    pub(crate) fn page(
        &self,
        view: &View,
        from: ChunkId,
    ) -> Result<(Vec<Chunk>, Option<u64>), TableError> {
        let most = shrunk!(ROWS_AT_ONCE);
        let Among::Doubtful(named, servers) = self else {
            let rows = view.range::<Chunks>(&from, None).take(most).map(|row| Ok(row?.1));
            let chunks = rows.collect::<Result<Vec<_>, TableError>>()?;
            let next = chunks.get(most - 1).map(|last| last.id + 1);
            return Ok((chunks, next));
        };
        let degraded = view.range::<Degraded>(&from, None).take(most).map(|row| Ok(row?.0.get()));
        let named = Vec::from_iter(named.range(from.get()..).take(most).copied());
        let mut lists = vec![named, degraded.collect::<Result<_, TableError>>()?];
        for server in servers {
            let end = (ServerId(server.get() + 1), ChunkId(0));
            let rows = view.range::<ServerChunks>(&(*server, from), Some(&end)).take(most);
            lists.push(rows.map(|row| Ok(row?.0.1.get())).collect::<Result<_, TableError>>()?);
        }
        let next = lists.iter().filter_map(|list| Some(list.get(most - 1)? + 1)).min();
        let ids = lists.into_iter().flatten().filter(|id| next.is_none_or(|next| *id < next));
        let rows = BTreeSet::from_iter(ids).into_iter().map(|id| view.get::<Chunks>(&ChunkId(id)));
        Ok((rows.filter_map(Result::transpose).collect::<Result<_, _>>()?, next))
    }
}

/// Shows each of these chunks to `visit`, on other threads than the master's.
pub(crate) async fn fold_chunks<S: Send + 'static>(
    shared: &Shared,
    (view, among): (&View, Among),
    mut state: S,
    visit: fn(&mut S, &Chunk),
) -> Result<S, Refusal> {
    let among = Arc::new(among);
    let mut next = Some(0);
    while let Some(from) = next {
        let view = view.clone();
        let among = among.clone();
        let read = move || {
            let (chunks, next) = among.page(&view, ChunkId(from))?;
            chunks.iter().for_each(|chunk| visit(&mut state, chunk));
            Ok((state, next))
        };
        (state, next) = shared.aside(read).await?;
    }
    Ok(state)
}
