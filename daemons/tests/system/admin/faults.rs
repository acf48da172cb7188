//! Ten faults strike real daemons. `status`, `health`, the metrics, the events and the page must
//! name each within 30 s.

use super::{Dashboard, scrape};
use crate::common::cluster::{Cluster, Options, count};
use crate::common::{alone, need_fuse, noise, pause, refused, text, turn, until};
use crate::programs::is_installed;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

const ALERTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/monitoring/alerts.yml");

fn options(masters: usize, chunkservers: usize) -> Options {
    let quick = Options::new(masters, chunkservers).limit("check_period_ms", 300);
    quick.limit("server_heartbeat_ms", 200).limit("server_suspect_ms", 1500)
}

/// Waits until every way to the administrator names a finding of this check.
fn is_named(cluster: &Cluster, dashboard: &Dashboard, check: &str) {
    let has = |list: &Value| count(list, |one| one["check"] == check) > 0;
    let metrics = until(&format!("{check} is named"), 30, || {
        let health = cluster.tool("--json health");
        let said: Value = serde_json::from_slice(&health.stdout).unwrap();
        let code = ["ok", "warning", "critical"].iter().position(|word| said["verdict"] == *word);
        assert_eq!(health.status.code(), Some(code.unwrap_or(1) as i32), "{said}");
        let series = format!("mooseng_cluster_problems{{check=\"{check}\"");
        let counts = |all: &String| {
            all.lines().any(|line| line.starts_with(&series) && !line.ends_with(" 0"))
        };
        let metrics = (0..cluster.options.masters)
            .map(|index| scrape(&cluster.master_metrics(index)))
            .find(counts)?;
        // Without a leader no event can be committed.
        let is_event = || check == "no_leader" || has(&cluster.admin("events"));
        let is_shown = || {
            has(&cluster.status()["problems"])
                && has(&dashboard.json("state")["status"]["problems"])
        };
        (has(&said["problems"]) && is_event() && is_shown()).then_some(metrics)
    });
    if is_installed("promtool", "promtool --version") {
        alerts_fire_as_the_checks_say(cluster.temp.path(), &metrics);
    }
}

/// Lets promtool run the alerts on these metrics. Exactly the checks with a finding must fire.
fn alerts_fire_as_the_checks_say(dir: &Path, metrics: &str) {
    let series = metrics
        .lines()
        .filter(|line| line.starts_with("mooseng_cluster_problems"))
        .filter_map(|line| line.rsplit_once(' '));
    let firing = series.clone().filter(|(name, value)| *value != "0" && !name.contains("\"note\""));
    let firing = firing.map(|(name, _)| json!({ "labels": format!("{{check=\"{}\"}}", name.split('"').nth(1).unwrap()), "value": 1 }));
    let test = json!({ "rule_files": [ALERTS], "tests": [{
        "interval": "1m",
        "input_series": series.map(|(name, value)| json!({ "series": name, "values": format!("{value}+0x30") })).collect::<Vec<_>>(),
        "promql_expr_test": [{
            "expr": "count by (check) (ALERTS{alertstate=\"firing\"})",
            "eval_time": "20m",
            "exp_samples": firing.collect::<Vec<_>>(),
        }],
    }]});
    fs::write(dir.join("alerts-test.yml"), test.to_string()).unwrap();
    let output = Command::new("promtool")
        .args(["test", "rules"])
        .arg(dir.join("alerts-test.yml"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
}

/// Restarts a chunkserver with this variable in its environment.
fn restart_with(cluster: &mut Cluster, index: usize, variables: &[(&str, &str)]) {
    cluster.chunkservers[index].take().into_iter().for_each(|daemon| daemon.kill());
    let before = cluster.options.env.len();
    cluster
        .options
        .env
        .extend(variables.iter().map(|(name, value)| (name.to_string(), value.to_string())));
    cluster.start_chunkserver(index);
    cluster.options.env.truncate(before);
}

#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn absent_masters_and_servers_are_named() {
    let _turn = turn();
    need_fuse();
    let mut cluster = Cluster::start("absent", options(3, 2).limit("server_dead_ms", 4000));
    let mount = cluster.mount("mount");
    let dashboard = Dashboard::start(&cluster);
    fs::write(mount.path("file"), noise(1, 100_000)).unwrap();
    mount.unmount();
    // The machine's own disk may be nearly full.
    let is_clear =
        |status: Value| count(&status["problems"], |one| one["check"] != "space_low") == 0;
    until("a healthy cluster has no complaint", 30, || is_clear(cluster.status()).then_some(()));
    assert!(
        cluster.admin("master list").as_array().unwrap().iter().all(|one| one["last_index"] != 0)
    );
    let follower = (cluster.leader() + 1) % 3;
    cluster.masters[follower] = None;
    is_named(&cluster, &dashboard, "master_silent");
    cluster.chunkservers[0] = None;
    is_named(&cluster, &dashboard, "server_dead");
    assert_eq!(cluster.admin("file at-risk")["no_redundancy"], json!(["/file"]));
    assert_eq!(cluster.admin("file at-risk --without s1,s2")["unreadable"], json!(["/file"]));
    cluster.chunkservers[1] = None;
    is_named(&cluster, &dashboard, "chunks_unreadable");
    assert_eq!(cluster.admin("region unreadable")["unreadable"], json!(["/file"]));
    assert_eq!(dashboard.json("at-risk")["unreadable"], json!(["/file"]));
    let leader = cluster.leader();
    cluster.masters[leader] = None;
    is_named(&cluster, &dashboard, "no_leader");
    assert!(text(&cluster.tool("status").stdout).contains("? unreadable"));
    cluster.start_all();
    until("the complaints end", 60, || is_clear(cluster.try_status()?).then_some(()));
    until("the events tell of the time without a leader", 30, || {
        (count(&cluster.admin("events"), |event| event["check"] == "no_leader") > 0).then_some(())
    });
}

#[test]
fn labels_mean_what_was_meant() {
    let _turn = turn();
    let mut cluster = Cluster::start("meant", options(1, 3));
    let dashboard = Dashboard::start(&cluster);
    for (index, labels) in
        ["region=eu rack=a", "Region=eu,RACK=b", "region=EU"].into_iter().enumerate()
    {
        restart_with(&mut cluster, index, &[("MOOSENG_NODE__LABELS", labels)]);
        until("the server is in the region", 30, || {
            (cluster.admin("region list")["eu"]["alive"] == index + 1).then_some(())
        });
    }
    let racks =
        count(&cluster.status()["servers"], |it| it["labels"] == json!(["region=eu", "rack=b"]));
    assert_eq!(racks, 1);
    cluster.chunkservers[0] = None;
    let mut command = cluster.command("mooseng-chunkserver");
    command.arg("--data").arg(cluster.chunkserver_dir(0)).args(["--labels", "region=eu,Region=us"]);
    let line = refused(
        "mooseng-chunkserver",
        command.args(["--listen", &cluster.chunkserver_address(0)]),
        1,
    );
    assert!(line.contains("two regions"), "{line}");
    cluster.masters[0] = None;
    cluster.options.env.push(("MOOSENG_NODE__LABELS".to_owned(), "Region=Eu".to_owned()));
    cluster.start_master(0);
    is_named(&cluster, &dashboard, "label_misread");
}

#[test]
fn racks_regions_and_clocks_are_named() {
    let _turn = turn();
    let mut cluster = Cluster::start("labels", options(1, 3));
    let dashboard = Dashboard::start(&cluster);
    (0..3)
        .for_each(|index| restart_with(&mut cluster, index, &[("MOOSENG_NODE__LABELS", "rack=a")]));
    is_named(&cluster, &dashboard, "one_rack");
    for (index, labels) in
        ["region=eu,rack=a", "region=eu,rack=a", "region=us"].into_iter().enumerate()
    {
        restart_with(&mut cluster, index, &[("MOOSENG_NODE__LABELS", labels)]);
    }
    until("the labels are known", 30, || {
        (cluster.admin("region list")["eu"]["alive"] == 2).then_some(())
    });
    (cluster.chunkservers[0], cluster.chunkservers[1]) = (None, None);
    is_named(&cluster, &dashboard, "region_silent");
    is_named(&cluster, &dashboard, "rack_silent");
    if is_installed("faketime", "faketime --version") {
        let library =
            Command::new("faketime").args(["now", "printenv", "LD_PRELOAD"]).output().unwrap();
        let library = text(&library.stdout);
        restart_with(
            &mut cluster,
            0,
            &[("LD_PRELOAD", library.trim()), ("FAKETIME", "+1h"), ("DONT_FAKE_MONOTONIC", "1")],
        );
        is_named(&cluster, &dashboard, "wrong_clock");
    }
}

#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn slow_full_and_failed_disks_are_named() {
    // Beside other clusters the server that is not stopped may be as slow.
    let _turn = alone();
    need_fuse();
    let cluster =
        Cluster::start("disks", Options { chunkserver_disk: Some(160 << 20), ..options(1, 2) });
    let mount = cluster.mount("mount");
    let dashboard = Dashboard::start(&cluster);
    let mut file = File::create(mount.path("file")).unwrap();
    let is_over = AtomicBool::new(false);
    let slow = cluster.chunkservers[0].as_ref().unwrap();
    // A failed check must end the other thread too.
    let named_beside = |check, work: &mut (dyn FnMut() + Send)| {
        is_over.store(false, Relaxed);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_over.load(Relaxed) {
                    work()
                }
            });
            let named = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                is_named(&cluster, &dashboard, check)
            }));
            is_over.store(true, Relaxed);
            named.unwrap();
        });
    };
    named_beside("server_slow", &mut || {
        slow.signal(Signal::STOP);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                // So few bytes go in one call, also when the mount takes the link for slow.
                file.write_all(&noise(1, 5_000)).and_then(|()| file.sync_data()).unwrap()
            });
            pause(400);
            slow.signal(Signal::CONT);
        });
    });
    cluster.images.iter().for_each(|image| image.fill());
    is_named(&cluster, &dashboard, "disks_full");
    cluster.images.iter().for_each(|image| image.free());
    // EXT4_IOC_SHUTDOWN makes every later call on the file system fail.
    let disk = File::open(cluster.chunkserver_dir(0)).unwrap();
    let without_flush = 2_u32;
    // SAFETY: the call reads one u32 from a valid address.
    let is_ext4 =
        unsafe { libc::ioctl(std::os::fd::AsRawFd::as_raw_fd(&disk), 0x8004_587d, &without_flush) }
            == 0;
    if is_installed("ext4 on a loop device", if is_ext4 { "true" } else { "false" }) {
        file.write_all(&noise(2, 2 << 20)).unwrap();
        is_named(&cluster, &dashboard, "disk_failed");
        let listed = text(&cluster.tool("chunkserver disks").stdout);
        assert!(
            listed.lines().any(|line| line.contains("/chunkserver0 ") && line.contains("failed")),
            "{listed}"
        );
    }
    // The written bytes cannot be stored any more, so a close would wait.
    mount.kill();
}
