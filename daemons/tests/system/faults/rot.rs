//! Damage to a chunkserver's files has the effects that docs/internals/disk-format.md states. If
//! there is another copy, readers get the right bytes and the replica is rebuilt. If there is none,
//! they get an error, never wrong bytes.

use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::damage::Damage;
use crate::common::{json, need_fuse, noise, ok, program, refused, turn, until};
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

const BLOCK: usize = 4096;
/// Where the data begins in a replica of a copied chunk, behind the headers and the CRCs.
const DATA: usize = BLOCK + (64 << 10);
/// Each file fills one chunk.
const FILE_BYTES: usize = 1 << 20;

fn options() -> Options {
    let size = FILE_BYTES as u64;
    Options::new(1, 2).limit("chunk_bytes", size).limit("append_bytes_max", size)
}

fn contents(number: usize) -> Vec<u8> {
    noise(number as u64, FILE_BYTES)
}

/// Writes files with the names 0..count in `dir`, and unmounts, which seals their chunks.
fn store(cluster: &Cluster, dir: &str, layout: Option<&str>, count: usize) {
    let mount = cluster.mount("store");
    std::fs::create_dir(mount.path(dir)).unwrap();
    if let Some(layout) = layout {
        ok("mooseng", &["class", "set", &mount.path(dir).to_string_lossy(), layout]);
    }
    for number in 0..count {
        let mut file = std::fs::File::create(mount.path(&format!("{dir}/{number}"))).unwrap();
        file.write_all(&contents(number)).unwrap();
        file.sync_all().unwrap();
    }
    mount.unmount();
}

/// The only chunk of a file.
fn chunk(mount: &Mount, file: &str) -> Value {
    let path = mount.path(file).to_string_lossy().into_owned();
    let info = json("mooseng", &["--json", "file", "info", &path]);
    let chunks = info["chunks"].as_array().expect("chunks");
    assert_eq!(chunks.len(), 1, "{file} lies in one chunk: {info:#}");
    chunks[0].clone()
}

/// Path of a replica on its chunkserver.
fn replica_file(cluster: &Cluster, chunk: &Value, replica: &Value) -> PathBuf {
    let address = replica["address"].as_str().expect("an address");
    let server = (0..cluster.options.chunkservers)
        .find(|index| cluster.chunkserver_address(*index) == address)
        .expect("a chunkserver of this cluster");
    let id = chunk["id"].as_u64().unwrap();
    let generation = replica["gen"].as_u64().unwrap();
    let shard = &replica["shard"];
    let data = &chunk["data"];
    let name = format!("chunks/{:02x}/{id:016x}-{generation:x}-{shard}-{data}.dat", id & 0xff);
    cluster.chunkserver_dir(server).join(name)
}

fn replica_on<'a>(cluster: &Cluster, chunk: &'a Value, server: usize) -> &'a Value {
    let address = cluster.chunkserver_address(server);
    let mut replicas = chunk["replicas"].as_array().expect("replicas").iter();
    replicas.find(|replica| replica["address"] == address.as_str()).expect("a replica there")
}

/// A kind of damage to a replica.
struct Row {
    what: &'static str,
    damage: Damage,
    /// Whether the replica loses data, so that it must be rebuilt.
    loses_data: bool,
}

fn row(what: &'static str, damage: Damage, loses_data: bool) -> Row {
    Row { what, damage, loses_data }
}

fn rows() -> Vec<Row> {
    let last = DATA + FILE_BYTES - 1;
    vec![
        row("first block flipped", Damage::flip(DATA), true),
        row("middle block flipped", Damage::flip(DATA + FILE_BYTES / 2), true),
        row("last block flipped", Damage::flip(last), true),
        row("first CRC flipped", Damage::flip(BLOCK), true),
        row("middle CRC flipped", Damage::flip(BLOCK + FILE_BYTES / BLOCK * 2), true),
        row("last CRC flipped", Damage::flip(BLOCK + FILE_BYTES / BLOCK * 4 - 1), true),
        row("first copy of the head flipped", Damage::flip(20), false),
        row("second copy of the head flipped", Damage::flip(2048 + 20), false),
        row("both copies of the head flipped", Damage::Flip(vec![20, 2048 + 20]), false),
        row("cut in the head", Damage::cut(100), true),
        row("cut in the CRCs", Damage::cut(BLOCK + 100), true),
        row("cut in the first block", Damage::cut(DATA + 10), true),
        row("cut in the middle", Damage::cut(DATA + FILE_BYTES / 2), true),
        row("cut in the last block", Damage::cut(last), true),
        row("gone", Damage::Gone, true),
    ]
}

#[test]
fn a_damaged_copy_is_read_elsewhere_and_rebuilt() {
    let _turn = turn();
    need_fuse();
    let mut cluster = Cluster::start("rot", options());
    let rows = rows();
    // Two more files are damaged while the server runs.
    let files = rows.len() + 2;
    store(&cluster, "two", None, files);
    let mount = cluster.mount("look");
    let before: Vec<Value> =
        (0..files).map(|number| chunk(&mount, &format!("two/{number}"))).collect();
    mount.unmount();
    assert!(before.iter().all(|chunk| chunk["state"] == "sealed"), "{before:#?}");

    cluster.chunkservers[0].take().unwrap().stop();
    for (row, chunk) in rows.iter().zip(&before) {
        row.damage.apply(&replica_file(&cluster, chunk, replica_on(&cluster, chunk, 0)));
    }
    // The file `term` is damaged too: the server must start without it.
    Damage::flip(10).apply(&cluster.chunkserver_dir(0).join("term"));
    cluster.start_chunkserver(0);
    cluster.wait_until_up();
    let mount = cluster.mount("read");
    for (number, Row { what, .. }) in rows.iter().enumerate() {
        let have = std::fs::read(mount.path(&format!("two/{number}"))).expect(what);
        assert!(have == contents(number), "{what}: wrong bytes");
    }
    // The reader has taken some blocks from the other copy.
    for server in ["s1", "s2"] {
        cluster.admin(&format!("chunkserver scrub {server}"));
    }
    assert_rebuilt(&cluster, &mount, 0, &rows, &before);
    mount.unmount();

    // Two copies are damaged while their servers run: those that readers of these chunks ask first.
    let live: Vec<Row> = (rows.len()..files)
        .map(|_| row("flipped while the server runs", Damage::flip(DATA + 5000), true))
        .collect();
    for (row, chunk) in live.iter().zip(&before[rows.len()..]) {
        let replicas = chunk["replicas"].as_array().unwrap();
        let first = &replicas[chunk["id"].as_u64().unwrap() as usize % replicas.len()];
        row.damage.apply(&replica_file(&cluster, chunk, first));
    }
    let mount = cluster.mount("again");
    for number in rows.len()..files {
        let have = std::fs::read(mount.path(&format!("two/{number}"))).unwrap();
        assert!(have == contents(number), "file {number}: wrong bytes");
    }
    assert_rebuilt(&cluster, &mount, rows.len(), &live, &before);
    mount.unmount();
}

/// Waits until the replicas that lost data are rebuilt. Fails if others are rebuilt too, or if a
/// copy on a disk is wrong afterwards. `rows` has the damage to the files from `first` on, `before`
/// the chunks of all files before the damage.
fn assert_rebuilt(cluster: &Cluster, mount: &Mount, first: usize, rows: &[Row], before: &[Value]) {
    let mut waiting: BTreeMap<usize, &str> =
        rows.iter().enumerate().map(|(number, row)| (first + number, row.what)).collect();
    let begun = std::time::Instant::now();
    until("every damaged replica is rebuilt", 60, || {
        waiting.retain(|number, _| {
            let old = &before[*number];
            let now = chunk(mount, &format!("two/{number}"));
            let Row { what, loses_data, .. } = &rows[*number - first];
            let changed = old["replicas"] != now["replicas"];
            let complete = now["replicas"].as_array().unwrap().len() == 2;
            assert!(*loses_data || !changed, "{what}: rebuilt without need");
            changed != *loses_data || !complete
        });
        if begun.elapsed().as_secs() > 30 {
            eprintln!("waiting: {waiting:?}");
        }
        (waiting.is_empty() && cluster.try_status()?["under_replicated"] == 0).then_some(())
    });
    eprintln!("all rebuilt after {:?}", begun.elapsed());
    for (number, Row { what, .. }) in (first..).zip(rows) {
        let now = chunk(mount, &format!("two/{number}"));
        let want = contents(number);
        for replica in now["replicas"].as_array().unwrap() {
            let path = replica_file(cluster, &now, replica);
            let bytes = std::fs::read(&path).unwrap_or_else(|e| panic!("{what}: {e}"));
            let have = &bytes[DATA..][..FILE_BYTES];
            assert!(
                have == want,
                "{what}: {} is wrong: {}; a second read gives the same: {}; {now:#}",
                path.display(),
                describe_difference(have, &want),
                std::fs::read(&path).is_ok_and(|again| again == bytes),
            );
        }
    }
}

/// Tells a flipped bit from a hole and from foreign data.
fn describe_difference(have: &[u8], want: &[u8]) -> String {
    let wrong = Vec::from_iter((0..want.len()).filter(|at| have[*at] != want[*at]));
    let zeros = wrong.iter().filter(|at| have[**at] == 0).count();
    let (count, first, last) = (wrong.len(), wrong.first(), wrong.last());
    format!("{count} bytes differ, from {first:?} to {last:?}, and {zeros} of them are zero")
}

#[test]
fn damage_to_the_only_copy_is_an_error_and_never_wrong_bytes() {
    let _turn = turn();
    need_fuse();
    let mut cluster = Cluster::start("only", options());
    let rows = rows();
    store(&cluster, "one", Some("1+0"), rows.len());
    let mount = cluster.mount("look");
    let mut paths = Vec::new();
    for number in 0..rows.len() {
        let chunk = chunk(&mount, &format!("one/{number}"));
        assert_eq!(chunk["replicas"].as_array().unwrap().len(), 1, "{chunk:#}");
        paths.push(replica_file(&cluster, &chunk, &chunk["replicas"][0]));
    }
    mount.unmount();
    for server in &mut cluster.chunkservers[..2] {
        server.take().unwrap().stop();
    }
    rows.iter().zip(&paths).for_each(|(row, path)| row.damage.apply(path));
    cluster.start_all();
    cluster.wait_until_up();
    let mount = cluster.mount("read");
    for (number, Row { what, loses_data: lost, .. }) in rows.iter().enumerate() {
        let path = mount.path(&format!("one/{number}"));
        match std::fs::read(&path) {
            Ok(have) => assert!(!lost && have == contents(number), "{what}: read without an error"),
            Err(error) => {
                let eio = rustix::io::Errno::IO.raw_os_error();
                assert!(*lost && error.raw_os_error() == Some(eio), "{what}: {error}");
            }
        }
    }
    let lost = rows.iter().filter(|row| row.loses_data).count();
    until("the lost chunks are counted as unreadable", 20, || {
        (cluster.try_status()?["unreadable"].as_u64()? == lost as u64).then_some(())
    });
    mount.unmount();
}

#[test]
fn a_damaged_superblock_of_a_chunkserver_is_refused() {
    let _turn = turn();
    let mut cluster = Cluster::start("sb", Options::new(1, 1));
    cluster.chunkservers[0].take().unwrap().stop();
    let dir = cluster.chunkserver_dir(0);
    let superblock = dir.join("superblock");
    let good = std::fs::read(&superblock).unwrap();
    // Without its superblock and with nothing in `chunks`, the directory would count as empty.
    std::fs::write(dir.join("chunks/00-note"), "a foreign file").unwrap();
    for (what, damage) in [
        ("flipped", Damage::flip(good.len() - 1)),
        ("cut", Damage::cut(good.len() / 2)),
        ("gone", Damage::Gone),
    ] {
        damage.apply(&superblock);
        let line = refused_chunkserver(&cluster, &dir);
        eprintln!("{what}: {line}");
        let file = if superblock.exists() { &superblock } else { &dir };
        // The remedy follows after a semicolon.
        let said = line.contains(&*file.to_string_lossy()) && line.contains("; ");
        assert!(said, "{what}: {line}");
        std::fs::write(&superblock, &good).unwrap();
    }
    cluster.start_chunkserver(0);
    cluster.wait_until_up();
}

/// Starts the first chunkserver, which must refuse to run. Returns the line that it prints.
fn refused_chunkserver(cluster: &Cluster, dir: &Path) -> String {
    let mut command = Command::new(program("mooseng-chunkserver"));
    command.arg("--data").arg(dir).args(["--listen", &cluster.chunkserver_address(0)]);
    command.args(["--masters", &cluster.masters_flag()]);
    refused("mooseng-chunkserver", &mut command, 1)
}

#[test]
fn copies_that_are_damaged_at_different_places_are_joined() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("joined", options());
    store(&cluster, "two", None, 1);
    let mount = cluster.mount("look");
    let before = chunk(&mount, "two/0");
    for (server, at) in [(0, DATA + BLOCK), (1, DATA + FILE_BYTES / 2)] {
        let replica = replica_on(&cluster, &before, server);
        Damage::flip(at).apply(&replica_file(&cluster, &before, replica));
    }
    for server in ["s1", "s2"] {
        cluster.admin(&format!("chunkserver scrub {server}"));
    }
    until("both copies are whole again", 90, || {
        let now = chunk(&mount, "two/0");
        let is_whole = |replica: &&Value| {
            let bytes = std::fs::read(replica_file(&cluster, &now, replica)).unwrap_or_default();
            bytes.get(DATA..DATA + FILE_BYTES) == Some(&contents(0))
        };
        (now["replicas"].as_array()?.iter().filter(is_whole).count() == 2).then_some(())
    });
    mount.unmount();
}
