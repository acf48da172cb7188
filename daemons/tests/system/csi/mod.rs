//! The driver for Kubernetes over its sockets, with real mounts. `daemons/packaging/kubernetes/trial` has a real node.

mod driver;

use crate::common::cluster::mounted;
use crate::common::{noise, one_line, text, tree, turn, until};
use driver::{Driver, claim, usage};
use mooseng_daemons::csi::pb::*;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use tonic::Code;

fn id(id: &str) -> Id {
    Id { id: id.into() }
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
    let (_turn, Some(driver)) = (turn(), Driver::start("claim")) else { return };
    driver.ask("CreateVolume", claim("a", 1 << 20)).unwrap();
    assert_eq!(
        driver.ask("CreateVolume", claim("a", 2 << 20)).unwrap_err().code(),
        Code::AlreadyExists
    );
    let wrong = NewVolume { parameters: [("clas".into(), "x".into())].into(), ..claim("b", 1) };
    assert!(driver.ask("CreateVolume", wrong).unwrap_err().message().contains("class, history"));
    let of_group =
        Use { mount: Some(Mount { group: "77".into(), options: Vec::new() }), ..usage(5) };
    let (writer, reader) =
        (driver.pod("writer", "a", of_group), driver.pod("reader", "a", usage(3)));
    assert_eq!(
        store(&writer.target.path("f"), 3 << 20).unwrap_err().kind(),
        io::ErrorKind::QuotaExceeded
    );
    driver
        .ask(
            "ControllerExpandVolume",
            Expansion { volume: "a".into(), size: claim("", 8 << 20).size },
        )
        .unwrap();
    until("the claim has grown", 10, || store(&writer.target.path("f"), 3 << 20).ok());
    assert_eq!(
        reader.target.path("f").metadata().map(|it| (it.len(), it.gid())).unwrap(),
        (3 << 20, 77)
    );
    assert_eq!(
        store(&reader.target.path("g"), 1).unwrap_err().kind(),
        io::ErrorKind::ReadOnlyFilesystem
    );
    let place = Place { volume: "a".into(), path: writer.request.target.clone() };
    until("the figures follow", 10, || {
        let Figure { total, used, .. } =
            driver.call::<_, Figures>("NodeGetVolumeStats", place.clone()).unwrap().all[0];
        ((total, used) == (8 << 20, 3 << 20)).then_some(())
    });

    driver.ask("CreateVolume", claim("b", 1 << 20)).unwrap();
    let confused = Publication { volume: "b".into(), ..writer.request.clone() };
    assert_eq!(driver.ask("NodePublishVolume", confused).unwrap_err().code(), Code::AlreadyExists);
    assert_eq!(driver.end(&writer).unwrap_err().code(), Code::FailedPrecondition);
    driver.end(&reader).unwrap();
    assert!(!mounted(&reader.staged.dir) && !reader.target.dir.exists());
    // The kubelet may believe that the volume is still staged.
    driver.ask("NodePublishVolume", writer.request.clone()).unwrap();
    assert!(writer.target.path("f").exists());
    driver.end(&writer).unwrap();
    driver.ask("DeleteVolume", id("a")).unwrap();
    assert_eq!(driver.call::<_, Volumes>("ListVolumes", Listing::default()).unwrap().all.len(), 1);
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
        assert!(one_line("mooseng", &args, 1).contains("manages only"), "{words}");
    }
}

#[test]
fn a_snapshot_outlives_its_claim_and_becomes_others() {
    let (_turn, Some(driver)) = (turn(), Driver::start("restore")) else { return };
    driver.ask("CreateVolume", claim("a", 1 << 30)).unwrap();
    let first = driver.pod("first", "a", usage(5));
    tree::make(&first.target.dir, 60);
    shell(
        &first.target.dir,
        "mkdir -m 2750 d; echo x > d/f; ln d/f g; chown 5:6 d g; chmod 4711 g; truncate -s 5M holes; touch -d 2001-02-03 d g",
    );
    let state = |dir: &Path| {
        (tree::hash(dir), shell(dir, "find . -printf '%p %M %U %G %n %T@ %l\\n' | sort"))
    };
    let taken: OneSnapshot = driver
        .call("CreateSnapshot", NewSnapshot { volume: "a".into(), name: "s".into() })
        .unwrap();
    let (before, snapshot) = (state(&first.target.dir), id(&taken.snapshot.unwrap().id));
    let of_volume = Some(Source { volume: Some(id("a")), snapshot: None });
    driver.ask("CreateVolume", NewVolume { source: of_volume, ..claim("clone", 1 << 30) }).unwrap();
    fs::write(first.target.path("g"), "later").unwrap();
    driver.end(&first).unwrap();
    driver.ask("DeleteVolume", id("a")).unwrap();
    let outside = driver.cluster.mount("outside");
    assert_eq!(
        store(&outside.path("k8s/a/late"), 1).unwrap_err().kind(),
        io::ErrorKind::ReadOnlyFilesystem
    );
    assert!(
        one_line("mooseng", &["--credential", &driver.credential, "volume", "create", "/k8s/a"], 1)
            .contains("was removed")
    );

    let source = Some(Source { snapshot: Some(snapshot.clone()), volume: None });
    let restore = |name, bytes, mode| {
        driver.ask(
            "CreateVolume",
            NewVolume { source: source.clone(), uses: vec![usage(mode)], ..claim(name, bytes) },
        )
    };
    assert_eq!(restore("small", 100, 5).unwrap_err().code(), Code::OutOfRange);
    restore("restored", 1 << 30, 5).unwrap();
    restore("view", 1 << 30, 3).unwrap();
    assert_eq!(
        driver.ask("DeleteSnapshot", snapshot.clone()).unwrap_err().code(),
        Code::FailedPrecondition
    );
    let of_view = Some(Source { volume: Some(id("view")), snapshot: None });
    driver.ask("CreateVolume", NewVolume { source: of_view, ..claim("second", 1 << 30) }).unwrap();
    for (name, mode) in [("clone", 5), ("second", 5), ("restored", 5), ("view", 3)] {
        let pod = driver.pod(name, name, usage(mode));
        assert_eq!(state(&pod.target.dir), before, "{name}");
        assert_eq!(fs::write(pod.target.path("g"), name).is_ok(), mode == 5);
        driver.end(&pod).unwrap();
        driver.ask("DeleteVolume", id(name)).unwrap();
    }
    driver.ask("DeleteSnapshot", snapshot).unwrap();
    until("all volumes have gone", 30, || {
        (driver.cluster.admin("volume list").as_array().unwrap().len() == 1).then_some(())
    });
}

#[test]
fn a_pod_outlives_each_process_of_the_driver() {
    let (_turn, Some(mut driver)) = (turn(), Driver::start("outlive")) else { return };
    driver.ask("CreateVolume", claim("a", 1 << 30)).unwrap();
    let (pod, outside) = (driver.pod("pod", "a", usage(5)), driver.cluster.mount("outside"));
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

    let children =
        |parent: u32| shell(Path::new("/proc"), &format!("cat {parent}/task/*/children || true"));
    until("the node's driver has the connection", 10, || {
        shell(Path::new("/proc"), &format!("ls -l {}/fd || true", driver.parts[1].pid()))
            .contains("/dev/fuse")
            .then_some(())
    });
    file.write_all(b"3").unwrap();
    kill_process(
        Pid::from_raw(children(driver.parts[2].pid()).trim().parse().unwrap()).unwrap(),
        Signal::KILL,
    )
    .unwrap();
    until("new opens work", 30, || store(&pod.target.path("new"), 10).ok());
    assert_eq!(file.sync_all().unwrap_err().raw_os_error(), Some(libc::EIO));
    assert!(fs::read(pod.target.path("f")).unwrap().starts_with(b"12"));
    until("the lock has ended", 30, || {
        File::open(outside.path("k8s/a/f")).unwrap().try_lock().ok()
    });
    drop(file);
    driver.end(&pod).unwrap();
}
