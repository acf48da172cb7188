//! The driver for Kubernetes over its sockets, with real mounts.
//! `daemons/packaging/kubernetes/trial` has real nodes.

mod charts;
mod claims;
mod driver;
mod nodes;
mod operators;

use crate::common::cluster::mounted;
use crate::common::{noise, one_line, text, tree, turn, until};
use driver::{Driver, capability, claim, of_group};
use mooseng_csi::pb::volume_capability::access_mode::Mode::{
    MultiNodeMultiWriter, MultiNodeReaderOnly,
};
use mooseng_csi::pb::volume_content_source::{SnapshotSource, Type as Source, VolumeSource};
use mooseng_csi::pb::*;
use rustix::process::Signal;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use tonic::Code;

fn deletion(volume_id: &str) -> DeleteVolumeRequest {
    DeleteVolumeRequest { volume_id: volume_id.into() }
}

/// A claim of 1 GiB that gets the files of another volume.
fn clone_of(volume_id: &str, name: &str) -> CreateVolumeRequest {
    let source = Source::Volume(VolumeSource { volume_id: volume_id.into() });
    let volume_content_source = Some(VolumeContentSource { r#type: Some(source) });
    CreateVolumeRequest { volume_content_source, ..claim(name, 1 << 30) }
}

fn store(path: &Path, len: usize) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(&noise(1, len)).and_then(|()| file.sync_all())
}

fn shell(dir: &Path, line: &str) -> String {
    let output =
        std::process::Command::new("bash").args(["-ec", line]).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    text(&output.stdout)
}

#[test]
fn pods_share_a_claim_within_its_size() {
    let _turn = turn();
    let Some(driver) = Driver::start("claim") else { return };
    driver.ask("CreateVolume", claim("a", 1 << 20)).unwrap();
    assert_eq!(
        driver.ask("CreateVolume", claim("a", 2 << 20)).unwrap_err().code(),
        Code::AlreadyExists
    );
    let wrong =
        CreateVolumeRequest { parameters: [("clas".into(), "x".into())].into(), ..claim("b", 1) };
    assert!(driver.ask("CreateVolume", wrong).unwrap_err().message().contains("class, history"));
    let writer = driver.pod("writer", "a", of_group("77"));
    let reader = driver.pod("reader", "a", capability(MultiNodeReaderOnly));
    assert_eq!(
        store(&writer.target.path("f"), 3 << 20).unwrap_err().kind(),
        io::ErrorKind::QuotaExceeded
    );
    let capacity_range = claim("", 8 << 20).capacity_range;
    let expansion = ControllerExpandVolumeRequest { volume_id: "a".into(), capacity_range };
    driver.ask("ControllerExpandVolume", expansion).unwrap();
    until("the claim has grown", 10, || store(&writer.target.path("f"), 3 << 20).ok());
    assert_eq!(
        reader.target.path("f").metadata().map(|it| (it.len(), it.gid())).unwrap(),
        (3 << 20, 77)
    );
    assert_eq!(
        store(&reader.target.path("g"), 1).unwrap_err().kind(),
        io::ErrorKind::ReadOnlyFilesystem
    );
    let request = NodeGetVolumeStatsRequest {
        volume_id: "a".into(),
        volume_path: writer.request.target_path.clone(),
    };
    until("the figures follow", 10, || {
        let stats: NodeGetVolumeStatsResponse =
            driver.call("NodeGetVolumeStats", request.clone()).unwrap();
        let VolumeUsage { total, used, .. } = stats.usage[0];
        ((total, used) == (8 << 20, 3 << 20)).then_some(())
    });

    driver.ask("CreateVolume", claim("b", 1 << 20)).unwrap();
    let confused = NodePublishVolumeRequest { volume_id: "b".into(), ..writer.request.clone() };
    assert_eq!(driver.ask("NodePublishVolume", confused).unwrap_err().code(), Code::AlreadyExists);
    assert_eq!(driver.end(&writer).unwrap_err().code(), Code::FailedPrecondition);
    driver.end(&reader).unwrap();
    assert!(!mounted(&reader.staged.dir) && !reader.target.dir.exists());
    // The kubelet may believe that the volume is still staged.
    driver.ask("NodePublishVolume", writer.request.clone()).unwrap();
    assert!(writer.target.path("f").exists());
    driver.end(&writer).unwrap();
    driver.ask("DeleteVolume", deletion("a")).unwrap();
    let listed: ListVolumesResponse =
        driver.call("ListVolumes", ListVolumesRequest::default()).unwrap();
    assert_eq!(listed.entries.len(), 1);
    assert_eq!(driver.cluster.admin("export list").as_array().unwrap().len(), 1);
    for words in [
        "status",
        "volume create /other",
        "volume clone / /k8s/all",
        "volume remove -r /k8s",
        "export remove k8s",
    ] {
        let args = Vec::from_iter(
            ["--credential", &driver.credential].into_iter().chain(words.split(' ')),
        );
        assert!(one_line("mooseng", &args, 1).contains("can only manage"), "{words}");
    }
}

#[test]
fn a_snapshot_outlives_its_claim_and_becomes_others() {
    let _turn = turn();
    let Some(driver) = Driver::start("restore") else { return };
    driver.ask("CreateVolume", claim("a", 1 << 30)).unwrap();
    let first = driver.pod("first", "a", capability(MultiNodeMultiWriter));
    tree::make(&first.target.dir, 60);
    shell(
        &first.target.dir,
        "mkdir -m 2750 d; echo x > d/f; ln d/f g; chown 5:6 d g; chmod 4711 g; truncate -s 5M holes; touch -d 2001-02-03 d g",
    );
    let state = |dir: &Path| {
        (tree::hash(dir), shell(dir, "find . -printf '%p %M %U %G %n %T@ %l\\n' | sort"))
    };
    let request = CreateSnapshotRequest { source_volume_id: "a".into(), name: "s".into() };
    let taken: CreateSnapshotResponse = driver.call("CreateSnapshot", request).unwrap();
    let before = state(&first.target.dir);
    let snapshot_id = taken.snapshot.unwrap().snapshot_id;
    driver.ask("CreateVolume", clone_of("a", "clone")).unwrap();
    fs::write(first.target.path("g"), "later").unwrap();
    driver.end(&first).unwrap();
    driver.ask("DeleteVolume", deletion("a")).unwrap();
    let outside = driver.cluster.mount("outside");
    assert_eq!(
        store(&outside.path("k8s/a/late"), 1).unwrap_err().kind(),
        io::ErrorKind::ReadOnlyFilesystem
    );
    assert!(
        one_line("mooseng", &["--credential", &driver.credential, "volume", "create", "/k8s/a"], 1)
            .contains("was removed")
    );

    let source = Source::Snapshot(SnapshotSource { snapshot_id: snapshot_id.clone() });
    let restore = |name, bytes, mode| {
        let request = CreateVolumeRequest {
            volume_content_source: Some(VolumeContentSource { r#type: Some(source.clone()) }),
            volume_capabilities: vec![capability(mode)],
            ..claim(name, bytes)
        };
        driver.ask("CreateVolume", request)
    };
    assert_eq!(restore("small", 100, MultiNodeMultiWriter).unwrap_err().code(), Code::OutOfRange);
    restore("restored", 1 << 30, MultiNodeMultiWriter).unwrap();
    restore("view", 1 << 30, MultiNodeReaderOnly).unwrap();
    let snapshot = DeleteSnapshotRequest { snapshot_id };
    assert_eq!(
        driver.ask("DeleteSnapshot", snapshot.clone()).unwrap_err().code(),
        Code::FailedPrecondition
    );
    driver.ask("CreateVolume", clone_of("view", "second")).unwrap();
    for (name, mode) in [
        ("clone", MultiNodeMultiWriter),
        ("second", MultiNodeMultiWriter),
        ("restored", MultiNodeMultiWriter),
        ("view", MultiNodeReaderOnly),
    ] {
        let pod = driver.pod(name, name, capability(mode));
        assert_eq!(state(&pod.target.dir), before, "{name}");
        assert_eq!(fs::write(pod.target.path("g"), name).is_ok(), mode == MultiNodeMultiWriter);
        driver.end(&pod).unwrap();
        driver.ask("DeleteVolume", deletion(name)).unwrap();
    }
    driver.ask("DeleteSnapshot", snapshot).unwrap();
    until("all volumes have gone", 30, || {
        (driver.cluster.admin("volume list").as_array().unwrap().len() == 1).then_some(())
    });
}

#[test]
fn a_pod_outlives_each_process_of_the_driver() {
    let _turn = turn();
    let Some(mut driver) = Driver::start("outlive") else { return };
    driver.ask("CreateVolume", claim("a", 1 << 30)).unwrap();
    let pod = driver.pod("pod", "a", capability(MultiNodeMultiWriter));
    let outside = driver.cluster.mount("outside");
    let mut file = File::create(pod.target.path("f")).unwrap();
    file.lock().unwrap();
    driver.parts.remove(1).kill();
    file.write_all(b"1").unwrap();
    let mut old = driver.parts.remove(1);
    old.signal(Signal::TERM);
    driver.parts.extend([driver.run("node"), driver.run("mounts")]);
    until("the old mounts have ended", 30, || (!old.running()).then_some(()));
    file.write_all(b"2").and_then(|()| file.sync_all()).unwrap();
    assert!(File::open(outside.path("k8s/a/f")).unwrap().try_lock().is_err());

    file.write_all(b"3").unwrap();
    driver.crash_mount();
    until("new opens work", 30, || store(&pod.target.path("new"), 10).ok());
    assert_eq!(file.sync_all().unwrap_err().raw_os_error(), Some(libc::EIO));
    assert!(fs::read(pod.target.path("f")).unwrap().starts_with(b"12"));
    until("the lock has ended", 30, || {
        File::open(outside.path("k8s/a/f")).unwrap().try_lock().ok()
    });
    drop(file);
    driver.end(&pod).unwrap();
}
