//! What the daemons serve and say: metrics, logs after SIGHUP, and their readiness.

use super::scrape;
use crate::common::cluster::{Cluster, Options};
use crate::common::{Daemon, free_ports, need_fuse, noise, text, turn, until};
use crate::programs::is_installed;
use rustix::process::Signal;
use std::fs;
use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

#[test]
fn a_cluster_serves_each_metric_that_alerts_and_dashboard_use() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("metrics", Options::new(1, 2).limit("check_period_ms", 200));
    let of_mount = format!("127.0.0.1:{}", free_ports(1));
    let mount = cluster
        .mount_with("mount", &[&cluster.masters_flag(), "-o", &format!("metrics={of_mount}")]);
    fs::write(mount.path("file"), noise(1, 100_000)).unwrap();
    let addresses = [cluster.master_metrics(0), cluster.chunkserver_metrics(0), of_mount];
    // Scrapers that never ask hold up no other.
    let _idle: Vec<_> = (0..100).map(|_| TcpStream::connect(&addresses[0]).unwrap()).collect();
    until("the leader has counted", 30, || {
        scrape(&addresses[0]).contains("cluster_chunks{").then_some(())
    });
    let served = addresses.map(|address| scrape(&address));
    let files = [
        include_str!("../../../monitoring/alerts.yml"),
        include_str!("../../../monitoring/dashboard.json"),
    ];
    let words =
        files.iter().flat_map(|file| file.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'));
    let used: Vec<&str> = words.filter(|word| word.starts_with("mooseng_")).collect();
    assert!(used.len() > 30, "{used:?}");
    // Only the driver for Kubernetes has this one, and `csi::operators` scrapes it there.
    for name in used.into_iter().filter(|name| *name != "mooseng_mount_answers") {
        let mut series = served
            .iter()
            .flat_map(|all| all.lines())
            .filter_map(|line| line.split(['{', ' ']).next());
        assert!(series.any(|served| served == name), "no daemon serves {name}");
    }
    for metrics in served.iter().filter(|_| is_installed("promtool", "promtool --version")) {
        let file = cluster.temp.path().join("metrics.txt");
        fs::write(&file, metrics).unwrap();
        let mut check = Command::new("promtool");
        let output =
            check.args(["check", "metrics"]).stdin(fs::File::open(file).unwrap()).output().unwrap();
        assert!(output.status.success(), "{}", text(&output.stderr));
    }
}

#[test]
fn daemons_say_when_they_serve_and_reopen_their_logs_at_sighup() {
    let _turn = turn();
    need_fuse();
    let mut cluster = Cluster::start("hangup", Options::new(1, 2));
    let dir = cluster.temp.dir("logs");
    let systemd = UnixDatagram::bind(dir.join("notify")).unwrap();
    systemd.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let log = dir.join("log");
    let variables = [("NOTIFY_SOCKET", dir.join("notify")), ("MOOSENG_LOG__FILE", log.clone())];
    cluster.stop_all();
    cluster
        .options
        .env
        .extend(variables.map(|(name, path)| (name.to_owned(), path.display().to_string())));
    cluster.start_all();
    let mount = cluster.mount("mount");
    let daemons: [&Daemon; 3] = [&cluster.masters[0], &cluster.chunkservers[0], &mount.daemon]
        .map(|it| it.as_ref().unwrap());
    for _ in 0..4 {
        let mut said = [0; 7];
        assert_eq!((systemd.recv(&mut said).unwrap(), &said), (7, b"READY=1"));
    }
    for daemon in daemons {
        fs::rename(&log, dir.join("rotated")).unwrap();
        daemon.signal(Signal::HUP);
        until("the log is reopened", 20, || {
            fs::read_to_string(&log).ok()?.contains("reopened the log").then_some(())
        });
    }
    fs::write(mount.path("file"), noise(1, 100_000)).unwrap();
}
