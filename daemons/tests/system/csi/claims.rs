//! What users of Kubernetes expect of a claim: groups, access modes, limits, static volumes, and the
//! error codes of the specification.

use super::driver::{Driver, capability, claim, of_group, with_options, writer};
use super::{clone_of, deletion, shell, store};
use crate::common::{noise, text, turn, until};
use crate::programs::is_installed;
use mooseng_csi::pb::volume_capability::access_mode::Mode::MultiNodeReaderOnly;
use mooseng_csi::pb::*;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use tonic::Code;

pub fn of_class(name: &str, bytes: i64, parameters: &[(&str, &str)]) -> CreateVolumeRequest {
    let parameters = parameters.iter().map(|(name, it)| ((*name).into(), (*it).into())).collect();
    CreateVolumeRequest { parameters, ..claim(name, bytes) }
}

fn handle(volume_id: &str) -> Volume {
    Volume { volume_id: volume_id.into(), ..Volume::default() }
}

fn snapshot(driver: &Driver, volume: &str) {
    let request = CreateSnapshotRequest { source_volume_id: volume.into(), name: "s".into() };
    driver.ask("CreateSnapshot", request).unwrap();
}

#[test]
fn the_group_of_a_pod_reaches_the_files_of_a_new_claim_once() {
    let _turn = turn();
    let Some(driver) = Driver::start("group") else { return };
    let volume = driver.create(claim("a", 1 << 30));
    let outside = driver.cluster.temp.path().join("outside");
    fs::write(&outside, "").unwrap();
    let first = driver.pod("first", "a", writer());
    let dir = &first.target.dir;
    let files = "mkdir -m 700 d; touch d/f; chown -R 5:5 d; chmod 4500 d/f";
    shell(dir, &format!("{files}; ln -s {} link", outside.display()));
    let seen = || shell(dir, "stat -c '%a %u:%g' d d/f link; stat -Lc %g link").replace('\n', ", ");
    let mut pods = vec![driver.pod("of-0.4.0", "a", of_group("66"))];
    assert_eq!(seen(), "700 5:5, 4500 5:5, 777 0:0, 0, ");
    pods.push(driver.try_pod("new", &volume, of_group("77")).unwrap());
    assert_eq!(seen(), "2770 5:77, 4760 5:77, 777 0:77, 0, ");
    shell(dir, "chgrp 5 d");
    pods.push(driver.try_pod("again", &volume, of_group("77")).unwrap());
    assert!(seen().starts_with("2770 5:5, "));
    pods.iter().for_each(|pod| drop(driver.end(pod)));
    driver.end(&first).unwrap();
}

#[test]
fn a_claim_for_readers_and_writers_can_be_written() {
    let _turn = turn();
    let Some(driver) = Driver::start("modes") else { return };
    let volume_capabilities = vec![capability(MultiNodeReaderOnly), writer()];
    let volume = driver.create(CreateVolumeRequest { volume_capabilities, ..claim("a", 1 << 20) });
    let pod = driver.try_pod("pod", &volume, capability(MultiNodeReaderOnly)).unwrap();
    store(&pod.target.path("f"), 10).unwrap();
    driver.end(&pod).unwrap();
}

#[test]
fn a_claim_has_inodes_for_its_size_and_the_limits_of_its_class() {
    let _turn = turn();
    let Some(driver) = Driver::start("limits") else { return };
    driver.create(of_class("a", 64 << 10, &[("callsPerSecond", "5k"), ("readPerSecond", "1Gi")]));
    let pod = driver.pod("pod", "a", writer());
    let link =
        |nth: u32| std::os::unix::fs::symlink("x".repeat(4000), pod.target.path(&nth.to_string()));
    let refusal = (0..100).find_map(|nth| link(nth).err()).expect("the claim has no limit");
    assert_eq!(refusal.kind(), ErrorKind::QuotaExceeded);
    let quota = |id: &str| driver.cluster.admin(&format!("quota /k8s/{id}"));
    assert_eq!(quota("a")["per_second"]["calls_max"], 5000);
    assert_eq!(quota("a")["per_second"]["read_bytes_max"], 1 << 30);
    let capacity_range = claim("", 1 << 20).capacity_range;
    let expansion = ControllerExpandVolumeRequest { volume_id: "a".into(), capacity_range };
    driver.ask("ControllerExpandVolume", expansion).unwrap();
    assert_eq!(quota("a")["inodes_max"], 256);
    until("the claim has more inodes", 10, || link(100).ok());
    (101..130).for_each(|nth| link(nth).unwrap());
    driver.end(&pod).unwrap();

    let capacity_range = claim("", 64 << 10).capacity_range;
    driver.create(CreateVolumeRequest { capacity_range, ..clone_of("a", "small") });
    let small = quota("small");
    assert_eq!(small["inodes"], quota("a")["inodes"]);
    assert!(small["inodes_max"].as_u64() > small["inodes"].as_u64(), "{small}");
}

#[test]
fn a_class_gives_a_mount_a_cache_until_it_is_unstaged() {
    let _turn = turn();
    let Some(driver) = Driver::start("cached") else { return };
    let volume = driver.create(claim("a", 1 << 30));
    let refusal = driver.try_pod("pod", &volume, with_options("cache_size=1")).err().unwrap();
    assert_eq!(refusal.code(), Code::InvalidArgument, "{refusal}");
    let pods = ["one", "two"].map(|name| driver.pod(name, "a", with_options("cache_size=32Mi")));
    assert_eq!(pods[0].staged.stats()["client"]["cache_size"], 32 << 20);
    let caches = || shell(driver.cluster.temp.path(), "ls *.caches").lines().count();
    assert_eq!(caches(), 1);
    assert!(driver.end(&pods[0]).is_err());
    driver.end(&pods[1]).unwrap();
    assert_eq!(caches(), 0);
}

#[test]
fn a_static_volume_is_any_directory_that_the_credential_reaches() {
    let _turn = turn();
    let Some(driver) = Driver::start("static") else { return };
    driver.create(claim("a", 1 << 30));
    let outside = driver.cluster.mount("outside");
    shell(
        &outside.dir,
        "mkdir -p other k8s/plain/x k8s/a/in/x; touch k8s/{plain,a/in}/x/f; sync .",
    );
    snapshot(&driver, "a");
    for (id, options, is_writable) in [
        ("plain/x", "rw", true),
        ("/k8s/plain", "subdir=x", true),
        ("a/in/x/", "rw", true),
        ("/k8s", "subdir=plain/x", true),
        ("a/.snapshots/s/in/x", "rw", false),
    ] {
        let pod = driver.pod("pod", id, with_options(options));
        assert!(pod.target.path("f").exists(), "{id}");
        assert_eq!(store(&pod.target.path("new"), 9_000).is_ok(), is_writable, "{id}");
        driver.end(&pod).unwrap();
    }
    for (id, code) in [
        ("missing", Code::NotFound),
        ("a/missing", Code::NotFound),
        ("/other", Code::InvalidArgument),
        ("../other", Code::InvalidArgument),
        ("plain\",suid,subdir=\"", Code::InvalidArgument),
    ] {
        let refusal = driver.try_pod("pod", &handle(id), writer()).err().unwrap();
        assert_eq!(refusal.code(), code, "{id}: {refusal}");
    }
    assert_eq!(driver.cluster.admin("export list").as_array().unwrap().len(), 1);
}

#[test]
fn a_deleted_claim_comes_back_from_the_trash_without_a_copy() {
    let _turn = turn();
    let Some(driver) = Driver::start("undelete") else { return };
    let has_acl_tools = crate::programs::is_installed("setfacl", "setfacl --version");
    let state = |dir: &std::path::Path| {
        let acl = if has_acl_tools { shell(dir, "getfacl -n d") } else { String::new() };
        acl + &shell(dir, "find . -printf '%p %M %U %G %n %T@ %l\\n' | sort; cat d/f | cksum")
    };
    let restore = |words: &str| driver.cluster.tool(&format!("volume restore /k8s/{words}"));
    let delete = |id: &str| {
        driver.ask("DeleteVolume", deletion(id)).unwrap();
        until("the files have gone", 30, || {
            let shown = driver.cluster.tool(&format!("volume show /k8s/{id}"));
            (!shown.status.success() || text(&shown.stdout).contains(" 1 inode\n")).then_some(())
        });
    };
    driver.create(claim("a", 1 << 30));
    let pod = driver.pod("pod", "a", writer());
    let files = "mkdir d empty; echo old > d/f; rm d/f; echo gone > g; rm g; ln -s d s";
    shell(
        &pod.target.dir,
        &format!("{files}; head -c 3M /dev/urandom > d/f; ln d/f h; chown 5:6 h"),
    );
    if has_acl_tools {
        shell(&pod.target.dir, "setfacl -m u:7:r d");
    }
    shell(&pod.target.dir, "sync . d/f");
    let before = state(&pod.target.dir);
    driver.end(&pod).unwrap();
    let chunks = || driver.cluster.admin("file info /k8s/a/d/f")["chunks"].clone();
    let stored = chunks()[0]["id"].as_u64().unwrap();
    delete("a");
    assert!(restore("a").status.success());
    assert_eq!(chunks()[0]["id"], stored);
    assert_eq!(driver.cluster.admin("volume show /k8s/a")["quota_bytes"], 1 << 30);

    snapshot(&driver, "a");
    delete("a");
    assert!(text(&restore("a").stderr).contains("--to"));
    assert!(restore("a --to /k8s/b").status.success());
    let pod = driver.pod("pod", "b", writer());
    assert_eq!(state(&pod.target.dir), before);
    driver.end(&pod).unwrap();

    for bytes in [2 << 30, 3 << 30] {
        driver.create(claim("twice", bytes));
        delete("twice");
        until("the volume has gone", 30, || {
            (!driver.cluster.tool("volume show /k8s/twice").status.success()).then_some(())
        });
    }
    assert!(restore("twice").status.success());
    assert_eq!(driver.cluster.admin("volume show /k8s/twice")["quota_bytes"], 3_u64 << 30);

    driver.create(of_class("c", 1 << 30, &[("history", "off")]));
    delete("c");
    assert!(text(&restore("c").stderr).contains("volume /k8s/c is not in the trash"));
    assert_eq!(driver.cluster.admin("check")["violations"], serde_json::json!([]));
}

#[test]
fn a_directory_of_a_snapshot_stays_readable_through_crashes() {
    let _turn = turn();
    let Some(driver) = Driver::start("subpath") else { return };
    driver.create(claim("a", 1 << 30));
    let pod = driver.pod("pod", "a", writer());
    fs::create_dir(pod.target.path("sub")).unwrap();
    store(&pod.target.path("sub/f"), 50_000).unwrap();
    driver.end(&pod).unwrap();
    snapshot(&driver, "a");
    for (id, path) in [("a/.snapshots/s", "sub"), ("a", ".snapshots/s/sub")] {
        let pod = driver.pod("pod", id, writer());
        // The bind mount of a subPath holds the directory as this descriptor does.
        let held = File::open(pod.target.path(path)).unwrap();
        let file = format!("/proc/self/fd/{}/f", held.as_raw_fd());
        for _ in 0..2 {
            let restarts = || driver.parts[1].log().matches("crashed and was restarted").count();
            let before = restarts();
            driver.crash_mount();
            until("another process serves", 30, || (restarts() > before).then_some(()));
            assert!(fs::read(&file).unwrap() == noise(1, 50_000), "{id}");
        }
        drop(held);
        driver.end(&pod).unwrap();
    }
}

#[test]
fn a_held_directory_shows_changes_after_a_crash() {
    let _turn = turn();
    let Some(driver) = Driver::start("held") else { return };
    driver.create(claim("a", 1 << 30));
    let outside = driver.cluster.mount("outside");
    fs::create_dir(outside.path("k8s/a/sub")).unwrap();
    outside.unmount();

    let pod = driver.pod("pod", "a", writer());
    let held = File::open(pod.target.path("sub")).unwrap();
    let mode = || Some(held.metadata().ok()?.permissions().mode() & 0o777);
    assert_ne!(mode().unwrap(), 0o711);
    driver.crash_mount();

    let outside = driver.cluster.mount("outside");
    fs::set_permissions(outside.path("k8s/a/sub"), fs::Permissions::from_mode(0o711)).unwrap();
    until("the pod sees the new mode", 30, || (mode() == Some(0o711)).then_some(()));
    drop(held);
    driver.end(&pod).unwrap();
}

/// Maps the ids of `argv[1]` as a runtime does for a pod whose root is 100000 on the node, and
/// creates a file as its user 5.
const WITH_MAPPED_IDS: &str = r#"
import ctypes, os, struct, subprocess, sys, time
libc = ctypes.CDLL(None, use_errno=True)
def call(*words):
    if (done := libc.syscall(*words)) < 0:
        sys.exit(os.strerror(ctypes.get_errno()))
    return done
pod = subprocess.Popen(["unshare", "--user", "cat"], stdin=subprocess.PIPE)
while os.readlink(f"/proc/{pod.pid}/ns/user") == os.readlink("/proc/self/ns/user"):
    time.sleep(0.01)
for name in "uid_map", "gid_map":
    with open(f"/proc/{pod.pid}/{name}", "w") as file:
        file.write("0 100000 65536")
tree = call(428, -100, sys.argv[1].encode(), 1)
users = os.open(f"/proc/{pod.pid}/ns/user", os.O_RDONLY)
call(442, tree, b"", 0x1000, struct.pack("QQQQ", 0x100000, 0, 0, users), 32)
os.setgroups([]), os.setgid(100005), os.setuid(100005)
os.mkdir("dir", dir_fd=tree)
file = os.open("dir/f", os.O_CREAT | os.O_WRONLY, 0o600, dir_fd=tree)
os.write(file, b"mapped"), os.fsync(file)
os.rename("dir/f", "dir/g", src_dir_fd=tree, dst_dir_fd=tree)
print(os.stat("dir/g", dir_fd=tree).st_uid, os.access("closed", os.R_OK, dir_fd=tree))
"#;

#[test]
fn a_class_allows_mounts_with_mapped_ids() {
    let _turn = turn();
    let Some(driver) = Driver::start("mapped") else { return };
    let release = text(rustix::system::uname().release().to_bytes());
    let version = Vec::from_iter(release.split('.').take(2).map(|it| it.parse().unwrap_or(0)));
    if version < vec![6, 12] || !is_installed("user namespaces", "unshare --user python3 -V") {
        return mooseng_proptests::skipped("needs Linux 6.12 and user namespaces");
    }
    driver.create(claim("a", 1 << 30));
    let mapped = |pod: &super::driver::Pod| {
        let mut python = std::process::Command::new("python3");
        python.args(["-c", WITH_MAPPED_IDS]).arg(&pod.target.dir).output().unwrap()
    };
    let plain = driver.pod("plain", "a", writer());
    shell(&plain.target.dir, "install -m 600 /dev/null closed");
    assert_eq!(text(&mapped(&plain).stderr), "Invalid argument\n");
    driver.end(&plain).unwrap();
    let pod = driver.pod("pod", "a", with_options("allow_idmap"));
    let said = mapped(&pod);
    assert_eq!(text(&said.stdout), "100005 False\n", "{said:?}");
    assert_eq!(shell(&pod.target.dir, "stat -c %u:%g dir/g; cat dir/g"), "5:5\nmapped");
    driver.end(&pod).unwrap();
}

#[test]
fn refusals_have_the_codes_of_the_specification() {
    let _turn = turn();
    let Some(driver) = Driver::start("codes") else { return };
    let volume = driver.create(claim("a", 1 << 30));
    driver.create(claim("b", 1 << 30));
    let pod = driver.try_pod("pod", &volume, writer()).unwrap();
    let create = |request| driver.ask("CreateVolume", request).unwrap_err();
    let stage = |options: &str| {
        let NodePublishVolumeRequest { volume_id, staging_target_path, .. } = pod.request.clone();
        let volume_capability = Some(with_options(options));
        let request = NodeStageVolumeRequest {
            volume_id,
            staging_target_path,
            volume_capability,
            ..Default::default()
        };
        driver.ask("NodeStageVolume", request).unwrap_err()
    };
    let read_only = NodePublishVolumeRequest { readonly: true, ..pod.request.clone() };
    for (refusal, code) in [
        (create(of_class("b", 1 << 30, &[("owner", "5:5")])), Code::AlreadyExists),
        (create(clone_of("a", "b")), Code::AlreadyExists),
        (create(of_class("c", 1 << 30, &[("class", "none")])), Code::InvalidArgument),
        (create(clone_of("none", "c")), Code::NotFound),
        (stage("nfsvers=4.1"), Code::InvalidArgument),
        (stage("noexec"), Code::AlreadyExists),
        (stage("ro"), Code::AlreadyExists),
        (driver.ask("NodePublishVolume", read_only).unwrap_err(), Code::AlreadyExists),
        (driver.ask("DeleteVolume", deletion("a")).unwrap_err(), Code::FailedPrecondition),
    ] {
        assert_eq!(refusal.code(), code, "{refusal}");
    }
    store(&pod.target.path("f"), 10).unwrap();
    driver.end(&pod).unwrap();
    driver.ask("DeleteVolume", deletion("a")).unwrap();
}
