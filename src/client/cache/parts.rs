//! Where the bytes of a read come from: the dirty map, flights, inline pieces, holes or chunks.

use super::extents::Source;
use super::inode::InodeState;
use bytes::Bytes;
use mooseng_core::ids::ChunkId;

/// Where a stretch of a read comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// These bytes, which are in memory.
    Memory(Bytes),
    /// Zeros of this length, because the file has no data there.
    Zeros(u64),
    /// A chunk: logical offset and length.
    Chunk(ChunkId, u64, u64),
    /// Not known. The masters must be asked for the extents from this file offset on.
    Unknown(u64),
}

impl Part {
    /// `len` bytes of the part, from `skip` on.
    pub fn slice(&self, skip: u64, len: u64) -> Part {
        match self {
            Part::Memory(data) => Part::Memory(data.slice(skip as usize..(skip + len) as usize)),
            Part::Zeros(_) => Part::Zeros(len),
            Part::Chunk(chunk, at, _) => Part::Chunk(*chunk, at + skip, len),
            Part::Unknown(at) => Part::Unknown(at + skip),
        }
    }
}

/// Where the bytes `[off, off + len)` of the file come from, up to its end. The newest bytes count:
/// those of the dirty map, then those of flights from the newest to the oldest, then those that the
/// extents refer to.
pub fn plan(state: &mut InodeState, off: u64, len: u64) -> Vec<Part> {
    plan_at(state, off, len).into_iter().map(|(_, part)| part).collect()
}

/// [`plan`] with the file offset of each part.
pub fn plan_at(state: &mut InodeState, off: u64, len: u64) -> Vec<(u64, Part)> {
    let end = off.saturating_add(len).min(state.placed_size());
    if off >= end {
        return Vec::new();
    }
    let file = state.file();
    let mut parts: Vec<(u64, Part)> = Vec::new();
    let mut gaps = vec![(off, end)];
    let has_offsets = !file.uncommitted.floats();
    if has_offsets && !file.uncommitted.dirty().is_empty() {
        gaps =
            fill_gaps(&mut parts, gaps, |from, to| file.uncommitted.dirty_within(from, to - from));
    }
    for flight in file.uncommitted.flights().iter().rev().filter(|_| has_offsets) {
        gaps = fill_gaps(&mut parts, gaps, |from, to| {
            let first = flight.pieces.range(..=from).next_back().map_or(from, |(at, _)| *at);
            let held = flight.pieces.range(first..to);
            held.filter_map(|(at, data)| {
                let a = (*at).max(from);
                let b = (at + data.len() as u64).min(to);
                (a < b).then(|| (a, data.slice((a - at) as usize..(b - at) as usize)))
            })
            .collect()
        });
    }
    for (from, to) in gaps {
        for (at, len, source) in file.extents.lookup(from, to - from) {
            let part = match source {
                None => Part::Unknown(at),
                Some(Source::Hole) => Part::Zeros(len),
                Some(Source::Inline(data)) => Part::Memory(data),
                Some(Source::Chunk(chunk, off)) => Part::Chunk(chunk, off, len),
            };
            parts.push((at, part));
        }
    }
    parts.sort_by_key(|(at, _)| *at);
    parts
}

/// Adds to `parts` the bytes that `layer` has in the gaps. Returns the gaps that are left.
fn fill_gaps(
    parts: &mut Vec<(u64, Part)>,
    gaps: Vec<(u64, u64)>,
    mut layer: impl FnMut(u64, u64) -> Vec<(u64, Bytes)>,
) -> Vec<(u64, u64)> {
    let mut left = Vec::new();
    for (from, to) in gaps {
        let mut at = from;
        for (off, data) in layer(from, to) {
            if at < off {
                left.push((at, off));
            }
            at = off + data.len() as u64;
            parts.push((off, Part::Memory(data)));
        }
        if at < to {
            left.push((at, to));
        }
    }
    left
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::pb;
    use mooseng_core::seam::Mono;

    fn file(size: u64) -> InodeState {
        let mut state = InodeState::default();
        let attr = pb::Attr { inode: 9, change: 1, size, ..Default::default() };
        state.learn(&attr, Mono(1));
        let chunk =
            pb::extent::Source::Chunk(pb::ChunkRange { chunk: 4, off: 1000, commit_index: 0 });
        let extent = pb::Extent { file_off: 0, len: 50, source: Some(chunk) };
        assert!(state.file().extents.load(1, 0, 80, &[extent]));
        state
    }

    #[test]
    fn newer_bytes_hide_older_ones() {
        let mut state = file(100);
        for (off, byte) in [(10, 1), (20, 2)] {
            state.file().uncommitted.write(off, &[byte; 20], Mono(0));
            state.file().uncommitted.begin_flight(None);
        }
        state.file().uncommitted.write(35, &[3; 10], Mono(0));
        let memory = |byte, len| Part::Memory(vec![byte; len].into());
        assert_eq!(
            plan(&mut state, 5, 1000),
            [
                Part::Chunk(ChunkId(4), 1005, 5),
                memory(1, 10),
                memory(2, 15),
                memory(3, 10),
                Part::Chunk(ChunkId(4), 1045, 5),
                Part::Zeros(30),
                Part::Unknown(80),
            ]
        );
        assert_eq!(plan(&mut state, 60, 5), [Part::Zeros(5)]);
        assert_eq!(plan(&mut state, 100, 5), []);
    }

    #[test]
    fn dirty_bytes_extend_the_file_over_a_hole() {
        let mut state = file(60);
        state.file().extents.load(1, 60, u64::MAX, &[]);
        state.file().uncommitted.write(90, b"xyz", Mono(0));
        assert_eq!(
            plan(&mut state, 55, 100),
            [Part::Zeros(35), Part::Memory(Bytes::from_static(b"xyz")),]
        );
    }
}
