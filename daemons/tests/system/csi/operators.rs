//! What the operators of Kubernetes see: the names of claims, the condition and the metrics of their
//! mounts, and the advice of masters that the chart runs.

use super::claims::of_class;
use super::driver::{Driver, writer};
use super::store;
use crate::admin::scrape;
use crate::common::cluster::{Cluster, Options};
use crate::common::{text, turn, until};
use mooseng_csi::pb::*;
use rustix::process::Signal;

#[test]
fn commands_and_metrics_name_a_claim_and_notice_a_silent_mount() {
    let _turn = turn();
    let Some(driver) = Driver::start("named") else { return };
    let names =
        [("csi.storage.k8s.io/pvc/namespace", "shop"), ("csi.storage.k8s.io/pvc/name", "db")];
    driver.create(of_class("pvc-1", 1 << 30, &names));
    let pod = driver.pod("pod", "pvc-1", writer());
    for words in ["volume list", "volume show /k8s/pvc-1", "mounts", "top", "top --by volume"] {
        until(&format!("`{words}` names the claim"), 20, || {
            store(&pod.target.path("f"), 100_000).unwrap();
            let said = text(&driver.cluster.tool(words).stdout);
            assert!(!said.contains("staged0") || !words.starts_with("mounts"), "{said}");
            said.contains("shop/db").then_some(())
        });
    }
    let metric = |name: &str| {
        let all = scrape(&driver.metrics);
        let start = format!("mooseng_mount_{name}{{claim=\"shop/db\",");
        let line = all.lines().find(|it| it.starts_with(&start)).unwrap_or_else(|| panic!("{all}"));
        line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()
    };
    let is_abnormal = || {
        let volume_path = pod.request.target_path.clone();
        let request = NodeGetVolumeStatsRequest { volume_id: "pvc-1".into(), volume_path };
        let stats: NodeGetVolumeStatsResponse =
            driver.call_once("NodeGetVolumeStats", request).unwrap();
        stats.volume_condition.unwrap().abnormal
    };
    assert!(metric("written_bytes_total") >= 100_000);
    assert_eq!((metric("answers"), is_abnormal()), (1, false));
    let master = driver.cluster.masters[0].as_ref().unwrap();
    master.signal(Signal::STOP);
    until("the mount is abnormal", 60, || is_abnormal().then_some(()));
    let answers = metric("answers");
    master.signal(Signal::CONT);
    assert_eq!(answers, 0);
    until("the mount is normal again", 60, || (!is_abnormal()).then_some(()));
    driver.end(&pod).unwrap();
    driver.ask("DeleteVolume", super::deletion("pvc-1")).unwrap();
    let log = driver.parts[0].log();
    assert!(log.lines().any(|it| it.contains("shop/db") && it.contains("pvc-1")), "{log}");
    until("an event names the claim of the removed volume", 20, || {
        let events = text(&driver.cluster.tool("events").stdout);
        events.contains("removed volume /k8s/pvc-1 (claim shop/db) and").then_some(())
    });
}

#[test]
fn masters_of_the_chart_ask_for_a_backup_and_name_its_values() {
    let _turn = turn();
    let mut options = Options::new(2, 2);
    options.env.push(("MOOSENG_CHART".into(), "true".into()));
    let mut cluster = Cluster::start("chart", options);
    let health = |cluster: &Cluster| text(&cluster.tool("health").stdout);
    until("a backup is missing", 30, || health(&cluster).contains("backup.claim").then_some(()));
    let dir = cluster.temp.dir("backups");
    let credential = format!("{}/job.credential", dir.display());
    cluster.admin(&format!("ca administrator --out {credential}"));
    let mut job = cluster.stranger("mooseng");
    let made =
        job.args(["--no-wait", "--credential", &credential, "backup"]).arg(&dir).output().unwrap();
    assert!(made.status.success(), "{made:?}");
    assert!(!health(&cluster).contains("backup.claim"));
    cluster.masters[1] = None;
    until("the remedy is a value of the chart", 60, || {
        health(&cluster).contains("`recovery`").then_some(())
    });
}

#[test]
fn after_a_restore_the_pods_of_the_lost_masters_end_and_new_ones_get_their_claim() {
    let _turn = turn();
    let Some(mut driver) = Driver::start("recovered") else { return };
    driver.create(of_class("a", 1 << 30, &[]));
    let old = driver.pod("old", "a", writer());
    store(&old.target.path("f"), 100_000).unwrap();
    let backup = driver.cluster.temp.path().join("backup");
    driver.cluster.admin(&format!("backup {}", backup.display()));
    crate::admin::backups::restore(&mut driver.cluster, &backup, "1");
    driver.cluster.admin("restore finish --yes");
    // The mount would wait for this change for minutes before it ends by itself.
    let path = old.target.path("unanswered");
    let stuck = std::thread::spawn(move || store(&path, 100_000));
    let new = format!("{}.new", driver.credential);
    driver.cluster.admin(&format!("export credential k8s --out {new}"));
    std::fs::rename(new, &driver.credential).unwrap();
    until("the old mount has ended", 30, || mooseng_fuse::is_dead(&old.staged.dir).then_some(()));
    assert!(stuck.join().unwrap().is_err());
    let new = until("a new pod gets the claim", 30, || {
        let volume = Volume { volume_id: "a".into(), ..Volume::default() };
        driver.try_pod("new", &volume, writer()).ok()
    });
    assert_eq!(new.target.path("f").metadata().unwrap().len(), 100_000);
    store(&new.target.path("g"), 100_000).unwrap();
    assert!(driver.end(&old).is_err());
    driver.end(&new).unwrap();
}
