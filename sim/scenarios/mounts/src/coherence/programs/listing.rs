//! Programs list a directory in parts, and some of them rename the files that they find. Meanwhile
//! other programs add and remove names, and rename files over those that stay.
//!
//! Checked (O1): each listing ends. It has no name twice, and each name that stays exactly once. A
//! file that its reader renames during the listing comes once, under its old name. `.` and `..` are
//! the directory and its parent. Not checked: which of the other names a listing shows.

use mooseng_core::ids::ROOT;
use mooseng_sim_support::files::calm;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{DirEntry, Fd, Kernel, O_CREAT, O_WRONLY, Process};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::stats;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub const DIR: &str = "dir";
/// Names that stay.
const STAYING: u64 = 30;
/// Files that each reader may rename.
const MOVING: u64 = 12;
/// Listings of each reader.
const LISTINGS: u32 = 6;
/// Changes by each program that disturbs the readers.
const CHANGES: u64 = 60;
/// A listing with more entries counts as one without end.
const ENTRIES_MAX: usize = 2_000;

/// Makes the directory and its files, for so many readers.
pub async fn make(kernel: &Arc<Kernel>, readers: u64) {
    let mut process = kernel.process();
    calm(process.mkdir(DIR).await);
    for number in 0..STAYING {
        add(&mut process, &format!("stays{number}")).await;
    }
    for reader in 0..readers {
        for number in 0..MOVING {
            add(&mut process, &format!("moves{reader}-{number}")).await;
        }
    }
    process.exit().await;
}

fn path(name: &str) -> String {
    format!("{DIR}/{name}")
}

async fn add(process: &mut Process, name: &str) {
    let fd = calm(process.open(&path(name), O_WRONLY | O_CREAT).await);
    calm(process.close(fd).await);
}

/// Lists the directory several times, each time from opendir or rewinddir to the end.
pub async fn list(kernel: Arc<Kernel>, reader: u64, mut rng: Rng) {
    let mut process = kernel.process();
    let mut dir = calm(process.opendir(DIR).await);
    for number in 0..LISTINGS {
        let renaming = rng.chance(2, 3).then_some(number);
        let found = read(&process, dir, reader, renaming, &mut rng).await;
        check(&found, reader);
        check_dots(&found, calm(process.fstat(dir).await).inode);
        stats::count("listings that ended");
        if rng.chance(1, 2) {
            calm(process.rewinddir(dir).await);
        } else {
            calm(process.closedir(dir).await);
            dir = calm(process.opendir(DIR).await);
        }
    }
    process.exit().await;
}

/// Reads a listing to its end. With `renaming`, renames this reader's files as they come. Their new
/// names have this number.
async fn read(
    process: &Process,
    dir: Fd,
    reader: u64,
    renaming: Option<u32>,
    rng: &mut Rng,
) -> Vec<DirEntry> {
    let mut found = Vec::new();
    let mut renamed = 0;
    loop {
        let entries = calm(process.readdir(dir, rng.range(1, 40) as usize).await);
        if entries.is_empty() {
            return found;
        }
        for entry in &entries {
            if let Some(listing) = renaming
                && let Some(file) = moving(&entry.name, reader)
            {
                let new = format!("{file}.{listing}.{renamed}");
                calm(process.rename(&path(&entry.name), &path(&new)).await);
                stats::count("names renamed while they were listed");
                renamed += 1;
            }
        }
        found.extend(entries);
        if found.len() > ENTRIES_MAX {
            violation(
                Oracle::Linearizability,
                format!("after {} entries the listing does not end", found.len()),
            );
        }
        tokio::time::sleep(Duration::from_millis(rng.below(40))).await;
    }
}

/// The first name of a file that this reader renames; `None` for other files.
fn moving(name: &str, reader: u64) -> Option<&str> {
    let first = name.split('.').next().unwrap_or_default();
    first.starts_with(&format!("moves{reader}-")).then_some(first)
}

fn check(found: &[DirEntry], reader: u64) {
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for entry in found {
        // A file with two names in one listing counts as listed twice.
        let name = moving(&entry.name, reader).unwrap_or(&entry.name);
        *counts.entry(name).or_default() += 1;
    }
    if let Some((name, count)) = counts.iter().find(|(_, count)| **count > 1) {
        violation(Oracle::Linearizability, format!("{name} is listed {count} times"));
    }
    let staying = (0..STAYING).map(|number| format!("stays{number}"));
    let moving = (0..MOVING).map(|number| format!("moves{reader}-{number}"));
    for name in staying.chain(moving).chain([".".to_owned(), "..".to_owned()]) {
        if !counts.contains_key(name.as_str()) {
            violation(
                Oracle::Linearizability,
                format!("{name} was there throughout, and is not listed"),
            );
        }
    }
}

/// Checks `.` and `..` in a listing of the directory with this inode number, whose parent is the
/// root.
fn check_dots(found: &[DirEntry], inode: u64) {
    let dots = found.iter().filter(|entry| matches!(entry.name.as_str(), "." | ".."));
    let dots: Vec<(&str, u64)> = dots.map(|entry| (entry.name.as_str(), entry.ino.get())).collect();
    if dots != [(".", inode), ("..", ROOT.get())] {
        violation(Oracle::Linearizability, format!("{dots:?} are listed for directory {inode}"));
    }
}

/// Adds and removes names, and renames files over those that stay. `mount` makes its names differ
/// from those of others.
pub async fn change(kernel: Arc<Kernel>, mount: u64, mut rng: Rng) {
    let mut process = kernel.process();
    for number in 0..CHANGES {
        let new = format!("other{mount}-{number}");
        add(&mut process, &new).await;
        match rng.below(4) {
            0 => calm(process.unlink(&path(&new)).await),
            1 | 2 => {
                let onto = format!("stays{}", rng.below(STAYING));
                calm(process.rename(&path(&new), &path(&onto)).await);
            }
            _ => {}
        }
        tokio::time::sleep(Duration::from_millis(rng.below(60))).await;
    }
    process.exit().await;
}
