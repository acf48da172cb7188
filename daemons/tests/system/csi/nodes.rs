//! What a node does at a drain and at a rollback, and whom it lets use a claim.

use super::driver::{Driver, capability, claim, with_options};
use super::store;
use crate::common::cluster::mounted;
use crate::common::{noise, pause, turn, until};
use mooseng_csi::pb::volume_capability::access_mode::Mode::{
    MultiNodeMultiWriter, SingleNodeWriter,
};
use mooseng_csi::pb::*;
use rustix::process::Signal;
use std::fs::{self, File};
use std::io::ErrorKind;
use tonic::Code;

#[test]
fn a_pod_is_gone_only_when_its_files_are_durable() {
    let _turn = turn();
    let Some(driver) = Driver::start("drain") else { return };
    driver.create(claim("a", 1 << 30));
    let pod = driver.pod("pod", "a", capability(MultiNodeMultiWriter));
    fs::create_dir(pod.target.path("out")).unwrap();
    store(&pod.target.path("out/first"), 200_000).unwrap();
    let servers = || driver.cluster.chunkservers.iter().flatten();
    let target_path = pod.request.target_path.clone();
    let unpublish = NodeUnpublishVolumeRequest { volume_id: "a".into(), target_path };
    servers().for_each(|server| server.signal(Signal::STOP));
    std::thread::scope(|scope| {
        let job = scope.spawn(|| {
            fs::write(pod.target.path("out/result"), noise(2, 200_000)).unwrap();
            driver.ask("NodeUnpublishVolume", unpublish).unwrap();
        });
        pause(1500);
        let is_gone = job.is_finished();
        servers().for_each(|server| server.signal(Signal::CONT));
        assert!(!is_gone, "the pod has gone while no chunkserver could store its file");
    });
    assert!(fs::read(pod.staged.path("out/result")).unwrap() == noise(2, 200_000));
}

#[test]
fn a_process_that_outlives_its_pod_does_not_block_the_claim() {
    let _turn = turn();
    let Some(driver) = Driver::start("leftover") else { return };
    driver.create(claim("a", 1 << 30));
    let old = driver.pod("old", "a", capability(MultiNodeMultiWriter));
    fs::write(old.target.path("f"), "kept").unwrap();
    let _leftover = File::open(&old.target.dir).unwrap();
    driver.end(&old).unwrap();
    assert!(!mounted(&old.staged.dir));
    let new = driver.pod("new", "a", capability(MultiNodeMultiWriter));
    assert_eq!(fs::read(new.target.path("f")).unwrap(), b"kept");
    driver.end(&new).unwrap();
}

#[test]
fn the_old_parent_gets_the_mounts_back_after_a_rollback() {
    let _turn = turn();
    let Some(driver) = Driver::start("rollback") else { return };
    driver.create(claim("a", 1 << 30));
    let first = driver.pod("first", "a", capability(MultiNodeMultiWriter));
    let mut newer = driver.run("mounts");
    newer.signal(Signal::TERM);
    until("the newer parent has ended", 60, || (!newer.running()).then_some(()));
    store(&first.target.path("f"), 10).unwrap();
    driver.create(claim("b", 1 << 30));
    let second = driver.pod("second", "b", capability(MultiNodeMultiWriter));
    store(&second.target.path("f"), 10).unwrap();
    [first, second].iter().for_each(|pod| driver.end(pod).unwrap());
}

#[test]
fn each_persistent_volume_of_one_handle_gets_its_own_options_or_a_refusal() {
    let _turn = turn();
    let Some(driver) = Driver::start("handle") else { return };
    let volume = driver.create(claim("a", 1 << 30));
    let reader = driver.pod("reader", "a", with_options("ro"));
    let writer = driver.pod("writer", "a", capability(MultiNodeMultiWriter));
    let later = driver.pod("later", "a", with_options("ro"));
    fs::create_dir(writer.target.path("part")).unwrap();
    for pod in [&reader, &later] {
        assert_eq!(
            store(&pod.target.path("f"), 1).unwrap_err().kind(),
            ErrorKind::ReadOnlyFilesystem
        );
    }
    let refusal = driver.try_pod("part", &volume, with_options("subdir=part")).err().unwrap();
    assert!(refusal.message().contains("subPath"), "{refusal}");
    assert!(driver.end(&reader).is_err() && driver.end(&writer).is_err());
    driver.end(&later).unwrap();
}

#[test]
fn only_one_node_has_a_claim_that_is_read_write_once() {
    let _turn = turn();
    let Some(mut driver) = Driver::start("once") else { return };
    let once = || capability(SingleNodeWriter);
    let request = CreateVolumeRequest { volume_capabilities: vec![once()], ..claim("a", 1 << 30) };
    let volume = driver.create(request);
    let first = driver.try_pod("first", &volume, once()).unwrap();
    let beside = driver.try_pod("beside", &volume, once()).unwrap();
    driver.change_node();
    let refusal = driver.try_pod("second", &volume, once()).err().unwrap();
    assert_eq!(refusal.code(), Code::FailedPrecondition, "{refusal}");
    store(&first.target.path("f"), 10).unwrap();
    assert!(driver.end(&beside).is_err());
    driver.end(&first).unwrap();
    let second = driver.try_pod("second", &volume, once()).unwrap();
    assert_eq!(second.target.path("f").metadata().unwrap().len(), 10);
    driver.end(&second).unwrap();
}
