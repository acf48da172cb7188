//! Reads a log directory and decides which segments are live, where the log ends, and whether a
//! damaged record is a torn tail or corruption (invariant C1).
//!
//! **Invariant:** this module never writes, so [`super::inspect`] can read any disk image at any
//! time.

use super::record::{self, Head, Header, Kind, Parsed, SECTOR_BYTES};
use super::{LogId, Vote, WalError, vote_file};
use mooseng_core::guard;
use mooseng_core::seam::{Disk, OpenMode};
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

/// The directory of the log.
pub const DIR: &str = "wal";
/// A power failure may lose the heads of the newest segments and keep records behind them. The
/// generations of these segments are at most this far above those that are known.
const GENERATIONS_AHEAD: u64 = 1 << 10;

/// Path of the segment file with this number. The number only tells the files apart; the order of
/// the segments follows from the generations in their records.
pub fn slot_path(slot: u64) -> String {
    format!("{DIR}/{slot:020}.log")
}

/// A log entry, and where its payload lies.
#[derive(Clone, Copy, Debug)]
pub struct Located {
    pub id: LogId,
    /// Generation of the segment.
    pub generation: u64,
    /// Offset of the payload in the segment.
    pub offset: u64,
    /// Length of the payload.
    pub len: usize,
}

/// A segment that the log needs.
#[derive(Clone, Debug)]
pub struct LiveSegment {
    /// Number of the file.
    pub slot: u64,
    /// Highest log index in the segment; 0 if it holds no entry.
    pub last_index: u64,
}

/// The content of a log directory.
#[derive(Debug, Default)]
pub struct Recovered {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
    pub installing: Option<LogId>,
    pub entries: VecDeque<Located>,
    /// By generation; empty in a directory that holds no log yet.
    pub live: BTreeMap<u64, LiveSegment>,
    /// Segment files that the log does not need.
    pub free_slots: Vec<u64>,
    /// Sequence of the last valid record.
    pub last_sequence: u64,
    /// Highest generation and sequence in any file, including free segments. New records use higher
    /// ones.
    pub generation_seen: u64,
    pub sequence_seen: u64,
    /// Whether records that were never durable lie beyond the end of the log.
    pub torn: bool,
    /// Offset in the last segment of the first record that no watermark covers.
    pub unconfirmed_from: u64,
    /// All valid records from that one on. They may lie only in the page cache, so
    /// [`super::Wal::open`] writes them again.
    pub unconfirmed: Vec<u8>,
    /// Offset in the last segment at which the valid records end.
    pub end: u64,
    pub vote_file: vote_file::Content,
}

/// The highest numbers in the intact records of all files, live or not.
#[derive(Default)]
struct Seen {
    generation: u64,
    sequence: u64,
    durable: u64,
    /// Highest sequence and watermark of the records that [`look_beyond`] has found, by generation.
    beyond: BTreeMap<u64, (u64, u64)>,
}

impl Seen {
    fn note(&mut self, generation: u64, sequence: u64, durable: u64) {
        self.generation = self.generation.max(generation);
        self.sequence = self.sequence.max(sequence);
        self.durable = self.durable.max(durable);
    }

    fn note_beyond(&mut self, header: &Header) {
        let (sequence, durable) = self.beyond.entry(header.generation).or_default();
        *sequence = header.sequence.max(*sequence);
        *durable = header.durable.max(*durable);
    }

    /// Notes the records that [`look_beyond`] has found, if their generations are `known`. It also
    /// looks into payloads of overwritten and damaged records. These hold bytes of clients, which
    /// may look like a record, even for this place. But clients do not know the log's generations,
    /// because the first one is random.
    fn settle(&mut self, known: Option<RangeInclusive<u64>>) {
        for (generation, (sequence, durable)) in std::mem::take(&mut self.beyond) {
            if known.as_ref().is_none_or(|known| known.contains(&generation)) {
                self.note(generation, sequence, durable);
            }
        }
    }
}

/// A valid record of a segment.
struct Item {
    header: Header,
    at: u64,
    end: u64,
    body_at: u64,
    body_len: usize,
    /// The body; of an entry only term and node, without the payload.
    body: Vec<u8>,
}

/// A segment with an intact head, live or not.
struct Scanned {
    slot: u64,
    head: Head,
    /// Its consecutive valid records. The first one is the head.
    items: Vec<Item>,
    file_bytes: u64,
}

impl Scanned {
    fn generation(&self) -> u64 {
        self.items[0].header.generation
    }

    /// Generation of the oldest segment that is still needed, as this segment knows it.
    fn first_generation(&self) -> u64 {
        let purges = self.items.iter().filter(|item| item.header.kind == Kind::Purge);
        purges
            .filter_map(|item| decode_purge(item).map(|(_, first)| first))
            .fold(self.head.first_generation, u64::max)
    }

    fn end(&self) -> u64 {
        self.items.last().map_or(0, |item| item.end)
    }
}

/// Reads the whole directory. After [`WalError::Corrupt`] this master must not take part under its
/// id again.
pub fn recover(disk: &dyn Disk) -> Result<Recovered, WalError> {
    let mut seen = Seen::default();
    let mut by_generation = BTreeMap::new();
    let mut headless = Vec::new();
    let mut newest = (0, Vec::new());
    for slot in slots(disk)? {
        let path = slot_path(slot);
        let bytes = read_all(disk, &path)?;
        match scan(slot, &bytes, &mut seen) {
            Some(scanned) => {
                let generation = scanned.generation();
                if generation >= newest.0 {
                    newest = (generation, bytes);
                }
                by_generation.insert(generation, scanned);
            }
            None => headless.push(slot),
        }
    }
    let heads = by_generation.first_key_value().zip(by_generation.last_key_value());
    seen.settle(heads.map(|((first, _), (last, _))| *first..=*last + GENERATIONS_AHEAD));
    let vote_file = vote_file::read(disk)?;
    let Some(chain) = chain(disk, &mut by_generation)? else {
        return empty(disk, headless, &seen, vote_file);
    };
    if let Some(cut) = chain.iter().find(|segment| segment.file_bytes < segment.head.file_bytes) {
        let why = format!("the file ends here, but was {} bytes long", cut.head.file_bytes);
        return Err(corrupt(disk, &slot_path(cut.slot), cut.file_bytes, &why));
    }
    let last = chain.last().expect("a chain has a segment");
    let tail = last.items.last().expect("a segment has its head");
    if vote_file.segment > last.generation() {
        let why = "a later segment was synced to disk but is missing";
        return Err(corrupt(disk, &slot_path(last.slot), last.end(), why));
    }
    let mut out = Recovered { vote_file, ..Recovered::default() };
    out.last_sequence = tail.header.sequence;
    out.end = last.end();
    if guard!(DAMAGED_LOG_CUT_AS_TORN, seen.durable > out.last_sequence) {
        return Err(corrupt(
            disk,
            &slot_path(last.slot),
            last.end(),
            "later records had been synced to disk",
        ));
    }
    out.unconfirmed_from = last
        .items
        .iter()
        .find(|item| item.header.sequence > seen.durable)
        .map_or(last.end(), |item| item.at);
    // The last segment of a chain is the newest one. Its file may end within a record's padding.
    newest.1.resize(out.end as usize, 0);
    out.unconfirmed = newest.1[out.unconfirmed_from as usize..].to_vec();
    out.torn = seen.sequence > out.last_sequence;
    out.generation_seen = seen.generation;
    out.sequence_seen = seen.sequence;
    out.free_slots = headless;
    out.free_slots.extend(by_generation.values().map(|scanned| scanned.slot));
    out.free_slots.sort_unstable();
    replay(disk, &chain, &mut out)?;
    out.vote = out.vote.max(out.vote_file.vote);
    Ok(out)
}

/// The content of a directory in which no segment has an intact head: an empty log, unless there
/// are traces of an earlier one.
fn empty(
    disk: &dyn Disk,
    free_slots: Vec<u64>,
    seen: &Seen,
    vote_file: vote_file::Content,
) -> Result<Recovered, WalError> {
    if seen.durable > 0 || vote_file.vote.is_some() || vote_file.segment > 0 {
        return Err(corrupt(
            disk,
            &slot_path(0),
            0,
            "the log existed, but no segment has a readable header",
        ));
    }
    let generation_seen = seen.generation;
    let sequence_seen = seen.sequence;
    Ok(Recovered { free_slots, generation_seen, sequence_seen, vote_file, ..Recovered::default() })
}

fn corrupt(disk: &dyn Disk, path: &str, at: u64, why: &str) -> WalError {
    WalError::Corrupt {
        file: format!("{}/{path}", disk.describe()),
        detail: format!("damaged at byte {at}: {why}"),
    }
}

/// The numbers of all segment files.
fn slots(disk: &dyn Disk) -> Result<Vec<u64>, WalError> {
    if !disk.exists(DIR).map_err(|e| WalError::io(disk, DIR, "stat", &e))? {
        return Ok(Vec::new());
    }
    let names = disk.list(DIR).map_err(|e| WalError::io(disk, DIR, "list", &e))?;
    Ok(names.iter().filter_map(|name| name.strip_suffix(".log")?.parse().ok()).collect())
}

fn read_all(disk: &dyn Disk, path: &str) -> Result<Vec<u8>, WalError> {
    let read = || {
        let file = disk.open(path, OpenMode::Read)?;
        let mut bytes = vec![0; usize::try_from(file.len()?).unwrap_or(usize::MAX)];
        let got = file.read_at(0, &mut bytes)?;
        bytes.truncate(got);
        Ok(bytes)
    };
    read().map_err(|e| WalError::io(disk, path, "read", &e))
}

/// Reads the consecutive records of a segment; `None` if its head is damaged. Notes the numbers of
/// all intact records in the file.
fn scan(slot: u64, bytes: &[u8], seen: &mut Seen) -> Option<Scanned> {
    let parsed = record::parse(bytes, 0);
    let head = parsed
        .filter(|parsed| parsed.header.kind == Kind::Head)
        .and_then(|parsed| Head::decode(body(bytes, &parsed)));
    let (Some(first), Some(head)) = (parsed, head) else {
        look_beyond(bytes, 0, seen);
        return None;
    };
    let mut items = vec![item(bytes, 0, &first)];
    let mut at = first.end();
    while let Some((next_at, next)) = next_record(bytes, at, &items[items.len() - 1].header) {
        items.push(item(bytes, next_at, &next));
        at = next.end();
    }
    for Item { header, .. } in &items {
        seen.note(header.generation, header.sequence, header.durable);
    }
    look_beyond(bytes, at, seen);
    Some(Scanned { slot, head, items, file_bytes: bytes.len() as u64 })
}

/// The record after `last`: directly behind it, or at the next sector boundary if a sync came
/// between.
fn next_record(bytes: &[u8], at: usize, last: &Header) -> Option<(usize, Parsed)> {
    let fits = |parsed: &Parsed| {
        parsed.header.generation == last.generation && parsed.header.sequence == last.sequence + 1
    };
    [at, record::round_up(at, SECTOR_BYTES)]
        .into_iter()
        .find_map(|at| record::parse(bytes, at).filter(fits).map(|parsed| (at, parsed)))
}

/// Notes the numbers of all intact records from `from` on, also after damaged ones. They belong to
/// a torn tail or to an earlier use of the file.
fn look_beyond(bytes: &[u8], from: usize, seen: &mut Seen) {
    let mut at = record::round_up(from, record::ALIGN);
    while at + record::HEADER_BYTES <= bytes.len() {
        match record::parse(bytes, at) {
            Some(parsed) => {
                seen.note_beyond(&parsed.header);
                at = parsed.end();
            }
            None => {
                // Most of a new segment is zeros, with which no record begins.
                let rest = bytes[at + record::ALIGN..].as_chunks::<{ record::ALIGN }>().0.iter();
                at +=
                    record::ALIGN * (1 + rest.take_while(|it| **it == [0; record::ALIGN]).count());
            }
        }
    }
}

fn body<'a>(bytes: &'a [u8], parsed: &Parsed) -> &'a [u8] {
    &bytes[parsed.body_at..parsed.body_at + parsed.body_len]
}

fn item(bytes: &[u8], at: usize, parsed: &Parsed) -> Item {
    let kept = match parsed.header.kind {
        Kind::Entry => parsed.body_len.min(record::ENTRY_PREFIX_BYTES),
        _ => parsed.body_len,
    };
    Item {
        header: parsed.header,
        at: at as u64,
        end: parsed.end() as u64,
        body_at: parsed.body_at as u64,
        body_len: parsed.body_len,
        body: body(bytes, parsed)[..kept].to_vec(),
    }
}

/// Takes the live segments out of `segments` and returns them, oldest first. The newest segment is
/// live. Its head names the segment before it, and so on, back to the oldest that is still needed.
fn chain(
    disk: &dyn Disk,
    segments: &mut BTreeMap<u64, Scanned>,
) -> Result<Option<Vec<Scanned>>, WalError> {
    let Some((_, last)) = segments.pop_last() else { return Ok(None) };
    let mut first_generation = last.first_generation();
    let mut chain = vec![last];
    loop {
        let next = chain.last().expect("it begins with the newest segment");
        if next.generation() <= first_generation {
            break;
        }
        let generation = next.head.previous_generation;
        let sequence = next.head.previous_sequence;
        let Some(mut segment) = segments.remove(&generation) else {
            let why = format!("the previous segment (generation {generation}) is missing");
            return Err(corrupt(disk, &slot_path(next.slot), 0, &why));
        };
        let ends_early = segment.items.last().is_none_or(|item| item.header.sequence < sequence);
        if guard!(DAMAGED_LOG_CUT_AS_TORN, ends_early) {
            let why = "a later segment refers to records that are missing from this one";
            return Err(corrupt(disk, &slot_path(segment.slot), segment.end(), why));
        }
        segment.items.retain(|item| item.header.sequence <= sequence);
        first_generation = first_generation.max(segment.first_generation());
        chain.push(segment);
    }
    chain.reverse();
    Ok(Some(chain))
}

/// Body of a purge record: the last purged entry, and the generation of the oldest segment that is
/// still needed.
pub fn encode_purge(id: &LogId, first_generation: u64) -> Vec<u8> {
    let mut out = record::encode_id(id).to_vec();
    out.extend_from_slice(&first_generation.to_le_bytes());
    out
}

fn decode_purge(item: &Item) -> Option<(LogId, u64)> {
    let id = record::decode_id(item.header.index, &item.body)?;
    let first = item.body.get(record::ENTRY_PREFIX_BYTES..)?;
    Some((id, u64::from_le_bytes(first.try_into().ok()?)))
}

/// Applies the records of all live segments to `out`, in their order.
fn replay(disk: &dyn Disk, chain: &[Scanned], out: &mut Recovered) -> Result<(), WalError> {
    // The last purge first: the entries that it removed need not be complete any more.
    let purges = chain.iter().flat_map(|segment| &segment.items).filter_map(|item| {
        (item.header.kind == Kind::Purge).then(|| decode_purge(item).map(|(id, _)| id)).flatten()
    });
    out.purged = purges.chain(chain.iter().filter_map(|segment| segment.head.purged)).max();
    for segment in chain {
        let mut last_index = 0;
        for item in &segment.items {
            let follows = replay_item(&segment.head, item, out);
            if guard!(DAMAGED_LOG_CUT_AS_TORN, !follows) {
                let why = "the record is intact but out of sequence";
                return Err(corrupt(disk, &slot_path(segment.slot), item.at, why));
            }
            if item.header.kind == Kind::Entry {
                last_index = last_index.max(item.header.index);
            }
        }
        let live = LiveSegment { slot: segment.slot, last_index };
        out.live.insert(segment.generation(), live);
    }
    Ok(())
}

/// Applies one record to `out`. False if the record does not follow the records before it.
fn replay_item(head: &Head, item: &Item, out: &mut Recovered) -> bool {
    let index = item.header.index;
    // Index of the first entry that was not purged.
    let base = out.purged.map_or(0, |id| id.index.0) + 1;
    match item.header.kind {
        Kind::Head => {
            out.vote = out.vote.max(head.vote);
            out.committed = out.committed.max(head.committed);
        }
        Kind::Entry if index < base => {}
        Kind::Entry => {
            let Some(id) = record::decode_id(index, &item.body) else { return false };
            if index != base + out.entries.len() as u64 {
                return false;
            }
            let prefix = record::ENTRY_PREFIX_BYTES;
            out.entries.push_back(Located {
                id,
                generation: item.header.generation,
                offset: item.body_at + prefix as u64,
                len: item.body_len - prefix,
            });
        }
        Kind::Vote => {
            let Some(vote) = record::decode_vote(&item.body) else { return false };
            out.vote = out.vote.max(Some(vote));
        }
        Kind::Truncate => out.entries.truncate(index.saturating_sub(base) as usize),
        Kind::Committed => out.committed = out.committed.max(record::decode_id(index, &item.body)),
        Kind::Install => out.installing = record::decode_id(index, &item.body),
        Kind::Purge | Kind::Mark => {}
    }
    true
}

/// Adds the records that were appended to the newest segment since `log` was read. `segment` is the
/// content of that file up to the last changed byte. Updates votes, positions and entries, but not
/// the fields that only a start needs. False if the whole directory must be read again, because a
/// record of another kind or a damaged record follows.
pub fn follow(log: &mut Recovered, segment: &[u8]) -> bool {
    let Some((&generation, _)) = log.live.last_key_value() else { return false };
    let kind = Kind::Mark;
    let sequence = log.last_sequence;
    let mut last = Header { kind, generation, sequence, durable: 0, index: 0 };
    while let Some((at, next)) = next_record(segment, log.end as usize, &last) {
        let plain =
            matches!(next.header.kind, Kind::Entry | Kind::Vote | Kind::Committed | Kind::Mark);
        if !plain || !replay_item(&Head::default(), &item(segment, at, &next), log) {
            return false;
        }
        last = next.header;
        log.last_sequence = last.sequence;
        log.end = next.end() as u64;
    }
    let mut beyond = Seen::default();
    look_beyond(segment, log.end as usize, &mut beyond);
    beyond.settle(None);
    beyond.sequence <= log.last_sequence
}
