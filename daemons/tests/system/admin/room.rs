//! The trash beside full disks.

use super::snapshots::said;
use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::{need_fuse, pause, turn, until};

/// Writes and syncs so many MiB.
fn put(name: &str, mib: u32) -> String {
    format!("dd if=/dev/zero of={name} bs=1M count={mib} conv=fsync status=none")
}

/// The names in the trash of the mount's root, the oldest first.
fn trash(mount: &Mount) -> String {
    // The mount may have cached the listing.
    pause(1500);
    said(mount, 0, "ls .snapshots/trash | sed 's/.*[-~]//' | xargs")
}

fn small_servers(name: &str, count: usize) -> Cluster {
    let options = Options::new(1, count).limit("chunk_bytes", 1 << 20);
    Cluster::start(name, Options { chunkserver_disk: Some(64 << 20), ..options })
}

#[test]
fn the_trash_stays_if_it_cannot_make_the_room_that_a_writer_lacks() {
    let _turn = turn();
    need_fuse();
    let cluster = small_servers("room-elsewhere", 3);
    let here = cluster.mount("here");
    assert_eq!(
        said(
            &here,
            0,
            &format!("{}; rm thesis; mkdir wide; $M class set wide 2+1", put("thesis", 2))
        )
        .lines()
        .count(),
        1
    );
    cluster.images[2].fill();
    assert!(said(&here, 0, &put("wide/f", 4)).contains("No space left"));
    assert_eq!(trash(&here), "thesis\n");
}

#[test]
fn the_oldest_names_give_way_to_a_writer_and_an_event_says_so() {
    let _turn = turn();
    need_fuse();
    let cluster = small_servers("room-oldest", 2);
    let here = cluster.mount("here");
    let fill = format!(
        "echo text > note; rm note; for n in $(seq 10 19); do {}; rm f$n; done",
        put("f$n", 4)
    );
    assert_eq!(said(&here, 0, &format!("{fill}; {}", put("new", 14))), "");
    let left = trash(&here);
    assert!(
        left.starts_with("note f1") && left.ends_with("f16 f17 f18 f19\n") && !left.contains("f10"),
        "{left}"
    );
    until("an event tells of the loss", 10, || {
        cluster.admin("events").to_string().contains(") from the trash").then_some(())
    });
    cluster.admin("backup keep 3h");
    assert_eq!(said(&here, 0, &format!("for n in 1 2 3; do rm new; {}; done", put("new", 30))), "");
    assert_eq!(cluster.admin("check")["violations"].as_array().map(Vec::len), Some(0));
}

fn small_master(name: &str) -> Cluster {
    let options = Options::new(1, 2)
        .limit("wal_segment_bytes", 1 << 20)
        .limit("table_slack_bytes", 4 << 20)
        .limit("overlay_bytes_checkpoint", 1 << 20);
    Cluster::start(name, Options { master_disk: Some(48 << 20), ..options })
}

#[test]
fn history_stays_while_another_program_fills_the_leaders_disk() {
    let _turn = turn();
    need_fuse();
    let cluster = small_master("room-leader");
    let here = cluster.mount("here");
    cluster.admin("history / all");
    let snapshots = || cluster.status()["history"]["snapshots"].as_u64().unwrap();
    assert_eq!(said(&here, 0, &format!("touch other; {}; rm thesis", put("thesis", 2))), "");
    until("there is an automatic snapshot", 20, || (snapshots() > 0).then_some(()));
    until("the disk is reported", 20, || {
        // The master releases its headroom before its reserve, so one fill may not be enough.
        if cluster.master_dir(0).join(mooseng_raft::RESERVE).exists() {
            cluster.images[0].fill();
        }
        cluster.status()["problems"].to_string().contains("master_disk_full").then_some(())
    });
    pause(4000);
    assert!(snapshots() > 0);
    assert_eq!(said(&here, 0, "rm other"), "", "the snapshots give way to a removal");
    until("the snapshots are gone", 10, || (snapshots() == 0).then_some(()));
    assert_eq!(trash(&here), "thesis\n");
}

#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn a_trash_that_has_filled_the_leaders_disk_gives_way() {
    let _turn = turn();
    need_fuse();
    let cluster = small_master("room-tables");
    let here = cluster.mount("here");
    let cycle = |nth: usize| {
        let path = here.path(&format!("f{nth}"));
        std::fs::write(&path, "")?;
        rustix::fs::setxattr(&path, "user.a", &[1; 60_000], rustix::fs::XattrFlags::empty())?;
        std::fs::remove_file(path)
    };
    // The attributes of these files are larger than the disk.
    for nth in 0..900 {
        until("there is room", 30, || cycle(nth).ok());
        // A master looks at its free space once in a heartbeat, so no log segment may fill in that
        // time. These are tiny.
        pause(25);
    }
    let left = trash(&here);
    assert!(!left.starts_with("f0 ") && left.split(' ').count() > 50, "{left}");
}
