//! Full disks: applications get ENOSPC, the cluster stays up, files stay readable, and after an
//! unlink there is room for new data. Daemons have small file systems of their own.

use crate::common;
use crate::common::cluster::{Cluster, Mount, Options, count};
use crate::common::image::Image;
use crate::common::{need_fuse, noise, pause, turn, until};
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const MIB: usize = 1 << 20;

/// A silent server gets no new chunks after one second already. So a writer that waits for another
/// server soon gets ENOSPC.
fn options(masters: usize, chunkservers: usize) -> Options {
    Options::new(masters, chunkservers)
        .limit("server_heartbeat_ms", 200)
        .limit("server_suspect_ms", 1000)
}

/// Contents that differ from those of every other file.
fn contents(number: usize, len: usize) -> Vec<u8> {
    noise(number as u64, len)
}

/// Writes and syncs a file.
fn store(path: &PathBuf, number: usize, len: usize) -> io::Result<()> {
    let mut file = File::create(path)?;
    for piece in contents(number, len).chunks(MIB) {
        file.write_all(piece)?;
    }
    file.sync_all()
}

/// Writes files until one does not fit, and removes that one. Returns the numbers and paths of the
/// others. Fails if `most` files fit.
fn fill(mount: &Mount, prefix: &str, most: usize, len: usize) -> Vec<(usize, PathBuf)> {
    let mut stored = Vec::new();
    for number in 0..most {
        let path = mount.path(&format!("{prefix}{number}"));
        let begun = Instant::now();
        match store(&path, number, len) {
            Ok(()) => stored.push((number, path)),
            Err(error) => {
                eprintln!(
                    "{} files of {len} bytes, then after {:?}: {error}",
                    stored.len(),
                    begun.elapsed()
                );
                assert_eq!(error.raw_os_error(), Some(enospc()), "{error}");
                assert!(begun.elapsed() < ENOSPC_TIME_MAX, "ENOSPC came late");
                std::fs::remove_file(&path).expect("unlink works on a full cluster");
                return stored;
            }
        }
    }
    panic!("{most} files of {len} bytes were stored on disks that are smaller");
}

fn enospc() -> i32 {
    rustix::io::Errno::NOSPC.raw_os_error()
}

/// Fails unless each file has the contents that its number stands for.
fn assert_files(files: &[(usize, PathBuf)], len: usize) {
    for (number, path) in files {
        let have = std::fs::read(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
        assert!(have == contents(*number, len), "{} is not what was written", path.display());
    }
}

/// Fails unless there is a leader, all chunkservers are alive, and no full disk counts as failed.
fn assert_up(cluster: &Cluster) {
    let status = cluster.status();
    assert_ne!(status["leader"], 0, "{status:#}");
    let servers = cluster.options.chunkservers;
    assert_eq!(count(&status["servers"], |server| server["alive"] == true), servers, "{status:#}");
    let failed = |server: &serde_json::Value| server["disks"][0]["failed"] == true;
    assert_eq!(count(&status["servers"], failed), 0, "{status:#}");
    assert_eq!(status["unreadable"], 0, "{status:#}");
}

/// Fails unless a file of this size can be stored within a minute.
fn works_again(mount: &Mount, len: usize) {
    // A number that no other file has.
    let number = 1 << 20;
    let path = mount.path("again");
    until("writes work again", 60, || match store(&path, number, len) {
        Ok(()) => Some(()),
        Err(error) => {
            assert_eq!(error.raw_os_error(), Some(enospc()), "{error}");
            None
        }
    });
    assert_files(&[(number, path.clone())], len);
    std::fs::remove_file(path).unwrap();
}

#[test]
fn full_chunkservers_return_enospc_and_recover() {
    let _turn = turn();
    need_fuse();
    let mut options = options(1, 2);
    options.chunkserver_disk = Some(128 * MIB as u64);
    let cluster = Cluster::start("full", options);
    let mount = cluster.mount("mount");
    let mut files = fill(&mount, "f", 256, MIB);
    assert!(files.len() >= 64, "only {} of 1 MiB on disks of 128 MiB", files.len());
    assert_up(&cluster);
    assert_files(&files, MIB);
    // These calls still work, because the masters store names, attributes and the smallest files.
    std::fs::create_dir(mount.path("dir")).unwrap();
    std::fs::rename(&files[0].1, mount.path("dir/moved")).unwrap();
    files[0].1 = mount.path("dir/moved");
    store(&mount.path("small"), 7, 1000).unwrap();

    // Every second file is removed, so each chunk keeps some files. Only holes in the chunks free
    // space.
    let (gone, kept): (Vec<_>, Vec<_>) = files.into_iter().partition(|(number, _)| number % 2 == 0);
    for (_, path) in gone {
        std::fs::remove_file(path).unwrap();
    }
    let files = kept;
    works_again(&mount, 16 * MIB);
    assert_up(&cluster);
    assert_files(&files, MIB);
    assert_files(&[(7, mount.path("small"))], 1000);
    for (_, path) in files {
        std::fs::remove_file(path).unwrap();
    }
    mount.unmount();
}

/// A writer gets ENOSPC within this time.
const ENOSPC_TIME_MAX: Duration = Duration::from_secs(20);
/// After files were removed, new data can be written within this time.
const ROOM_TIME_MAX: Duration = Duration::from_secs(10);

/// Writes files of 16 MiB until one does not fit. Returns the paths of all, and how long the last
/// write took to fail.
fn fill_with_large_files(dir: &Path, writer: usize) -> (Vec<PathBuf>, Duration) {
    let mut files = Vec::new();
    loop {
        let path = dir.join(format!("f{writer}-{}", files.len()));
        let begun = Instant::now();
        files.push(path.clone());
        if let Err(error) = store(&path, writer, 16 * MIB) {
            assert_eq!(error.raw_os_error(), Some(enospc()), "{error} after {:?}", begun.elapsed());
            return (files, begun.elapsed());
        }
        assert!(files.len() < 64, "{} was stored on disks that are smaller", path.display());
    }
}

/// Small disks with production limits and three writers at once, for copies and for erasure-coded
/// files.
#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn small_chunkservers_run_full_again_and_again() {
    let _turn = turn();
    need_fuse();
    let mut options = Options::new(1, 3);
    options.chunkserver_disk = Some(200 * MIB as u64);
    let cluster = Cluster::start("small", options);
    let mount = cluster.mount("mount");
    for (round, layout) in ["1+1", "2+1", "1+1"].into_iter().enumerate() {
        let dir = mount.path(&format!("dir{round}"));
        std::fs::create_dir(&dir).unwrap();
        common::ok("mooseng", &["class", "set", &dir.to_string_lossy(), layout]);
        let writers: Vec<_> = (0..3)
            .map(|writer| {
                let dir = dir.clone();
                std::thread::spawn(move || fill_with_large_files(&dir, writer))
            })
            .collect();
        let mut files = Vec::new();
        for writer in writers {
            let (written, took) = writer.join().expect("a writer gets ENOSPC and no other error");
            eprintln!("{layout}: {} files, the last refused after {took:?}", written.len());
            assert!(took < ENOSPC_TIME_MAX, "ENOSPC after {took:?}");
            files.extend(written);
        }
        files.iter().for_each(|path| std::fs::remove_file(path).expect("unlink works"));
        let removed = Instant::now();
        while let Err(error) = store(&dir.join("again"), 9, 32 * MIB) {
            assert_eq!(error.raw_os_error(), Some(enospc()), "{error}");
            assert!(
                removed.elapsed() < ROOM_TIME_MAX,
                "no room {:?} after the removal",
                removed.elapsed()
            );
        }
        eprintln!("{layout}: written again after {:?}", removed.elapsed());
        assert!(removed.elapsed() < ROOM_TIME_MAX, "written again after {:?}", removed.elapsed());
        std::fs::remove_file(dir.join("again")).unwrap();
    }
    assert_up(&cluster);
    mount.unmount();
}

/// Another program fills the disks, also the space that the chunkservers hold back for themselves.
#[test]
fn disks_without_a_free_block_lose_nothing() {
    let _turn = turn();
    need_fuse();
    let mut options = options(1, 2);
    options.chunkserver_disk = Some(64 * MIB as u64);
    let mut cluster = Cluster::start("brim", options);
    let mount = cluster.mount("mount");
    let files: Vec<_> = (0..4).map(|number| (number, mount.path(&format!("f{number}")))).collect();
    files.iter().for_each(|(number, path)| store(path, *number, 2 * MIB).unwrap());
    cluster.images.iter().for_each(Image::fill);
    assert!(fill(&mount, "g", 16, 2 * MIB).len() < 2);
    assert_up(&cluster);
    assert_files(&files, 2 * MIB);
    // Chunkservers also start without a free block.
    for index in 0..2 {
        cluster.chunkservers[index].take().unwrap().stop();
        cluster.start_chunkserver(index);
    }
    cluster.wait_until_up();
    assert_files(&files, 2 * MIB);
    std::fs::remove_file(&files[0].1).unwrap();
    cluster.images.iter().for_each(Image::free);
    works_again(&mount, 2 * MIB);
    assert_up(&cluster);
    assert_files(&files[1..], 2 * MIB);
    mount.unmount();
}

/// The master's disk is so small that names and small files fill it.
fn small_master() -> Options {
    let mut options = options(1, 2)
        .limit("wal_segment_bytes", MIB as u64)
        .limit("table_slack_bytes", 4 * MIB as u64)
        .limit("overlay_bytes_checkpoint", MIB as u64);
    options.master_disk = Some(48 * MIB as u64);
    options
}

/// Each small file has an extended attribute of this size, so that it takes more space on the
/// master's disk.
const ATTRIBUTE_BYTES: usize = 60_000;

/// Writes a file with an extended attribute. Only the masters store it.
fn store_small(path: &PathBuf, number: usize) -> io::Result<()> {
    store(path, number, 4000)?;
    let value = contents(number + 1, ATTRIBUTE_BYTES);
    let flags = rustix::fs::XattrFlags::empty();
    rustix::fs::setxattr(path.as_path(), "user.bulk", &value, flags).map_err(io::Error::from)
}

/// Writes files with [`store_small`] until one does not fit. Returns the others.
fn fill_master(mount: &Mount) -> Vec<(usize, PathBuf)> {
    let mut stored = Vec::new();
    for number in 0..2000 {
        let path = mount.path(&format!("s{number}"));
        match store_small(&path, number) {
            Ok(()) => stored.push((number, path)),
            Err(error) => {
                eprintln!("{} small files, then: {error}", stored.len());
                assert_eq!(error.raw_os_error(), Some(enospc()), "{error}");
                // The file may exist without its attribute.
                let _ = std::fs::remove_file(&path);
                return stored;
            }
        }
    }
    panic!("the small files were stored on a disk that is smaller");
}

#[test]
fn a_full_master_returns_enospc_and_recovers() {
    let _turn = turn();
    need_fuse();
    let mut cluster = Cluster::start("master", small_master());
    let mount = cluster.mount("mount");
    let mut files = fill_master(&mount);
    assert!(files.len() > 100, "only {} small files", files.len());
    assert_up(&cluster);
    assert_files(&files, 4000);
    // The master also starts with a full disk, and has all files.
    cluster.masters[0].take().unwrap().stop();
    cluster.start_master(0);
    cluster.wait_until_up();
    for (_, path) in files.drain(..files.len() / 2) {
        std::fs::remove_file(path).expect("unlink works on a full master");
    }
    works_again(&mount, 4000);
    store_small(&mount.path("more"), 1 << 21).expect("there is room for another file");
    assert_up(&cluster);
    assert_files(&files, 4000);
    for (number, path) in &files {
        let value = common::xattr(path, "user.bulk");
        assert!(value == contents(number + 1, ATTRIBUTE_BYTES), "{}: attribute", path.display());
    }
    mount.unmount();
}

/// Whether this machine can enforce a quota. If not, the test counts as skipped.
fn has_quotas() -> bool {
    let trial = common::TempDir::new("quota-trial");
    let image = Image::with_quota(&trial.path().join("btrfs"), MIB as u64);
    if let Err(why) = &image {
        mooseng_proptests::skipped(&format!("needs btrfs on a loop device: {why}"));
    }
    image.is_ok()
}

/// The removed files are in the trash, which gives way only if the chunkservers report their quotas.
#[test]
fn chunkservers_at_their_disk_quota_return_enospc_and_recover() {
    let _turn = turn();
    need_fuse();
    if !has_quotas() {
        return;
    }

    let mut options = Options::new(1, 2);
    options.chunkserver_disk = Some(100 * MIB as u64);
    options.disks_are_quotas = true;
    let cluster = Cluster::start("server-quota", options);
    let mount = cluster.mount("mount");
    let files = fill(&mount, "f", 64, 4 * MIB);
    assert!(files.len() >= 16, "only {} of 4 MiB under quotas of 100 MiB", files.len());
    assert_up(&cluster);
    assert_files(&files, 4 * MIB);
    until("the disks are reported", 20, || {
        cluster.status()["problems"].to_string().contains("disks_full").then_some(())
    });

    files.iter().for_each(|(_, path)| std::fs::remove_file(path).unwrap());
    works_again(&mount, 32 * MIB);

    let files = fill(&mount, "g", 64, 4 * MIB);
    cluster.images.iter().for_each(|image| image.set_quota(512 * MIB as u64));
    works_again(&mount, 128 * MIB);
    assert_up(&cluster);
    assert_files(&files, 4 * MIB);
    mount.unmount();
}

/// Only punched holes free the space of the removed files, and btrfs needs space for a punch.
#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn chunkservers_keep_the_trash_until_their_quota_lets_them_free_it() {
    let _turn = turn();
    need_fuse();
    if !has_quotas() {
        return;
    }

    let mut options = Options::new(1, 2);
    options.chunkserver_disk = Some(100 * MIB as u64);
    options.disks_are_quotas = true;
    let mut cluster = Cluster::start("shared-quota", options);
    let mount = cluster.mount("mount");
    let files = Vec::from_iter((0..48).map(|number| (number, mount.path(&format!("f{number}")))));
    files.iter().for_each(|(number, path)| store(path, *number, MIB).unwrap());
    let (gone, kept): (Vec<_>, Vec<_>) = files.into_iter().partition(|(number, _)| number % 2 == 0);
    gone.iter().for_each(|(_, path)| std::fs::remove_file(path).unwrap());
    let trash = || common::ok("mooseng", &["trash", &mount.dir.to_string_lossy()]);
    let whole = trash();

    cluster.images.iter().for_each(|image| image.set_quota(20 * MIB as u64));
    for index in 0..2 {
        cluster.chunkservers[index].take().unwrap().stop();
        cluster.start_chunkserver(index);
    }
    cluster.wait_until_up();
    pause(8000);
    assert_up(&cluster);
    assert_files(&kept, MIB);
    assert_eq!(trash(), whole);

    cluster.images.iter().for_each(|image| image.set_quota(100 * MIB as u64));
    works_again(&mount, MIB);
    until("the disks have room", 20, || {
        (!cluster.status()["problems"].to_string().contains("_full")).then_some(())
    });
    cluster.images.iter().for_each(Image::fill);
    works_again(&mount, 4 * MIB);
    assert_up(&cluster);
    assert_files(&kept, MIB);
    mount.unmount();
}

/// The first master's checkpoints use up its quota, and no snapshot fits beside its old tables.
#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn a_follower_that_has_filled_its_quota_starts_and_catches_up() {
    let _turn = turn();
    need_fuse();
    if !has_quotas() {
        return;
    }

    let options = Options { masters: 3, disks_are_quotas: true, ..small_master() };
    let options = Options { master_disk: Some(96 * MIB as u64), ..options };
    let mut cluster = Cluster::start("follower-quota", options);
    cluster.images[0].set_quota(32 * MIB as u64);
    let mount = cluster.mount("mount");
    let mut files =
        Vec::from_iter((0..700).map(|number| (number, mount.path(&format!("s{number}")))));
    for (number, path) in &files {
        until("the file is stored", 60, || store_small(path, *number).ok());
    }

    cluster.masters[0].take().unwrap().stop();
    for (_, path) in files.drain(100..) {
        // Otherwise the trash would keep the attribute.
        rustix::fs::removexattr(&path, "user.bulk").unwrap();
        std::fs::remove_file(path).unwrap();
    }
    cluster.start_master(0);
    until("all masters are well", 60, || {
        let problems = cluster.try_status()?["problems"].to_string();
        (!problems.contains("master_")).then_some(())
    });

    cluster.masters[1].take().unwrap().stop();
    works_again(&mount, 4000);
    assert_files(&files, 4000);
    mount.unmount();
}

/// btrfs then refuses even to overwrite the log.
#[test]
fn a_master_outlasts_a_quota_that_is_below_its_usage() {
    let _turn = turn();
    need_fuse();
    if !has_quotas() {
        return;
    }

    let mut cluster =
        Cluster::start("no-quota", Options { disks_are_quotas: true, ..small_master() });
    let mount = cluster.mount("mount");
    let files = [(1, mount.path("before")), (2, mount.path("meanwhile"))];
    store(&files[0].1, 1, 4000).unwrap();

    cluster.images[0].set_quota(MIB as u64);
    std::thread::scope(|scope| {
        scope.spawn(|| until("the file is stored", 60, || store(&files[1].1, 2, 4000).ok()));
        pause(3000);
        cluster.images[0].set_quota(96 * MIB as u64);
    });
    assert_up(&cluster);

    // The write that was repeated has left a valid log.
    cluster.masters[0].take().unwrap().stop();
    cluster.start_master(0);
    cluster.wait_until_up();
    assert_files(&files, 4000);
    mount.unmount();
}

/// With the default limits, the log and the reserve take most of this disk.
#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn a_small_master_recovers_when_most_files_are_removed() {
    let _turn = turn();
    need_fuse();
    let options = Options { master_disk: Some(245 * MIB as u64), ..options(1, 2) };
    let cluster = Cluster::start("small-master", options);
    let mount = cluster.mount("mount");

    let mut files = Vec::new();
    let mut refusals = 0;
    while refusals < 20 {
        let path = mount.path(&format!("f{}", files.len()));
        match store_small(&path, files.len()) {
            Ok(()) => {
                files.push((files.len(), path));
                refusals = 0;
            }
            Err(error) => {
                assert_eq!(error.raw_os_error(), Some(enospc()), "{error}");
                refusals += 1;
                pause(100);
            }
        }
    }

    for (_, path) in files.drain(..files.len() * 3 / 4) {
        std::fs::remove_file(path).expect("unlink works on a full master");
    }
    works_again(&mount, 4000);
    assert_files(&files, 4000);
    mount.unmount();
}

/// The free space that the master's file system reports is ten times its quota.
#[test]
fn a_master_at_its_disk_quota_returns_enospc_and_recovers() {
    let _turn = turn();
    need_fuse();
    if !has_quotas() {
        return;
    }

    let mut options = small_master().limit("overlay_bytes_checkpoint", 8 * MIB as u64);
    // More than the first headroom, so that the master finds the quota only under load.
    options.master_disk = Some(96 * MIB as u64);
    options.disks_are_quotas = true;
    let mut cluster = Cluster::start("quota", options);
    let mount = cluster.mount("mount");
    let mut files = fill_master(&mount);
    assert!(files.len() > 100, "only {} small files", files.len());
    assert_up(&cluster);

    // A new process must find the quota again.
    cluster.masters[0].take().unwrap().stop();
    cluster.start_master(0);
    cluster.wait_until_up();
    assert_files(&files, 4000);
    for (_, path) in files.drain(..) {
        std::fs::remove_file(path).expect("unlink works on a master at its quota");
    }
    works_again(&mount, 4000);

    let files = fill_master(&mount);
    cluster.images[0].set_quota(512 * MIB as u64);
    works_again(&mount, 4000);
    for number in 0..100 {
        let path = mount.path(&format!("more{number}"));
        until("the master uses its raised quota", 60, || store_small(&path, number).ok());
    }
    assert_up(&cluster);
    assert_files(&files, 4000);
    mount.unmount();
}

/// Another program fills the master's disk to the last block.
#[test]
fn a_master_without_a_free_block_loses_nothing() {
    let _turn = turn();
    need_fuse();
    let mut cluster = Cluster::start("brim-master", small_master());
    let mount = cluster.mount("mount");
    let files: Vec<_> =
        (0..300).map(|number| (number, mount.path(&format!("f{number}")))).collect();
    files.iter().for_each(|(number, path)| store(path, *number, 4000).unwrap());
    // The master frees its headroom, and then its reserve. The other program takes all of that.
    let reserve = cluster.master_dir(0).join(mooseng_raft::RESERVE);
    until("the master has no space to free", 30, || {
        let had_reserve = reserve.exists();
        pause(500);
        cluster.images[0].fill();
        (!had_reserve && !reserve.exists()).then_some(())
    });
    fill_master(&mount);
    let refused = std::fs::create_dir(mount.path("dir")).unwrap_err();
    assert_eq!(refused.raw_os_error(), Some(enospc()), "{refused}");
    let status = common::ok("mooseng", &["--masters", &cluster.masters_flag(), "status"]);
    assert!(status.starts_with("CRITICAL: the disk of master m1 "), "{status}");
    assert!(cluster.status()["warning"].as_str().unwrap().starts_with("the disk of master m1 "));
    assert_up(&cluster);
    assert_files(&files, 4000);
    for (_, path) in &files[..100] {
        std::fs::remove_file(path).expect("unlink works on a full master");
    }
    // The master also starts without a free block.
    cluster.masters[0].take().unwrap().stop();
    cluster.start_master(0);
    cluster.wait_until_up();
    assert_files(&files[100..], 4000);
    cluster.images[0].free();
    works_again(&mount, 4000);
    assert_up(&cluster);
    assert_files(&files[100..], 4000);
    mount.unmount();
}
