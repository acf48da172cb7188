//! Reads a whole table without holding up the other tasks of the master.

use crate::tables::{Read, Table, TableError, View};

/// Number of rows that are read before other tasks get a turn.
const ROWS_AT_ONCE: usize = 1024;

/// Calls `visit` with every row from `from` on, and lets other tasks run in between. `visit` returns the smallest key
/// after its row, from which reading goes on.
pub(crate) async fn each_row<T: Table>(
    view: &View,
    mut from: T::Key,
    mut visit: impl FnMut(T::Key, T::Row) -> T::Key,
) -> Result<(), TableError> {
    loop {
        let mut visited = 0;
        let mut next = None;
        for row in view.range::<T>(&from, None).take(crate::shrunk!(ROWS_AT_ONCE)) {
            let (key, row) = row?;
            next = Some(visit(key, row));
            visited += 1;
        }
        match next {
            Some(next) if visited == crate::shrunk!(ROWS_AT_ONCE) => from = next,
            _ => return Ok(()),
        }
        tokio::task::yield_now().await;
    }
}
