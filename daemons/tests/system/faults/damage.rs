//! Damage to a master's files has the effects that docs/internals/disk-format.md states. A single
//! master either refuses to start, with one line that names the file and the remedy, or it has all
//! its data. In a group the others go on, and the damaged master rebuilds its tables, rejoins or is replaced.

use crate::common::cluster::{Cluster, Options};
use crate::common::damage::{Damage, copy_dir};
use crate::common::{json, ok, pause, program, refused, turn, until};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Bytes of a block, in the table file and in `wal/vote`.
const BLOCK: usize = 4096;
/// Offsets of kind, generation, sequence and body in a record of the log.
const KIND: usize = 8;
const GENERATION: usize = 16;
const SEQUENCE: usize = 24;
const BODY: usize = 48;

/// Small log segments, and a checkpoint after a few operations. A checkpoint makes the log before
/// it unnecessary.
fn options(masters: usize) -> Options {
    Options::new(masters, 0)
        .limit("wal_segment_bytes", 256 << 10)
        .limit("overlay_bytes_checkpoint", 8 << 10)
}

fn make_classes(cluster: &Cluster, numbers: std::ops::Range<usize>) {
    for number in numbers {
        let name = format!("class-{number}");
        ok("mooseng", &["--masters", &cluster.masters_flag(), "class", "create", &name, "1+1"]);
    }
}

fn classes(cluster: &Cluster) -> BTreeSet<String> {
    let masters = cluster.masters_flag();
    let list = json("mooseng", &["--masters", &masters, "--json", "class", "list"]);
    let names = list.as_array().expect("a list").iter();
    names.map(|class| class["name"].as_str().expect("a name").to_owned()).collect()
}

/// The log segment that is written to.
struct Active {
    path: PathBuf,
    /// Offsets of the records. Records that are left from an earlier use of the file do not count.
    records: Vec<usize>,
}

fn active_segment(dir: &Path) -> Active {
    let mut best = None;
    for entry in std::fs::read_dir(dir.join("wal")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|ending| ending == "log") {
            let bytes = std::fs::read(&path).unwrap();
            let generation = read_u64(&bytes, GENERATION);
            if bytes[..4] == *b"MWAL" && best.as_ref().is_none_or(|(g, _, _)| generation > *g) {
                best = Some((generation, path, bytes));
            }
        }
    }
    let (generation, path, bytes) = best.expect("a segment in use");
    let mut records = vec![0];
    let mut sequence = read_u64(&bytes, SEQUENCE);
    for at in (8..bytes.len() - BODY).step_by(8) {
        let fits = bytes[at..at + 4] == *b"MWAL"
            && read_u64(&bytes, at + GENERATION) == generation
            && read_u64(&bytes, at + SEQUENCE) == sequence + 1;
        if fits {
            sequence += 1;
            records.push(at);
        }
    }
    assert_eq!(bytes[KIND], 1, "a segment begins with its head");
    assert!(records.len() > 8, "{} records in {}", records.len(), path.display());
    Active { path, records }
}

fn read_u64(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().unwrap())
}

/// Expected effect of the damage.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Effect {
    /// A single master does not start, and names the remedy. In a group the master rebuilds its
    /// tables, rejoins or must be replaced.
    Refused,
    /// The master starts and has all its data.
    Harmless,
}

struct Case {
    what: &'static str,
    file: PathBuf,
    damage: Damage,
    effect: Effect,
}

fn case(what: &'static str, file: &Path, damage: Damage, effect: Effect) -> Case {
    Case { what, file: file.to_owned(), damage, effect }
}

/// The rows of the table in docs/internals/disk-format.md, for one master's directory.
fn cases(dir: &Path) -> Vec<Case> {
    use Effect::{Harmless, Refused};
    let superblock = dir.join("superblock");
    let tables = dir.join("tables.redb");
    let wal = dir.join("wal");
    let vote = dir.join("wal/vote");
    let Active { path: log, records } = active_segment(dir);
    let middle = records[records.len() / 2];
    let last = *records.last().unwrap();
    let len = std::fs::metadata(&tables).unwrap().len() as usize;
    // Blocks of group 0 that hold pages. Before them are the header, the root slots and the group's
    // own slots.
    let pages: Vec<u64> = (5 * BLOCK..len).step_by(BLOCK).map(|at| at as u64 + 100).collect();
    let superblock_len = std::fs::metadata(&superblock).unwrap().len() as usize;
    vec![
        case("superblock flipped", &superblock, Damage::flip(superblock_len - 1), Refused),
        case("superblock cut", &superblock, Damage::cut(superblock_len / 2), Refused),
        case("superblock gone", &superblock, Damage::Gone, Refused),
        case("log: first record flipped", &log, Damage::flip(SEQUENCE), Refused),
        case("log: cut in the first record", &log, Damage::cut(20), Refused),
        case("log: middle record flipped", &log, Damage::flip(middle + SEQUENCE), Refused),
        case("log: cut in the middle record", &log, Damage::cut(middle + 20), Refused),
        case("log: last record flipped", &log, Damage::flip(last + SEQUENCE), Harmless),
        case("log: cut in the last record", &log, Damage::cut(last + 20), Refused),
        case("log: cut behind the last record", &log, Damage::cut(last + 4096), Refused),
        case("log: segment in use gone", &log, Damage::Gone, Refused),
        case("log gone", &wal, Damage::Gone, Refused),
        case("vote: first record flipped", &vote, Damage::flip(SEQUENCE), Harmless),
        case("vote: last record flipped", &vote, Damage::flip(BLOCK + SEQUENCE), Harmless),
        case("vote: both flipped", &vote, Damage::Flip(vec![24, BLOCK as u64 + 24]), Harmless),
        case("vote cut", &vote, Damage::cut(100), Harmless),
        case("vote gone", &vote, Damage::Gone, Harmless),
        case("tables: head flipped", &tables, Damage::flip(20), Refused),
        case("tables: one root slot flipped", &tables, Damage::flip(BLOCK + 30), Harmless),
        case(
            "tables: the other root slot flipped",
            &tables,
            Damage::flip(2 * BLOCK + 30),
            Harmless,
        ),
        case(
            "tables: both root slots flipped",
            &tables,
            Damage::Flip(vec![BLOCK as u64 + 30, 2 * BLOCK as u64 + 30]),
            Refused,
        ),
        case("tables: pages flipped", &tables, Damage::Flip(pages), Refused),
        case("tables: cut in the head", &tables, Damage::cut(30), Refused),
        case("tables: cut in the middle", &tables, Damage::cut(len / 2), Refused),
        case("tables: last block cut off", &tables, Damage::cut(len - 1), Refused),
        case("tables gone, log purged", &tables, Damage::Gone, Refused),
    ]
}

/// Starts the damaged master, which must refuse. Returns its line.
fn refusal(cluster: &Cluster, index: usize) -> String {
    let mut command = Command::new(program("mooseng-master"));
    command.envs(cluster.options.env.iter().map(|(name, value)| (name, value)));
    command.arg("--data").arg(cluster.master_dir(index));
    command.arg("--listen").arg(cluster.master_address(index));
    refused("mooseng-master", &mut command, 1)
}

fn assert_file_and_remedy(case: &Case, dir: &Path, line: &str) {
    let file = if case.file.exists() { case.file.to_string_lossy() } else { dir.to_string_lossy() };
    assert!(line.contains(&*file), "{}: does not name {file}: {line}", case.what);
    let remedy =
        ["--join", "empty directory", "mooseng restore"].iter().any(|it| line.contains(it));
    assert!(remedy, "{}: no remedy: {line}", case.what);
}

#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn a_damaged_single_master_is_refused_or_has_all_data() {
    let _turn = turn();
    let mut cluster = Cluster::start("damage", options(1).limit("log_entries_kept", 4));
    let dir = cluster.master_dir(0);
    let keep = cluster.temp.path().join("keep");
    make_classes(&cluster, 0..40);
    until("a checkpoint is written", 20, || dir.join("tables.redb").exists().then_some(()));
    cluster.stop_all();
    let old = cluster.temp.path().join("old");
    copy_dir(&dir, &old);
    cluster.start_master(0);
    cluster.wait_until_up();
    make_classes(&cluster, 40..80);
    let want = classes(&cluster);
    assert_eq!(want.len(), 81);
    // Meanwhile the log records that the last operation is committed.
    pause(300);
    cluster.stop_all();
    copy_dir(&dir, &keep);
    let mut refusals = 0;
    let mut harmless = 0;
    for case in cases(&dir) {
        case.damage.apply(&case.file);
        match case.effect {
            Effect::Refused => {
                refusals += 1;
                let line = refusal(&cluster, 0);
                eprintln!("{}: {line}", case.what);
                assert_file_and_remedy(&case, &dir, &line);
            }
            Effect::Harmless => {
                harmless += 1;
                cluster.start_master(0);
                cluster.wait_until_up();
                assert_eq!(classes(&cluster), want, "{}", case.what);
                cluster.stop_all();
                eprintln!("{}: all data is there", case.what);
            }
        }
        std::fs::remove_dir_all(&dir).unwrap();
        copy_dir(&keep, &dir);
    }
    assert!(refusals >= 16 && harmless >= 8, "{refusals} refused, {harmless} harmless");

    // An older copy of the log beside the present tables is refused, and so are older tables beside
    // the present log.
    for (what, part) in [("older log", "wal"), ("older tables", "tables.redb")] {
        let path = dir.join(part);
        Damage::Gone.apply(&path);
        match path.extension() {
            None => copy_dir(&old.join(part), &path),
            Some(_) => drop(std::fs::copy(old.join(part), &path).unwrap()),
        }
        let line = refusal(&cluster, 0);
        eprintln!("{what}: {line}");
        let said = line.contains(&*dir.to_string_lossy()) && line.contains("--join");
        assert!(said, "{what}: {line}");
        std::fs::remove_dir_all(&dir).unwrap();
        copy_dir(&keep, &dir);
    }
    cluster.start_master(0);
    cluster.wait_until_up();
    assert_eq!(classes(&cluster), want, "undamaged");
}

/// The log was never purged, so it has all data.
#[test]
fn missing_tables_are_rebuilt_from_a_complete_log() {
    let _turn = turn();
    let mut cluster = Cluster::start("rebuilt", options(1));
    make_classes(&cluster, 0..40);
    let tables = cluster.master_dir(0).join("tables.redb");
    until("a checkpoint is written", 20, || tables.exists().then_some(()));
    cluster.stop_all();
    Damage::Gone.apply(&tables);
    cluster.start_all();
    cluster.wait_until_up();
    assert_eq!(classes(&cluster).len(), 41);
}

#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn a_damaged_master_of_three_rejoins_while_the_others_go_on() {
    let _turn = turn();
    let mut cluster = Cluster::start("replaced", options(3).limit("log_entries_kept", 4));
    make_classes(&cluster, 0..40);
    let damaged = 2;
    let dir = cluster.master_dir(damaged);
    until("a checkpoint is written", 20, || dir.join("tables.redb").exists().then_some(()));
    let rows = [
        "superblock cut",
        "log: middle record flipped",
        "log: last record flipped",
        "vote gone",
        "tables: pages flipped",
    ];
    let mut made = 40;
    for row in rows {
        cluster.masters[damaged].take().unwrap().stop();
        let mut all = cases(&dir).into_iter();
        let case = all.find(|case| case.what == row).expect("a row of the table");
        case.damage.apply(&case.file);
        // The others go on.
        make_classes(&cluster, made..made + 3);
        made += 3;
        let before = node_number(&cluster, damaged);
        // Damaged tables are rebuilt under the old number.
        let renumbered = case.effect == Effect::Refused && !row.starts_with("tables");
        if row.starts_with("superblock") {
            let line = refusal(&cluster, damaged);
            assert_file_and_remedy(&case, &dir, &line);
            replace(&mut cluster, damaged);
        } else {
            cluster.start_master(damaged);
            if renumbered {
                until("the master has rejoined its group", 60, || {
                    (node_number(&cluster, damaged) != before && members(&cluster) == 3)
                        .then_some(())
                });
            }
        }
        cluster.wait_until_up();
        // A master that rejoined or was replaced has a new number. Only a rejoin keeps the old
        // files, in `damaged`.
        assert_eq!(node_number(&cluster, damaged) != before, renumbered, "{row}");
        assert_eq!(
            dir.join("damaged/wal").exists(),
            renumbered && !row.starts_with("superblock"),
            "{row}"
        );
        let _ = std::fs::remove_dir_all(dir.join("damaged"));
        assert_eq!(classes(&cluster).len(), made + 1, "{row}");
        // The master votes again: it and one other are a majority.
        cluster.masters[1].take().unwrap().stop();
        make_classes(&cluster, made..made + 1);
        made += 1;
        cluster.start_master(1);
        cluster.wait_until_up();
    }
    assert_eq!(classes(&cluster).len(), made + 1);
}

fn members(cluster: &Cluster) -> usize {
    let list = json("mooseng", &["--masters", &cluster.masters_flag(), "--json", "master", "list"]);
    list.as_array().map_or(0, Vec::len)
}

/// The number of the master with this index. While it rejoins, its address may have two numbers;
/// the higher one is new.
fn node_number(cluster: &Cluster, index: usize) -> u64 {
    let masters = cluster.masters_flag();
    let address = cluster.master_address(index);
    let list = json("mooseng", &["--masters", &masters, "--json", "master", "list"]);
    let here = list.as_array().unwrap().iter().filter(|m| m["address"] == address.as_str());
    here.filter_map(|master| master["node"].as_u64()).max().expect("a member")
}

/// Replaces the master, as the refusal advises.
fn replace(cluster: &mut Cluster, index: usize) {
    let masters = cluster.masters_flag();
    let address = cluster.master_address(index);
    let list = json("mooseng", &["--masters", &masters, "--json", "master", "list"]);
    let is_here = |master: &&serde_json::Value| master["address"] == address.as_str();
    let node = list.as_array().unwrap().iter().find(is_here).expect("a member")["node"].to_string();
    ok("mooseng", &["--masters", &masters, "master", "remove", &node]);
    std::fs::remove_dir_all(cluster.master_dir(index)).unwrap();
    cluster.start_master(index);
    cluster.add_master(&address);
}
