//! The commands about regions. `benches/regions.sh` runs regions that are far apart.

use crate::common::cluster::{Cluster, Options, count};
use crate::common::probe::counters;
use crate::common::{free_ports, noise, one_line, pause, refused, turn, until};
use serde_json::json;
use std::fs;

fn label(region: &str) -> Vec<(String, String)> {
    vec![("MOOSENG_NODE__LABELS".to_owned(), format!("region={region}"))]
}

/// Checks that `mooseng` refuses some words with one line, which contains the reason.
fn refuser(cluster: &Cluster) -> impl Fn(&str, &str) + use<> {
    let masters = cluster.masters_flag();
    move |words, why| {
        let words = format!("--masters {masters} {words}");
        let line = one_line("mooseng", &words.split(' ').collect::<Vec<_>>(), 1);
        assert!(line.contains(why), "{words}: {line}");
    }
}

#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn classes_name_regions_and_a_lost_one_names_its_files() {
    let _turn = turn();
    let mut cluster = Cluster::start("regions", Options { env: label("eu"), ..Options::new(1, 4) });
    let refused = refuser(&cluster);
    refused("class create safe 1+1 --survive region", "add a region");
    refused("class create far 1+1 --home us", "no chunkserver has the label region=us");
    refused("class create wide 4+2 --home eu", "region eu has 4");
    refused("region lost us", "no chunkserver has the label");
    refused("region lost eu", "is still reachable");
    assert_eq!(count(&cluster.admin("class list"), |_| true), 1);

    cluster.options.env = label("us");
    for index in 2..4 {
        cluster.chunkservers[index].take().unwrap().stop();
        cluster.start_chunkserver(index);
    }
    let alive = |cluster: &Cluster, servers: u64| {
        until("the region changes", 30, || {
            (cluster.admin("region list")["us"]["alive"] == servers).then_some(())
        })
    };
    alive(&cluster, 2);
    assert_eq!(cluster.admin("region list")["eu"]["masters"], json!([1]));
    let mount = cluster.mount("mount");
    for (name, flags) in
        [("safe", "--survive region"), ("far", "--home us"), ("near", "--survive server")]
    {
        cluster.admin(&format!("class create {name} 1+1 {flags}"));
        fs::create_dir_all(mount.path(&format!("top/{name}"))).unwrap();
        cluster.admin(&format!("class set /top/{name} {name}"));
        fs::write(mount.path(&format!("top/{name}/file")), noise(1, 100_000)).unwrap();
    }
    mount.unmount();
    assert_eq!(cluster.status()["below_policy"], 0);

    cluster.chunkservers[2..].fill_with(|| None);
    alive(&cluster, 0);
    refused("region lost us", "class far has us as its home region");
    assert_eq!(cluster.admin("region lost us --home eu")["unreadable"], json!(["/top/far/file"]));
    cluster.start_all();
    until("the chunks lie where they belong", 60, || {
        (cluster.status()["below_policy"] == 0).then_some(())
    });
    cluster.chunkservers[2..].fill_with(|| None);
    let mount = cluster.mount("mount");
    for name in ["safe", "far", "near"] {
        assert!(fs::read(mount.path(&format!("top/{name}/file"))).unwrap() == noise(1, 100_000));
    }
}

/// Master 0 and two chunkservers stand in eu; the other masters and the last chunkserver stand in
/// us.
fn two_regions(name: &str, masters: usize) -> Cluster {
    let options = Options { env: label("us"), ..Options::new(masters, 3) };
    let mut cluster = Cluster::start(name, options);
    cluster.options.env = label("eu");
    cluster.masters[0].take().unwrap().stop();
    cluster.chunkservers[..2].iter_mut().for_each(|server| server.take().unwrap().stop());
    cluster.start_all();
    until("the regions are known", 30, || {
        let status = cluster.try_status()?;
        let is_home = |server: &serde_json::Value| {
            server["labels"] == json!(["region=eu"]) && server["alive"] == true
        };
        (count(&status["servers"], is_home) == 2).then_some(())
    });
    cluster
}

#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn copies_follow_at_the_limit_and_outlive_their_home() {
    let _turn = turn();
    let mut cluster = two_regions("copies", 1);
    let refused = refuser(&cluster);
    refused("class create work 2+1 --copy us", "needs 2 chunkservers, but region us has 1");
    refused("class create work 1+1 --copy mars", "no chunkserver has the label region=mars");
    refused("class create work 1+1 --home eu --copy eu", "specified twice");
    refused("region limit mars 25M", "no chunkserver has the label region=mars");
    refused("region order us", "no voter has the label region=us");
    assert_eq!(count(&cluster.admin("class list"), |_| true), 1);

    cluster.admin("class create default 1+1 --home eu --copy us");
    cluster.admin("region limit us 10K");
    let mount = cluster.mount("mount");
    let content = [noise(1, 1 << 20), vec![7; 1 << 20]].concat();
    fs::write(mount.path("file"), &content).unwrap();
    mount.unmount();
    until("the metrics show what is behind", 30, || {
        let now = counters(&cluster.master_metrics(0));
        let late = now["master_copies_behind_seconds"] > 0;
        (late && now["master_copies_behind_bytes"] > 2_000_000).then_some(())
    });
    let behind = |cluster: &Cluster| cluster.admin("region list")["us"]["behind_bytes"].as_u64();
    assert!(behind(&cluster) > Some(2_000_000));
    cluster.admin("region limit us none");
    until("the copy is made", 60, || (behind(&cluster) == Some(0)).then_some(()));

    cluster.chunkservers[..2].fill_with(|| None);
    until("eu is silent", 30, || (cluster.admin("region list")["eu"]["alive"] == 0).then_some(()));
    assert_eq!(cluster.admin("region lost eu --home us")["unreadable"], json!([]));
    assert!(fs::read(cluster.mount("mount").path("file")).unwrap() == content);
}

#[test]
fn an_observer_follows_without_a_vote() {
    let _turn = turn();
    let cluster = two_regions("observer", 1);
    let address = format!("127.0.0.1:{}", free_ports(2));
    let mut command = cluster.command("mooseng-master");
    command.arg("--data").arg(cluster.temp.path().join("observer")).envs(label("us"));
    command.args(["--listen", &address, "--observer", "--join", &cluster.masters_flag()]);
    let _observer = cluster.run_beside("observer", &mut command);
    until("the observer has the log", 30, || {
        let regions = cluster.admin("region list");
        let has_all = regions["us"]["last_index"] == regions["eu"]["last_index"];
        (regions["us"]["observers"] == json!([2]) && has_all).then_some(())
    });
    let refused = refuser(&cluster);
    refused(&format!("master add {address}"), "observer");
    refused("region order us", "no voter has");
    assert_eq!(count(&cluster.status()["masters"], |master| master["voter"] == true), 1);
}

#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn a_survivor_goes_on_alone_and_the_others_join_it_anew() {
    let _turn = turn();
    let mut cluster = two_regions("alone", 3);
    cluster.admin("class create default 1+1 --home eu");
    let mount = cluster.mount("mount");
    fs::write(mount.path("before"), noise(1, 100_000)).unwrap();
    mount.unmount();
    // The leader commits the masters' regions within a second.
    pause(2_500);

    cluster.masters[0].take().unwrap().stop();
    let superblock = cluster.master_dir(0).join("superblock");
    let before = fs::read(&superblock).unwrap();
    let refusal = |cluster: &Cluster, flag: &str| {
        refused("mooseng-master", cluster.master_command(0).arg(flag), 1)
    };
    let said = refusal(&cluster, "--alone=us");
    assert!(said.contains("3 of the 3 voters are reachable"), "{said}");
    cluster.masters[1..].fill_with(|| None);
    for flag in ["--alone", "--alone=ap"] {
        assert!(refusal(&cluster, flag).contains("specify the lost regions: --alone=us"));
    }
    assert_eq!(fs::read(&superblock).unwrap(), before);

    let survivor = cluster.run_beside("survivor", cluster.master_command(0).arg("--alone=us"));
    let key = until("the survivor names its key", 30, || {
        Some(survivor.log().split_once("SURVIVOR=")?.1.split_whitespace().next()?.to_owned())
    });
    cluster.masters[0] = Some(survivor);
    cluster.options.env.push(("MOOSENG_CLUSTER__SURVIVOR".to_owned(), key));
    let mount = cluster.mount("mount");
    assert!(fs::read(mount.path("before")).unwrap() == noise(1, 100_000));
    fs::write(mount.path("after"), noise(2, 100_000)).unwrap();

    for index in 1..3 {
        let line = refused("mooseng-master", &mut cluster.master_command(index), 1);
        assert!(line.contains("quorum was forced"), "{line}");
        fs::remove_dir_all(cluster.master_dir(index)).unwrap();
        cluster.start_master(index);
        cluster.add_master(&cluster.master_address(index));
    }
    cluster.wait_until_up();
    assert_eq!(cluster.admin("region unreadable")["unreadable"], json!([]));
    // A mount learns the keys of new masters within 5 s.
    pause(7_000);
    cluster.masters[0] = None;
    fs::write(mount.path("later"), noise(3, 100_000)).unwrap();
    mount.unmount();
    let mount = cluster.mount("mount");
    for (name, seed) in [("before", 1), ("after", 2), ("later", 3)] {
        assert!(fs::read(mount.path(name)).unwrap() == noise(seed, 100_000), "{name}");
    }
}
