//! Runs [`mooseng_proptests::decoders`] on arbitrary bytes, on valid inputs with some changes, and
//! on the fuzzer's corpus. The corpus also keeps each input on which the fuzzer once failed.
//!
//! A decoder must not panic. At any time it may use at most 16 times the size of its input, plus
//! [`Decoder::fixed_bytes`]. To check this, the allocator of this program counts the memory of each
//! thread.

// Decoders do the same in both worlds.
#![cfg(not(feature = "sim"))]
#![expect(clippy::disallowed_methods, reason = "the test reads the corpus and its directory")]

use mooseng_core::codec::{decode_record, encode_record, kind};
use mooseng_core::ids::InodeId;
use mooseng_core::limits::Limits;
use mooseng_core::pb;
use mooseng_core::seam::mem_disk::MemDisk;
use mooseng_core::seam::{Disk, OpenMode};
use mooseng_namespace::tables::Dentries;
use mooseng_proptests::decoders::{ALL, Decoder, find, frame_count};
use mooseng_tables::{Db, Read};
use proptest::prelude::*;
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

// ---- memory ----

struct Counting;

// Memory of the thread, bytes: now, and the most since `peak` began.
thread_local! {
    static NOW: Cell<usize> = const { Cell::new(0) };
    static PEAK: Cell<usize> = const { Cell::new(0) };
}

// SAFETY: every call is passed on to the system's allocator, and the counters allocate nothing.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let now = NOW.get() + layout.size();
        NOW.set(now);
        PEAK.set(PEAK.get().max(now));
        // SAFETY: the caller guarantees what the system's allocator requires.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        NOW.set(NOW.get().saturating_sub(layout.size()));
        // SAFETY: the caller guarantees what the system's allocator requires.
        unsafe { System.dealloc(memory, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Most memory that `work` used at once, bytes.
fn peak<T>(work: impl FnOnce() -> T) -> usize {
    let before = NOW.get();
    PEAK.set(before);
    drop(work());
    PEAK.get() - before
}

/// Runs `work` on an input of this size, and checks its memory.
fn bounded<T>(input: usize, fixed: usize, work: impl FnOnce() -> T) {
    let peak = peak(work);
    assert!(peak <= 16 * input + fixed, "{peak} bytes of memory for an input of {input} bytes");
}

// ---- mutations ----

/// A change of some bytes. Its offsets are taken modulo the number of bytes.
#[derive(Clone, Debug)]
enum Mutation {
    /// Flips bits of the byte at this offset.
    Flip(usize, u8),
    /// Offset and length.
    Zero(usize, usize),
    Set(usize, Vec<u8>),
    /// Removes everything from this offset on.
    Cut(usize),
    Extend(Vec<u8>),
    /// Copies bytes: offset of the source, offset of the target, length.
    Copy(usize, usize, usize),
}

fn mutation() -> impl Strategy<Value = Mutation> {
    let at = 0..1usize << 20;
    let len = 1..5000usize;
    prop_oneof![
        (at.clone(), 1..=u8::MAX).prop_map(|(at, bits)| Mutation::Flip(at, bits)),
        (at.clone(), len.clone()).prop_map(|(at, len)| Mutation::Zero(at, len)),
        (at.clone(), prop::collection::vec(any::<u8>(), 1..12))
            .prop_map(|(at, bytes)| Mutation::Set(at, bytes)),
        at.clone().prop_map(Mutation::Cut),
        prop::collection::vec(any::<u8>(), 1..64).prop_map(Mutation::Extend),
        (at.clone(), at, len).prop_map(|(from, to, len)| Mutation::Copy(from, to, len)),
    ]
}

fn mutations() -> impl Strategy<Value = Vec<Mutation>> {
    prop::collection::vec(mutation(), 1..4)
}

fn mutate(bytes: &mut Vec<u8>, mutations: &[Mutation]) {
    for mutation in mutations {
        let size = bytes.len().max(1);
        match mutation {
            Mutation::Extend(more) => bytes.extend_from_slice(more),
            _ if bytes.is_empty() => {}
            Mutation::Flip(at, bits) => bytes[at % size] ^= bits,
            Mutation::Zero(at, len) => {
                let from = at % size;
                let to = (from + len).min(size);
                bytes[from..to].fill(0);
            }
            Mutation::Set(at, new) => {
                let from = at % size;
                let len = new.len().min(size - from);
                bytes[from..from + len].copy_from_slice(&new[..len]);
            }
            Mutation::Cut(at) => bytes.truncate(at % size),
            Mutation::Copy(from, to, len) => {
                let from = from % size;
                let to = to % size;
                let len = (*len).min(size - from.max(to));
                bytes.copy_within(from..from + len, to);
            }
        }
    }
}

fn run(decoder: &Decoder, input: &[u8]) {
    bounded(input.len(), decoder.fixed_bytes, || (decoder.run)(input));
}

// ---- all decoders ----

#[test]
fn good_frames_and_records_are_decoded() {
    let stream = (find("frames").seeds)().swap_remove(3);
    assert_eq!(frame_count(&stream[1..]), 7);
    let mut record = Vec::new();
    encode_record(kind::TEST, b"body", &mut record);
    assert_eq!(decode_record(kind::TEST, &record).expect("a record").0, b"body");
}

#[test]
fn seeds_are_decoded() {
    for decoder in ALL {
        let seeds = (decoder.seeds)();
        assert!(!seeds.is_empty(), "{}", decoder.name);
        seeds.iter().for_each(|seed| run(decoder, seed));
    }
}

fn fuzz_dir(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz").join(path)
}

fn names_in(dir: &Path) -> BTreeSet<String> {
    let entries =
        std::fs::read_dir(dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    let name = |entry: std::io::Result<std::fs::DirEntry>| entry.expect("an entry").file_name();
    entries.map(|entry| name(entry).to_string_lossy().into_owned()).collect()
}

#[test]
fn the_corpus_of_the_fuzzer_is_decoded() {
    for decoder in ALL {
        let dir = fuzz_dir("corpus").join(decoder.name);
        let files = names_in(&dir);
        assert!(!files.is_empty(), "{} is empty", dir.display());
        for file in files {
            run(decoder, &std::fs::read(dir.join(file)).expect("a file of the corpus"));
        }
    }
}

#[test]
fn each_decoder_is_a_target_of_the_fuzzer() {
    // The parsers of the import lie in the crate of the daemons, whose tests run their corpus.
    let names = || ALL.iter().map(|d| d.name).chain(["moosefs"]);
    let wanted = |ending: &str| names().map(|name| format!("{name}{ending}")).collect();
    assert_eq!(names_in(&fuzz_dir("fuzz_targets")), wanted(".rs"));
    assert_eq!(names_in(&fuzz_dir("corpus")), wanted(""));
}

fn any_decoder() -> impl Strategy<Value = &'static Decoder> {
    (0..ALL.len()).prop_map(|at| &ALL[at])
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn arbitrary_bytes(decoder in any_decoder(), input in prop::collection::vec(any::<u8>(), 0..3000)) {
        run(decoder, &input);
    }

    #[test]
    fn mutated_bytes(decoder in any_decoder(), which in any::<usize>(), mutations in mutations()) {
        let mut seeds = (decoder.seeds)();
        let mut input = seeds.swap_remove(which % seeds.len());
        mutate(&mut input, &mutations);
        run(decoder, &input);
    }

    #[test]
    fn records_from_mutated_bytes(mutations in mutations(), body in 0..3000usize) {
        let mut input = Vec::new();
        encode_record(kind::TEST, &vec![7; body], &mut input);
        mutate(&mut input, &mutations);
        bounded(input.len(), 4 << 10, || {
            let _ = decode_record(kind::TEST, &input);
        });
    }
}

// ---- the table file ----

/// Memory that opening and reading the tables may use, whatever the size of the file.
const TABLES_FIXED_BYTES: usize = 2 << 20;

fn table_disk() -> MemDisk {
    let disk = MemDisk::default();
    let (mut db, _) =
        Db::open(Arc::new(disk.clone()), "tables.redb", &Limits::tiny()).expect("no file");
    for number in 0..300u64 {
        let key = (InodeId(number % 7), number.to_be_bytes().to_vec());
        let row = pb::DentryRow { inode: number, cookie: number, ..Default::default() };
        db.put::<Dentries>(&key, &row).expect("put");
    }
    let mut begun = db.begin_checkpoint(pb::CheckpointMeta::default(), false).expect("none before");
    drop(db.finish_checkpoint(begun.write().expect("written")));
    disk
}

/// Opens the tables and reads rows until an error or the end.
fn read_tables(disk: &MemDisk) {
    let opened = Db::open(Arc::new(disk.clone()), "tables.redb", &Limits::tiny());
    let Ok((db, _)) = opened else { return };
    let rows = db.range::<Dentries>(&(InodeId(0), Vec::new()), None);
    let read = rows.take_while(Result::is_ok).count();
    assert!(read <= 300, "more rows than were written");
}

/// Applies the mutations to a file of the disk.
fn mutate_file(disk: &dyn Disk, path: &str, mutations: &[Mutation]) {
    let file = disk.open(path, OpenMode::Write).expect("the file");
    let mut bytes = vec![0; file.len().expect("its length") as usize];
    file.read_exact_at(0, &mut bytes).expect("its bytes");
    mutate(&mut bytes, mutations);
    file.write_at(0, &bytes).expect("written");
    file.set_len(bytes.len() as u64).expect("cut");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn tables_with_mutated_files(mutations in mutations()) {
        let disk = table_disk();
        mutate_file(&disk, "tables.redb", &mutations);
        let bytes = disk.files().iter().map(|(_, bytes)| bytes.len()).sum();
        bounded(bytes, TABLES_FIXED_BYTES, || read_tables(&disk));
    }
}
