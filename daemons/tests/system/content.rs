//! Reads while another program writes, cuts or replaces the file; times, privileges and extended
//! attributes of files.

use super::common::Turn;
use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::{pause, turn};
use rustix::fs::{FallocateFlags, XattrFlags, fallocate, getxattr, listxattr, setxattr};
use rustix::io::Errno;
use std::fs::{self, File, FileTimes, OpenOptions, Permissions};
use std::io::{Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

/// The user `nobody`, who has no rights.
const NOBODY: u32 = 65_534;
const CAPABILITY: &str = "security.capability";

/// A cluster with a mount that commits written data after 300 ms, while the test still looks at the
/// file.
struct Setup {
    mount: Mount,
    _cluster: Cluster,
    _turn: Turn,
}

impl Setup {
    fn new(name: &str) -> Setup {
        let turn = turn();
        let cluster = Cluster::start(name, Options::new(1, 2).limit("dirty_age_ms_max", 300));
        let mount = cluster.mount("mount");
        fs::set_permissions(mount.dir.parent().unwrap(), Permissions::from_mode(0o755)).unwrap();
        fs::set_permissions(&mount.dir, Permissions::from_mode(0o777)).unwrap();
        Setup { mount, _cluster: cluster, _turn: turn }
    }
}

/// A program truncates a file while another one reads it. The masters know the new size before the
/// kernel does.
#[test]
fn no_zeros_while_a_file_is_cut() {
    const ROUNDS: usize = 400;
    let setup = Setup::new("cut");
    let dir = &setup.mount.dir;
    let path = dir.join("log");
    for (name, content, size) in [("small", 64, 0), ("large", 100_000, 0), ("middle", 9_000, 10)] {
        let mut zeros = 0;
        let mut reads = 0;
        for _ in 0..ROUNDS / if content > 64 { 4 } else { 1 } {
            fs::write(&path, vec![b'r'; content]).unwrap();
            let is_cut = AtomicBool::new(false);
            let (found, count) = std::thread::scope(|scope| {
                let reader = scope.spawn(|| {
                    let mut zeros = 0;
                    let mut reads = 0;
                    loop {
                        zeros += usize::from(fs::read(&path).unwrap().contains(&0));
                        reads += 1;
                        if is_cut.load(Ordering::Relaxed) {
                            return (zeros, reads);
                        }
                    }
                });
                pause(2);
                OpenOptions::new().write(true).open(&path).unwrap().set_len(size).unwrap();
                assert_eq!(fs::metadata(&path).unwrap().len(), size);
                pause(1);
                is_cut.store(true, Ordering::Relaxed);
                reader.join().unwrap()
            });
            zeros += found;
            reads += count;
        }
        assert_eq!(zeros, 0, "{name}: reads that gave zeros, of {reads}");
    }
    a_mapping_has_zeros_after_the_end(&path);
}

/// A program that cuts a file and maps it finds zeros between the end of the file and the end of
/// the page.
fn a_mapping_has_zeros_after_the_end(path: &Path) {
    for size in 1..50 {
        fs::write(path, [b'r'; 64]).unwrap();
        let file = OpenOptions::new().read(true).write(true).open(path).unwrap();
        file.set_len(size).unwrap();
        // SAFETY: no other process has the file open.
        let map = unsafe { memmap2::MmapOptions::new().len(4096).map(&file) }.unwrap();
        let end = map.iter().position(|byte| *byte != b'r');
        assert_eq!(end, Some(size as usize));
        assert!(map[size as usize..].iter().all(|byte| *byte == 0), "old bytes after the end");
    }
}

fn times(path: &Path) -> [i64; 4] {
    let now = fs::metadata(path).unwrap();
    [now.mtime(), now.mtime_nsec(), now.ctime(), now.ctime_nsec()]
}

/// If a file's times changed by themselves, tar would warn that the file changed while it was read,
/// and git would read every file again.
#[test]
fn times_stay_until_a_file_is_written() {
    let setup = Setup::new("times");
    let dir = &setup.mount.dir;
    let path = dir.join("times");
    let mut file = File::create(&path).unwrap();
    let mut last = times(&path);
    for content in [&[1; 100][..], &[2; 100_000]] {
        file.write_all(content).unwrap();
        let shown = times(&path);
        assert!(shown[..2] > last[..2], "{shown:?} after {last:?}");
        for _ in 0..15 {
            pause(100);
            assert_eq!(times(&path), shown, "nothing was written");
        }
        last = shown;
    }
    file.write_all(b"more").unwrap();
    let shown = times(&path);
    drop(file);
    assert_eq!(times(&path), shown, "the file was only closed");

    // cp -p, tar -x and rsync set the times between the last write and close.
    let mut file = File::create(&path).unwrap();
    file.write_all(b"copied").unwrap();
    let set = SystemTime::UNIX_EPOCH + Duration::from_nanos(1_234_567_890_123_456_789);
    file.set_times(FileTimes::new().set_modified(set)).unwrap();
    drop(file);
    pause(1_100);
    assert_eq!(fs::metadata(&path).unwrap().modified().unwrap(), set);

    // A write replaces an mtime in the future. The reader gets the new content, although the kernel
    // has cached the old one.
    let mut reader = File::open(&path).unwrap();
    let far = SystemTime::now() + Duration::from_secs(1_000_000);
    reader.read_to_end(&mut Vec::new()).unwrap();
    let writer = OpenOptions::new().write(true).open(&path).unwrap();
    writer.set_times(FileTimes::new().set_modified(far)).unwrap();
    writer.write_all_at(b"C", 0).unwrap();
    assert!(fs::metadata(&path).unwrap().modified().unwrap() < far);
    let mut now = [0; 6];
    reader.read_exact_at(&mut now, 0).unwrap();
    assert_eq!(&now, b"Copied");
}

/// `rsync -t` writes to a file and then sets its old time again, so that size and time are as
/// before. The kernel of another mount must drop its pages all the same.
#[test]
fn new_content_shows_although_its_time_was_set_back() {
    let _turn = turn();
    let cluster = Cluster::start("set-back", Options::new(1, 2));
    let here = cluster.mount("here");
    let there = cluster.mount("there");
    fs::write(here.path("file"), b"old").unwrap();
    let reader = File::open(there.path("file")).unwrap();
    let read = || {
        let mut found = [0; 3];
        reader.read_exact_at(&mut found, 0).unwrap();
        found
    };
    assert_eq!(&read(), b"old");
    let time = reader.metadata().unwrap().modified().unwrap();
    let writer = OpenOptions::new().write(true).open(here.path("file")).unwrap();
    writer.write_all_at(b"new", 0).unwrap();
    writer.set_times(FileTimes::new().set_modified(time)).unwrap();
    drop(writer);
    // Longer than a mount uses attributes without asking the masters.
    pause(1_100);
    assert_eq!(&read(), b"new");
    assert_eq!(reader.metadata().unwrap().modified().unwrap(), time);
}

/// Runs a shell command as the user `nobody`.
fn as_nobody(command: &str, path: &Path) -> String {
    let mut shell = Command::new("sh");
    shell.args(["-c", command, "sh"]).arg(path).uid(NOBODY).gid(NOBODY).current_dir("/");
    let output = shell.output().unwrap();
    assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().mode() & 0o7777
}

#[test]
fn privileges_go_with_a_write() {
    let setup = Setup::new("setuid");
    let dir = &setup.mount.dir;
    let path = dir.join("setuid");
    let new_program = |bits: u32| {
        fs::copy("/bin/true", &path).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(bits)).unwrap();
        assert_eq!(mode(&path), bits);
    };
    new_program(0o6777);
    let shown = as_nobody("exec 3>>\"$1\" && printf x >&3 && stat -c %a \"$1\"", &path);
    assert_eq!(shown, "777", "before the commit");
    assert_eq!(mode(&path), 0o777);
    pause(1_100);
    assert_eq!(mode(&path), 0o777, "after the commit");
    new_program(0o6777);
    as_nobody("truncate -s 10 \"$1\"", &path);
    assert_eq!(mode(&path), 0o777);
    for range in ["-l 10", "-n -l 1M", "-l 1M"] {
        new_program(0o6777);
        as_nobody(&format!("fallocate {range} \"$1\""), &path);
        pause(1_100);
        assert_eq!(mode(&path), 0o777, "fallocate {range}");
    }
    new_program(0o4755);
    OpenOptions::new().append(true).open(&path).unwrap().write_all(b"x").unwrap();
    assert_eq!(mode(&path), 0o4755, "a write by root keeps them");
    // If data was written before a chmod and is committed after it, the commit does not remove the
    // new bits.
    fs::remove_file(&path).unwrap();
    as_nobody("exec 3>\"$1\" && printf x >&3 && chmod 4755 \"$1\"", &path);
    assert_eq!(mode(&path), 0o4755);
}

#[test]
fn capabilities_go_with_a_write() {
    let setup = Setup::new("capabilities");
    let dir = &setup.mount.dir;
    let path = dir.join("capable");
    fs::write(&path, b"program").unwrap();
    // CAP_NET_RAW, as setcap(8) writes it.
    let mut raw = [0; 20];
    raw[..8].copy_from_slice(&[1, 0, 0, 2, 0, 32, 0, 0]);
    let has = || getxattr(&path, CAPABILITY, &mut [0; 64][..]).map(|_| ());
    let changes: [fn(&File); 3] = [
        |file| file.write_all_at(b"P", 0).unwrap(),
        |file| file.set_len(3).unwrap(),
        |file| fallocate(file, FallocateFlags::empty(), 0, 100).unwrap(),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        setxattr(&path, CAPABILITY, &raw, XattrFlags::empty()).unwrap();
        assert_eq!(has(), Ok(()));
        let file = OpenOptions::new().write(true).open(&path).unwrap();
        change(&file);
        assert_eq!(has(), Err(Errno::NODATA), "change {number}");
        drop(file);
        assert_eq!(has(), Err(Errno::NODATA), "change {number}, after the commit");
    }
}

#[test]
fn only_namespaces_of_linux_have_attributes() {
    let setup = Setup::new("namespaces");
    let dir = &setup.mount.dir;
    let path = dir.join("attributes");
    fs::write(&path, b"").unwrap();
    let set = |name: &str| setxattr(&path, name, b"1", XattrFlags::empty());
    for name in ["foo", "system.foo", "users.x", "x.user.y"] {
        assert_eq!(set(name), Err(Errno::OPNOTSUPP), "{name}");
        let mut value = [0; 8];
        assert_eq!(getxattr(&path, name, &mut value[..]), Err(Errno::OPNOTSUPP), "{name}");
    }
    assert_eq!(set("user."), Err(Errno::INVAL));
    for name in ["user.a", "trusted.b"] {
        set(name).unwrap();
    }
    let mut names = [0; 256];
    let count = listxattr(&path, &mut names[..]).unwrap();
    assert_eq!(&names[..count], b"trusted.b\0user.a\0");
    let list = "import os, sys; print(os.listxattr(sys.argv[1]))";
    let seen = as_nobody(&format!("exec python3 -c '{list}' \"$1\""), &path);
    assert_eq!(seen, "['user.a']");
}

/// The kernel asks for capabilities before each write, and `ls -l` for security labels. The mount
/// caches that there are none.
#[test]
fn absent_attributes_are_asked_for_once() {
    const WRITES: u64 = 300;
    let setup = Setup::new("absent");
    let dir = &setup.mount.dir;
    let path = dir.join("asked");
    fs::write(&path, [1; 10_000]).unwrap();
    let queries = || {
        let mut stats = vec![0; 64 << 10];
        let len = getxattr(dir, mooseng_fuse::STATS, &mut stats[..]).unwrap();
        let stats: serde_json::Value = serde_json::from_slice(&stats[..len]).unwrap();
        stats["client"]["queries"].as_u64().unwrap()
    };
    let file = OpenOptions::new().read(true).write(true).open(&path).unwrap();
    let before = queries();
    let began = Instant::now();
    for number in 0..WRITES {
        file.write_all_at(&[2; 10], number).unwrap();
        // Whenever the kernel gets new attributes, it asks for capabilities again.
        fs::metadata(&path).unwrap();
        let label = getxattr(&path, "security.selinux", &mut [0; 64][..]);
        assert_eq!(label, Err(Errno::NODATA));
    }
    // Cached attributes expire after a second, which costs a few queries.
    let bound = 10 + 10 * began.elapsed().as_secs();
    let asked = queries() - before;
    assert!(asked <= bound, "{asked} queries for {WRITES} writes");
}

/// Databases and download programs call fallocate. If a filesystem does not support it, the C
/// library writes a byte into every 4 KiB instead.
#[test]
fn space_is_allocated_at_once() {
    let setup = Setup::new("allocated");
    let dir = &setup.mount.dir;
    let path = dir.join("allocated");
    let mut file = File::create(&path).unwrap();
    file.write_all(b"begins").unwrap();
    let began = Instant::now();
    fallocate(&file, FallocateFlags::KEEP_SIZE, 0, 1 << 20).unwrap();
    assert_eq!(file.metadata().unwrap().len(), 6);
    fallocate(&file, FallocateFlags::empty(), 0, 1 << 20).unwrap();
    assert_eq!(file.metadata().unwrap().len(), 1 << 20);
    fallocate(&file, FallocateFlags::empty(), 0, 10).unwrap();
    assert_eq!(file.metadata().unwrap().len(), 1 << 20, "fallocate never makes a file shorter");
    assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
    assert_eq!(fallocate(&file, FallocateFlags::COLLAPSE_RANGE, 0, 4096), Err(Errno::OPNOTSUPP));
    let more = rustix::fs::statvfs(dir).map(|space| space.f_bfree * space.f_frsize * 2).unwrap();
    assert_eq!(fallocate(&file, FallocateFlags::empty(), 0, more), Err(Errno::NOSPC));
    drop(file);
    let found = fs::read(&path).unwrap();
    assert_eq!((&found[..6], found.len()), (&b"begins"[..], 1 << 20));
    assert!(found[6..].iter().all(|byte| *byte == 0));
}
