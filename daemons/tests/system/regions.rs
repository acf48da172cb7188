//! The commands about regions. `benches/regions.sh` runs regions that are far apart.

use crate::common::cluster::{Cluster, Options, count};
use crate::common::{noise, one_line, turn, until};
use serde_json::json;
use std::fs;

#[test]
fn classes_name_regions_and_a_lost_one_names_its_files() {
    let _turn = turn();
    let label = |region| vec![("MOOSENG_NODE__LABELS".to_owned(), format!("region={region}"))];
    let mut cluster = Cluster::start("regions", Options { env: label("eu"), ..Options::new(1, 4) });
    let masters = cluster.masters_flag();
    let refused = |words: &str, why: &str| {
        let line = one_line(
            "mooseng",
            &format!("--masters {masters} {words}").split(' ').collect::<Vec<_>>(),
            1,
        );
        assert!(line.contains(why), "{words}: {line}");
    };
    refused("class create safe 1+1 --survive region", "add a region");
    refused("class create far 1+1 --home us", "no chunkserver has the label region=us");
    refused("class create wide 4+2 --home eu", "region eu has 4");
    refused("region lost us", "no chunkserver has the label");
    refused("region lost eu", "is not silent");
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
    refused("region lost us", "class far is at home in us");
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
