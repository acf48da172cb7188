//! Who has changed what, who causes the load, and limits of the load.

use super::browser::Browser;
use super::{Dashboard, get};
use crate::common::cluster::{Cluster, Options};
use crate::common::{
    Daemon, json, ok, one_line, program, refused, text, turn, unprivileged, until,
};
use crate::programs::is_installed;
use serde_json::{Value, json};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A name that would be markup on a page, and would clear a terminal.
const ODD: &str = "<img src=x onerror=alert(1)>\x1b[2J";
const USER: u32 = 4711;

fn as_user(dir: &Path, script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", script, ODD]).current_dir(dir).uid(USER).gid(USER);
    command
}

/// A cluster whose root any user can write.
fn shared(name: &str, masters: usize) -> Cluster {
    let cluster = Cluster::start(name, Options::new(masters, 2));
    fs::set_permissions(cluster.temp.path(), Permissions::from_mode(0o755)).unwrap();
    cluster
}

/// Starts `mooseng` with these arguments, and waits until it watches.
fn watch(cluster: &Cluster, name: &str, args: &[&str]) -> Daemon {
    let daemon = cluster.run_beside(
        name,
        Command::new(program("mooseng")).args(args).current_dir(cluster.temp.path()),
    );
    until("the watch begins", 30, || daemon.log().contains("note: watching").then_some(()));
    daemon
}

/// The changes that a watch has printed as JSON, once the last one has this kind. Writes are left out,
/// because their number is not fixed.
fn changes(watch: &Daemon, last: &str) -> Vec<Value> {
    until("the change is printed", 60, || {
        let log = watch.log();
        let all = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let all = Vec::from_iter(all.filter(|it| it["kind"] != "write"));
        all.last().is_some_and(|it| it["kind"] == last).then_some(all)
    })
}

fn paths(changes: &[Value]) -> Value {
    changes.iter().map(|it| json!([it["kind"], it["path"]])).collect()
}

#[test]
fn a_watch_prints_the_changes_of_another_mount_and_goes_on_after_restarts() {
    let _turn = turn();
    let mut cluster = shared("watch", 3);
    let [here, there] = ["here", "there"].map(|name| cluster.mount(name));
    fs::create_dir(there.path("in")).unwrap();
    fs::set_permissions(there.path("in"), Permissions::from_mode(0o777)).unwrap();
    let dir = here.path("in").display().to_string();
    assert!(one_line("mooseng", &["watch", &dir], 1).contains("mooseng feed"));
    assert!(cluster.refusal("feed / on --size 1k").contains("--size"));
    assert!(one_line("mooseng", &["watch", &dir, "--from", "1-2"], 2).contains("--from"));
    assert_eq!(cluster.admin("feed / on")["on"], true);
    let mut stranger = unprivileged(&cluster.temp, "mooseng");
    assert!(refused("mooseng", stranger.args(["watch", &dir]), 1).contains("root"));

    let kept = ["--json", "watch", &dir, "--cursor-file", "cursor"];
    let first = watch(&cluster, "first", &kept);
    let plain = watch(&cluster, "plain", &["watch", &dir]);
    let masters = cluster.masters_flag();
    let remote = watch(&cluster, "remote", &["--masters", &masters, "--json", "watch", "/in"]);
    assert!(as_user(&there.path("in"), "echo hello > \"$0\"").status().unwrap().success());
    let found = changes(&first, "close");
    assert_eq!(paths(&found), json!([["create", ODD], ["close", ODD]]));
    assert_eq!([&found[1]["uid"], &found[1]["size"]], [USER, 6]);
    assert_eq!(found[1]["host"], mooseng_core::seam::host_name());
    first.stop();

    let leader = cluster.leader();
    cluster.masters[leader].take().unwrap().kill();
    assert!(as_user(&there.path("in"), "mv \"$0\" b && rm b").status().unwrap().success());
    let second = watch(&cluster, "second", &kept);
    let later = changes(&second, "remove");
    assert_eq!(paths(&later), json!([["rename", "b"], ["remove", "b"]]));
    assert_eq!(changes(&remote, "remove"), [found, later].concat());
    let lines =
        until("all is printed", 60, || Some(plain.log()).filter(|it| it.contains("remove")));
    assert!(lines.contains(r"alert(1)>\u{1b}[2J -> b") && !lines.contains('\x1b'), "{lines}");
    second.stop();

    cluster.admin("feed / off");
    cluster.admin("feed / on");
    assert_eq!(paths(&changes(&watch(&cluster, "third", &kept), "gap")), json!([["gap", null]]));
}

#[test]
fn the_pages_of_a_mapping_count_for_the_user_who_has_opened_the_file() {
    if !is_installed("python3", "test -x /usr/bin/python3") {
        return;
    }
    let _turn = turn();
    let cluster = shared("mapper", 1);
    let mount = cluster.mount("m");
    fs::set_permissions(&mount.dir, Permissions::from_mode(0o777)).unwrap();
    cluster.admin("feed / on");
    let script = "/usr/bin/python3 -c 'import mmap; f = open(\"f\", \"w+b\"); f.truncate(9)
m = mmap.mmap(f.fileno(), 9); m[0] = 1; m.flush()'";
    let watch = watch(&cluster, "watch", &["--json", "watch", mount.dir.to_str().unwrap()]);
    assert!(as_user(&mount.dir, script).status().unwrap().success());
    assert!(changes(&watch, "close").iter().all(|it| it["uid"] == USER), "{}", watch.log());
    assert!(!watch.log().contains("root"), "{}", watch.log());
}

#[test]
fn the_trash_says_who_has_removed_a_name_without_a_feed() {
    let _turn = turn();
    let cluster = shared("remover", 1);
    cluster.admin("history / removals");
    let [here, there] = ["here", "there"].map(|name| cluster.mount(name));
    fs::set_permissions(&there.dir, Permissions::from_mode(0o777)).unwrap();
    fs::write(here.path(ODD), "of root").unwrap();
    assert!(as_user(&there.dir, "rm -f \"$0\" && sync .").status().unwrap().success());
    let dir = here.dir.display().to_string();
    let listed = json("mooseng", &["--json", "trash", &dir]);
    let host = mooseng_core::seam::host_name();
    assert_eq!(
        json!([listed[0]["name"], listed[0]["uid"], listed[0]["host"]]),
        json!([ODD, USER, host])
    );
    assert!(!ok("mooseng", &["trash", &dir]).contains('\x1b'));
    let said = ok("mooseng", &["undo", "--dry-run", &dir]);
    assert!(said.contains(&format!("deleted by {USER} on {host}")), "{said}");
}

/// A cgroup that ends with this value.
struct Cgroup(PathBuf);

impl Cgroup {
    /// `None` if this machine allows none. It lies deeper than the cgroups of other hierarchies.
    fn new() -> Option<Cgroup> {
        let mounts = fs::read_to_string("/proc/mounts").ok()?;
        let top = mounts.lines().find(|it| it.contains(" cgroup2 "))?.split(' ').nth(1)?;
        let own = Path::new(top).join(format!("mooseng-test-{}/a/b/{ODD}", std::process::id()));
        fs::create_dir_all(&own).ok().map(|()| Cgroup(own))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        self.0.ancestors().take(4).for_each(|dir| _ = fs::remove_dir(dir));
    }
}

#[test]
fn top_and_the_page_name_the_user_and_the_cgroup_of_a_storm() {
    let Some(cgroup) = Cgroup::new() else { return };
    let _turn = turn();
    let cluster = shared("storm", 1);
    let mount = cluster.mount("m");
    cluster.admin("volume create /blue");
    let script = "sleep 0.2; n=0; while :; do n=$((n + 1)); test -e $n; done";
    let storm = cluster.run_beside("storm", &mut as_user(&mount.path("blue"), script));
    fs::write(cgroup.0.join("cgroup.procs"), storm.pid().to_string()).unwrap();
    let job = until("top names the job", 30, || {
        let first = cluster.admin("top --by job")[0].clone();
        first["job"].as_str().is_some_and(|job| job.contains("<img src=x")).then_some(first)
    });
    assert_eq!(json!([job["uid"], job["program"]]), json!([USER, "sh"]));
    assert_eq!(cluster.admin("top --by user")[0]["uid"], USER);
    let lines = text(&cluster.tool("top --by job").stdout);
    assert!(lines.contains("<img src=x") && !lines.contains('\x1b'), "{lines}");

    if let Some(mut browser) = Browser::start(&cluster.temp.dir("browser")) {
        let dashboard = Dashboard::start(&cluster);
        browser.open(&dashboard.url("#load"));
        browser.wait_for_text("<img src=x");
        assert_eq!(browser.eval("document.querySelectorAll('img').length"), 0);
    }
    storm.kill();
    fs::write(mount.path("blue/file"), [1; 5000]).unwrap();
    let series = r#"mooseng_cluster_volume_bytes_total{volume="/blue",direction="written"} 5000"#;
    let metrics = || get(&cluster.master_metrics(0), "localhost", "/metrics");
    until("the metrics have the volume", 30, || metrics().filter(|(_, all)| all.contains(series)));
}

#[test]
fn a_limit_holds_a_mount_back_until_it_is_lifted() {
    let _turn = turn();
    let cluster = shared("limits", 1);
    cluster.admin("volume create /blue");
    let mount = cluster.mount_with("m", &[&cluster.export("blue", "--volume /blue --root")]);
    assert!(cluster.refusal("quota /blue --calls fast").contains("--calls"));
    let limits = cluster.admin("quota /blue --calls 5k/s --write 1k")["per_second"].clone();
    let wanted = json!({ "calls_max": 5000, "read_bytes_max": null, "written_bytes_max": 1024, "mounts": 1 });
    assert_eq!(limits, wanted);
    let mut dd = Command::new("dd");
    dd.args(["if=/dev/zero", "of=file", "bs=4k", "count=1000"]).current_dir(&mount.dir);
    let mut writer = cluster.run_beside("writer", &mut dd);
    let size = || fs::metadata(mount.path("file")).map_or(0, |it| it.len());
    until("the writer has waited for its second block", 60, || (size() > 4096).then_some(()));
    assert!(writer.running() && size() < 100_000);
    assert_eq!(cluster.admin("quota /blue --calls none --write none")["per_second"], Value::Null);
    until("the writer ends", 60, || (!writer.running()).then_some(()));
    assert_eq!(size(), 4_096_000);
}
