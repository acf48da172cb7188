//! Classes choose their kind of disk, and drains need room.

use super::disks::{disk, problem, put, quick, server, status_of};
use crate::common::{free_ports, noise, text, turn, until};
use std::fs;

#[test]
fn data_begins_on_one_kind_and_moves_to_the_other_with_age() {
    let _turn = turn();
    let cluster = quick("tiers", "1+0");
    let port = free_ports(1);
    let [(fast, _one), (slow, _other)] = ["fast", "slow"].map(|it| disk(&cluster, it, "size=200m"));
    let kinds = format!("HDD,{}=ssd", fast.display());
    let _server = server(&cluster, port, &[&fast, &slow], &["--disk-kinds", &kinds]);
    cluster.admin("class create default 1+0 --on ssd --after 1h --on hdd");
    let listed = text(&cluster.tool("class list").stdout);
    assert!(listed.contains("--on ssd --after 1h 1+0 --on hdd"), "{listed}");
    let bytes = noise(1, 4 << 20);
    let replicas = |dir| status_of(&cluster, dir)["replicas"].as_u64();
    put(&cluster.mount("writer").path("file"), &bytes);
    until("the heartbeat shows the file", 30, || replicas(&fast).filter(|count| *count >= 16));
    assert_eq!(replicas(&slow), Some(0));
    let shown = text(&cluster.tool("status").stdout);
    assert!(shown.contains("ssd: ") && shown.contains("hdd: "), "{shown}");
    for words in ["--on ssd --strict", "--after 2h --on hdd", "--after 2s"] {
        cluster.admin(&format!("class create default 1+0 {words}"));
    }
    let listed = text(&cluster.tool("class list").stdout);
    assert!(listed.contains("--on ssd --after 2s 1+0 --on hdd --strict"), "{listed}");
    let refusal = cluster.tool(&format!("chunkserver drain s1 --disk {}", fast.display())).stderr;
    assert!(text(&refusal).contains("strict class default"), "{}", text(&refusal));
    until("the file has moved", 60, || replicas(&fast).filter(|count| *count == 0));
    assert!(fs::read(cluster.mount("reader").path("file")).unwrap() == bytes);

    cluster.admin("class create default 1+0 --on nvme --after never --strict=false");
    assert!(problem(&cluster, "kind_full").contains("nvme"));
    put(&cluster.mount("lenient").path("other"), &bytes);
    let (new, _third) = disk(&cluster, "new", "size=200m");
    let refused = cluster.tool(&format!("chunkserver add-disk s1 {} --kind nvme", fast.display()));
    assert!(text(&refused.stderr).contains("settings assign device class"), "{refused:?}");
    cluster.admin(&format!("chunkserver add-disk s1 {} --kind NVMe", new.display()));
    until("both files are on their kind", 60, || replicas(&slow).filter(|count| *count == 0));

    for (words, remedy) in [
        ("--on ssd --on hdd", "once before and once after --after"),
        ("--on a/b", "use one word"),
        ("--after 1h", "an age and a layout"),
    ] {
        let output = cluster.tool(&format!("class create other 1+0 {words}"));
        assert!(
            output.status.code() == Some(2) && text(&output.stderr).contains(remedy),
            "{output:?}"
        );
    }
}

#[test]
fn a_drain_that_cannot_fit_is_refused_and_when_forced_says_what_it_waits_for() {
    let _turn = turn();
    let cluster = quick("no-room", "1+0");
    let port = free_ports(2);
    let [large, small] = [("large", "size=200m"), ("small", "size=20m")]
        .map(|(name, size)| disk(&cluster, name, size));
    let _first = server(&cluster, port, &[&large.0], &[]);
    let mount = cluster.mount("mount");
    put(&mount.path("file"), &noise(1, 40 << 20));
    let _second = server(&cluster, port + 1, &[&small.0], &[]);
    let refusal = text(&cluster.tool("chunkserver drain s1").stderr);
    assert!(refusal.contains("will not fit elsewhere"), "{refusal}");
    let mut forced = cluster.command("mooseng");
    forced.args(["--masters", &cluster.masters_flag(), "chunkserver", "drain", "s1", "--force"]);
    assert!(forced.env("SUDO_USER", "operator").output().unwrap().status.success());
    problem(&cluster, "drain_stuck");
    put(&mount.path("small"), &noise(2, 100_000));
    let events = text(&cluster.tool("events").stdout);
    assert!(
        events.lines().any(|line| line.contains("drain") && line.contains("(operator@")),
        "{events}"
    );
}
