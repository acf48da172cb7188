//! Files without a name, and the conversion of stored bytes.

use crate::common::cluster::{Cluster, Options};
use crate::common::{json, need_fuse, noise, ok, text, tree, turn, until};
use rustix::fs::{AtFlags, CWD, Mode, OFlags};
use std::fs::{self, File};
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};

#[test]
fn a_file_without_a_name_is_linked_and_converted_while_it_is_open() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("convert", Options::new(1, 3).limit("compact_after_ms", 1000));
    let first = cluster.mount("first");
    let second = cluster.mount("second");
    let content = noise(1, 1 << 20);
    let path = first.path("linked");
    let flags = OFlags::TMPFILE | OFlags::RDWR;
    let mut file =
        File::from(rustix::fs::open(&first.dir, flags, Mode::RUSR | Mode::WUSR).unwrap());
    file.write_all(&content).unwrap();
    assert_eq!(
        (file.metadata().unwrap().nlink(), fs::read_dir(&second.dir).unwrap().count()),
        (0, 0)
    );
    let link = format!("/proc/self/fd/{}", file.as_raw_fd());
    rustix::fs::linkat(CWD, link, CWD, &path, AtFlags::SYMLINK_FOLLOW).unwrap();
    file.sync_all().unwrap();
    tree::make(&first.dir, 20);
    let before = tree::hash(&first.dir);
    let mtime = file.metadata().unwrap().modified().unwrap();

    cluster.admin("move limit 0");
    ok("mooseng", &["class", "set", "--existing", first.dir.to_str().unwrap(), "2+1"]);
    assert!(
        ok("mooseng", &["class", "get", path.to_str().unwrap()])
            .contains("1.0 MiB waiting for conversion")
    );
    until("status names the pause", 20, || {
        text(&cluster.tool("status").stdout)
            .contains("converted; data movement is paused")
            .then_some(())
    });
    for (speed, mib) in [("default", 32), ("100M", 100)] {
        cluster.admin(&format!("move limit {speed}"));
        assert_eq!(cluster.status()["upkeep"]["move_bytes_per_second"], mib << 20);
    }
    until("the file is coded", 60, || {
        let info = json("mooseng", &["--json", "file", "info", path.to_str().unwrap()]);
        (info["waiting_bytes"] == 0 && cluster.status()["upkeep"]["moving_bytes"] == 0)
            .then_some(())
    });
    let info = ok("mooseng", &["file", "info", path.to_str().unwrap()]);
    assert!(info.contains(" 2+1 ") && !info.contains(" 1+1 "), "{info}");
    let mut read = vec![0; content.len()];
    file.read_exact_at(&mut read, 0).unwrap();
    assert!(read == content);
    assert_eq!(fs::metadata(second.path("linked")).unwrap().modified().unwrap(), mtime);
    tree::assert_same("the converted files", &before, &tree::hash(&second.dir));

    let said = text(&cluster.tool("class create work 1+1 --after 30d 2+1").stdout);
    assert_eq!(said, "class work: 1+1 --after 30d 2+1\n");
    assert!(cluster.refusal("class create work 1+1 --after soon 2+1").contains("such as 30d"));
}
