//! One mount lists a directory in small pieces, renames the files that it finds, and now and then
//! goes back to an earlier position. Meanwhile another mount adds, renames and removes names, and
//! renames files over those that stay.
//!
//! Checked (O1): each listing ends. A name that exists when the listing begins, and stays, is in it
//! exactly once. If the reader has renamed a file, neither the old name nor the new one is listed
//! afterwards. `.` and `..` are the directory and its parent. Not checked: which other changes of
//! the other mount a listing shows; crashes.

use mooseng_client::{Client, ListedEntry, NewFile, NewNode, OpenDir};
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb::FileKind;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "listed_while_renamed",
    about: "a directory is listed while its names change: the listing ends",
    seeds: 8,
    limit: Duration::from_secs(300),
    must_count: &[
        "listings that ended",
        "names renamed while they were listed",
        "positions taken up again",
        "names changed by the other mount",
    ],
    run: |seed| Box::pin(run(seed)),
};

// Steps of the scenario: the directory and its files are made; all listings have ended.
const MADE: u8 = 1;
const LISTED: u8 = 2;
const LISTINGS: u32 = 5;
/// Files whose names stay, and as many that the reader renames.
const NAMES: u64 = 24;
/// A listing with more entries counts as one without end.
const ENTRIES_MAX: usize = 2_000;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).clients(2).drawn_limits().begin().await;
    let reader = day.program(1, lists_and_renames);
    let other = day.program(2, disturbs);
    reader.ends(CONVERGED * 2, "a listing does not end").await;
    other.ends(CONVERGED, "the other mount does not end").await;
    day.cluster.converge(&day.world).await;
}

async fn lists_and_renames(machine: Machine) -> Arc<Client> {
    let client = machine.mount().await;
    let dir = make(&client).await;
    machine.steps.reach(MADE);
    let mut rng = machine.rng("reader");
    for round in 0..LISTINGS {
        list(&client, dir, round, &mut rng).await;
    }
    machine.steps.reach(LISTED);
    client
}

/// Makes the directory and its files.
async fn make(client: &Arc<Client>) -> InodeId {
    let new = NewNode { kind: FileKind::Directory, mode: 0o755, uid: 0, gid: 0, rdev: 0 };
    let dir = InodeId(calm(client.mkdir(ROOT, b"dir", new).await).inode);
    for number in 0..NAMES {
        add(client, dir, &format!("stays{number}")).await;
        add(client, dir, &format!("moves{number}")).await;
    }
    dir
}

async fn add(client: &Arc<Client>, dir: InodeId, name: &str) {
    let (_, handle) = calm(client.create(dir, name.as_bytes(), NewFile::default()).await);
    client.release(handle).await;
}

/// A listing as far as it is read, and the names that its reader has changed meanwhile.
struct Reader<'a> {
    client: &'a Arc<Client>,
    dir: InodeId,
    /// The listed names in their order, each with the position after it.
    found: Vec<(String, u64)>,
    /// The old names of the files that the reader has renamed.
    renamed: BTreeSet<String>,
    /// Their new names.
    added: BTreeSet<String>,
}

/// Lists the whole directory, rewinds, and lists it once more.
async fn list(client: &Arc<Client>, dir: InodeId, round: u32, rng: &mut Rng) {
    let open = calm(client.open_dir(dir).await);
    for turn in 0..2 {
        let (found, renamed, added) = Default::default();
        let mut reader = Reader { client, dir, found, renamed, added };
        reader.read(&open, &format!("{round}.{turn}"), rng).await;
        reader.check();
        stats::count("listings that ended");
    }
}

impl Reader<'_> {
    /// Reads the listing to its end, in pieces of random length.
    async fn read(&mut self, open: &OpenDir, suffix: &str, rng: &mut Rng) {
        let mut entries_read = 0;
        let mut taken_up = 0;
        loop {
            let offset = self.found.last().map_or(0, |(_, offset)| *offset);
            let count = rng.range(1, 12) as usize;
            let with_attrs = rng.chance(1, 2);
            let cached = self.client.list_cached(open, offset, count, with_attrs);
            let entries = match cached {
                Some(entries) => entries,
                None => calm(self.client.list(open, offset, count, with_attrs).await),
            };
            if entries.is_empty() {
                return;
            }
            entries_read += entries.len();
            if entries_read > ENTRIES_MAX {
                violation(
                    Oracle::Linearizability,
                    format!("after {entries_read} entries, at {offset}, the listing does not end"),
                );
            }
            for entry in entries {
                self.take(entry, suffix).await;
            }
            tokio::time::sleep(Duration::from_millis(rng.below(100))).await;
            // Going back more often would keep a long listing from its end.
            if taken_up < 3 && rng.chance(1, 4) {
                taken_up += 1;
                // Position 0 would rewind the directory.
                let back = rng.range(1, self.found.len() as u64) as usize;
                self.found.truncate(back);
                stats::count("positions taken up again");
            }
        }
    }

    /// Checks an entry, and renames its file if it is one that the reader renames.
    async fn take(&mut self, entry: ListedEntry, suffix: &str) {
        let name = String::from_utf8_lossy(&entry.name).into_owned();
        let wrong_dot = match name.as_str() {
            "." => entry.inode != self.dir,
            ".." => entry.inode != ROOT,
            _ => entry.attr.is_some_and(|attr| attr.inode != entry.inode.get()),
        };
        if wrong_dot {
            violation(Oracle::Linearizability, format!("{name} is listed as {}", entry.inode));
        }
        if self.renamed.contains(&name) || self.added.contains(&name) {
            violation(
                Oracle::Linearizability,
                format!("{name} is listed after the reader has renamed its file"),
            );
        }
        self.found.push((name.clone(), entry.offset));
        if name.starts_with("moves") {
            let new = format!("{}-{suffix}", name.split('-').next().unwrap_or_default());
            let renamed =
                self.client.rename(self.dir, name.as_bytes(), self.dir, new.as_bytes(), 0);
            calm(renamed.await);
            stats::count("names renamed while they were listed");
            self.renamed.insert(name);
            self.added.insert(new);
        }
    }

    /// Checks a listing that has ended.
    fn check(&self) {
        let mut names: Vec<&str> = self.found.iter().map(|(name, _)| name.as_str()).collect();
        names.sort_unstable();
        if let Some(twice) = names.windows(2).find(|pair| pair[0] == pair[1]) {
            violation(Oracle::Linearizability, format!("{} is listed twice", twice[0]));
        }
        let stay = (0..NAMES).map(|number| format!("stays{number}"));
        let dots = [".".to_owned(), "..".to_owned()];
        for name in stay.chain(dots) {
            if names.binary_search(&name.as_str()).is_err() {
                violation(
                    Oracle::Linearizability,
                    format!("{name} was there throughout, and is not listed"),
                );
            }
        }
        if self.renamed.len() as u64 != NAMES {
            violation(
                Oracle::Linearizability,
                format!("{} of {NAMES} other names were listed", self.renamed.len()),
            );
        }
    }
}

/// Adds, renames and removes names until the reader is done.
async fn disturbs(machine: Machine) -> Arc<Client> {
    let client = machine.mount().await;
    machine.steps.wait_for(MADE).await;
    let dir = InodeId(calm(client.lookup(ROOT, b"dir").await).inode);
    let mut rng = machine.rng("other");
    let mut number = 0;
    while !machine.steps.is_reached(LISTED) {
        number += 1;
        let new = format!("other{number}");
        let old = format!("other{}", number - 1);
        let onto = format!("stays{}", rng.below(NAMES));
        add(&client, dir, &new).await;
        match rng.below(4) {
            0 => calm(client.unlink(dir, new.as_bytes()).await),
            1 => calm(client.rename(dir, new.as_bytes(), dir, onto.as_bytes(), 0).await),
            2 => {
                let newer = format!("{new}-renamed");
                calm(client.rename(dir, new.as_bytes(), dir, newer.as_bytes(), 0).await);
            }
            _ => _ = client.unlink(dir, old.as_bytes()).await,
        }
        stats::count("names changed by the other mount");
        tokio::time::sleep(Duration::from_millis(rng.range(1, 500))).await;
    }
    client
}
