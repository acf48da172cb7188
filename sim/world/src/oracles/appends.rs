//! O19: each synced record that a program has appended is in the file once, whole, and in its
//! mount's order. Bytes that a program has read never move. Source: the programs' calls, and the
//! file's content at the end.
//!
//! A record that was not synced may be missing. If it is there, it is there once, whole and in
//! order too. A record that was synced comes before all that begin later, on whichever mount.
//!
//! Not checked: files that are also overwritten or truncated; whether an error has a cause (O7).

use crate::failure::{Oracle, violation};
use crate::stats;
use mooseng_core::seam::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Bytes of the number with which each record begins. No record is shorter.
pub const HEAD_BYTES: usize = 3;
/// Longest record, bytes.
const RECORD_BYTES_MAX: usize = 128 << 10;
/// Only the bytes of a record's number are higher than this. No byte is zero.
const BODY_MAX: usize = 127;

/// The number of a record.
#[derive(Clone, Copy, Debug)]
pub struct RecordId(usize);

/// An appended record. Its times count the calls of the oracle.
struct Record {
    mount: u32,
    len: usize,
    began: u64,
    /// When its write returned, and when a sync first covered it; `u64::MAX` before that.
    written: u64,
    synced: u64,
}

struct State {
    records: Vec<Record>,
    /// Each read: its mount, its offset and its bytes.
    reads: Vec<(u32, usize, Vec<u8>)>,
    /// Records take their bytes from here.
    bodies: Vec<u8>,
    time: u64,
}

impl State {
    fn tick(&mut self) -> u64 {
        self.time += 1;
        self.time
    }

    fn bytes(&self, id: usize) -> Vec<u8> {
        let head = [14, 7, 0].map(|shift| (id >> shift) as u8 | 0x80);
        [&head, &self.bodies[id % BODY_MAX..][..self.records[id].len - HEAD_BYTES]].concat()
    }

    /// The record whose head lies at the beginning of `rest`.
    fn named_at(&self, rest: &[u8]) -> Option<usize> {
        let head = rest.get(..HEAD_BYTES)?;
        let id = head.iter().fold(0, |id, byte| id << 7 | usize::from(byte & 0x7f));
        (id < self.records.len()).then_some(id)
    }

    /// The record that lies whole at the beginning of `rest`.
    fn whole_at(&self, rest: &[u8]) -> Option<usize> {
        self.named_at(rest).filter(|id| rest.starts_with(&self.bytes(*id)))
    }

    fn describe_part(&self, rest: &[u8]) -> String {
        let Some(id) = self.named_at(rest) else { return "there is no head".to_owned() };
        let Record { mount, len, written, .. } = self.records[id];
        let there = self.bytes(id).iter().zip(rest).take_while(|(own, found)| own == found).count();
        let end = if written == u64::MAX { "failed" } else { "succeeded" };
        format!("{there} of {len} bytes of record {id} of mount {mount}, whose write {end}")
    }
}

/// What programs have appended to one file, and read from it.
#[derive(Clone)]
pub struct Appended(Arc<Mutex<State>>);

impl Default for Appended {
    fn default() -> Appended {
        let period: Vec<u8> = (1..=BODY_MAX as u8).collect();
        let bodies = period.repeat(RECORD_BYTES_MAX / BODY_MAX + 2);
        let state = State { records: Vec::new(), reads: Vec::new(), bodies, time: 0 };
        Appended(Arc::new(Mutex::new(state)))
    }
}

impl Appended {
    /// A program on this mount is about to append a record of `len` bytes. Returns these.
    pub fn begin(&self, mount: u32, len: usize) -> (RecordId, Vec<u8>) {
        let mut state = self.0.lock();
        let began = state.tick();
        let id = state.records.len();
        state.records.push(Record { mount, len, began, written: u64::MAX, synced: u64::MAX });
        (RecordId(id), state.bytes(id))
    }

    /// The write of the record has succeeded.
    pub fn written(&self, id: RecordId) {
        let mut state = self.0.lock();
        state.records[id.0].written = state.tick();
        stats::count("records appended");
    }

    /// A call has promised that the record is durable.
    pub fn synced(&self, id: RecordId) {
        let mut state = self.0.lock();
        state.records[id.0].synced = state.tick();
    }

    /// A program on this mount has read these bytes from `off` on.
    pub fn read(&self, mount: u32, off: u64, bytes: Vec<u8>) {
        self.0.lock().reads.push((mount, off as usize, bytes));
    }

    /// Checks the whole content of the file, while no program appends.
    pub fn check(&self, content: &[u8]) {
        let state = self.0.lock();
        let mut found = vec![false; state.records.len()];
        // When the latest of the records so far began: of each mount, and of all.
        let mut of_mount = BTreeMap::new();
        let mut latest = 0;
        let mut at = 0;
        while at < content.len() {
            let Some(id) = state.whole_at(&content[at..]) else {
                let what = state.describe_part(&content[at..]);
                violation(
                    Oracle::AtomicAppends,
                    format!("no whole record begins at offset {at}: {what}"),
                );
            };
            let Record { mount, len, began, written, synced } = state.records[id];
            let what = || format!("record {id} of mount {mount}, at offset {at},");
            if std::mem::replace(&mut found[id], true) {
                violation(Oracle::AtomicAppends, format!("{} is in the file twice", what()));
            }
            let own = of_mount.entry(mount).or_insert(0);
            if written < *own || synced < latest {
                violation(Oracle::AtomicAppends, format!("{} lies behind a later one", what()));
            }
            *own = began.max(*own);
            latest = began.max(latest);
            at += len;
        }
        for (id, record) in state.records.iter().enumerate().filter(|(id, _)| !found[*id]) {
            if record.synced != u64::MAX {
                violation(
                    Oracle::AtomicAppends,
                    format!("synced record {id} of mount {} is lost", record.mount),
                );
            }
            stats::count("unsynced records lost");
        }
        for (mount, off, bytes) in &state.reads {
            if content.get(*off..off + bytes.len()) != Some(bytes) {
                let differs = |(at, byte): &(usize, &u8)| content.get(*at) != Some(*byte);
                let first = (*off..).zip(bytes).find(differs);
                violation(
                    Oracle::AtomicAppends,
                    format!("mount {mount} has read (offset, byte) {first:?} wrongly"),
                );
            }
            stats::count("O19 reads checked");
        }
        stats::add("O19 records checked", found.len() as u64);
    }
}
