//! Runs the cluster of the racing programs, and injects its faults. All processes share one loopback
//! interface. Each master and mount has a group of its own, by which the firewall tells their sockets
//! apart.

use super::process::Root;
use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::{Daemon, pause};
use mooseng_proptests::racing::{KILLED_MOUNT, MOUNTS};
use mooseng_proptests::{Draw, SplitMix};
use rustix::process::{Gid, Signal};
use std::process::Command;

const MASTERS: usize = 3;
const FIRST_MASTER_GROUP: usize = 7000;
const FIRST_MOUNT_GROUP: usize = 7100;
/// The threads that a mount has on a machine with 32 cores.
const CORES: u64 = 32;

/// Which packets of a process vanish.
#[derive(Clone, Copy, Debug)]
enum Direction {
    Out,
    In,
    Both,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    CutMount(Direction),
    PauseMount,
    KillMount,
    /// The mount is cut off first, so that it has something to lose.
    EvictMount,
    CutLeader(Direction),
    PauseLeader,
    KillLeader,
    KillChunkserver,
}

const FAULTS: [Fault; 12] = [
    Fault::CutMount(Direction::Both),
    Fault::KillLeader,
    Fault::EvictMount,
    Fault::CutLeader(Direction::In),
    Fault::KillMount,
    Fault::PauseMount,
    Fault::CutMount(Direction::In),
    Fault::PauseLeader,
    Fault::KillChunkserver,
    Fault::CutLeader(Direction::Out),
    Fault::CutMount(Direction::Out),
    Fault::CutLeader(Direction::Both),
];

pub struct Nemesis<'a> {
    /// Dropped before the cluster.
    mounts: [Option<Mount>; MOUNTS],
    cluster: Cluster,
    roots: &'a [Root; MOUNTS],
    rng: SplitMix,
    pub faults: usize,
}

fn nft(script: &str) {
    assert!(Command::new("nft").arg(script).status().unwrap().success(), "{script}");
}

/// Starts processes in this group.
fn in_group<T>(group: usize, start: impl FnOnce() -> T) -> T {
    rustix::thread::set_thread_gid(Gid::from_raw(group as u32)).unwrap();
    let started = start();
    rustix::thread::set_thread_gid(Gid::ROOT).unwrap();
    started
}

/// Drops packets of the connections that the group has opened, and of those to this port.
fn cut(group: usize, port: Option<&str>, direction: Direction) {
    let [out, back] = [
        format!("ct mark {group} ct direction original"),
        format!("ct mark {group} ct direction reply"),
    ];
    let mut sent = vec![out];
    let mut received = vec![back];
    sent.extend(port.map(|port| format!("tcp sport {port}")));
    received.extend(port.map(|port| format!("tcp dport {port}")));

    let dropped = match direction {
        Direction::Out => sent,
        Direction::In => received,
        Direction::Both => [sent, received].concat(),
    };
    dropped.iter().for_each(|packets| nft(&format!("add rule ip test cuts {packets} drop")));
}

fn stop_for(daemon: &Option<Daemon>, ms: u64) {
    let daemon = daemon.as_ref().expect("it runs");
    daemon.signal(Signal::STOP);
    pause(ms);
    daemon.signal(Signal::CONT);
}

impl<'a> Nemesis<'a> {
    /// Must be called in a network namespace of the test's own.
    pub fn start(roots: &'a [Root; MOUNTS], rng: SplitMix) -> Nemesis<'a> {
        nft("add table ip test; \
             add chain ip test marks { type filter hook output priority 0; }; \
             add chain ip test cuts { type filter hook input priority 0; }");
        for group in (0..MASTERS)
            .map(|at| FIRST_MASTER_GROUP + at)
            .chain((0..MOUNTS).map(|at| FIRST_MOUNT_GROUP + at))
        {
            nft(&format!(
                "add rule ip test marks meta skgid {group} ct state new ct mark set {group}"
            ));
        }

        let options = Options::new(MASTERS, 3).limit("network_threads", CORES / 2);
        let cluster = Cluster::start("racing", options);
        let mut nemesis = Nemesis { mounts: Default::default(), cluster, roots, rng, faults: 0 };

        (0..MASTERS).for_each(|master| nemesis.restart_master(master, 0));
        nemesis.cluster.wait_until_up();
        (0..MOUNTS).for_each(|mount| nemesis.start_mount(mount));
        nemesis
    }

    pub fn mounts(&self) -> impl Iterator<Item = &Mount> {
        self.mounts.iter().flatten()
    }

    fn restart_master(&mut self, master: usize, after_ms: u64) {
        self.cluster.masters[master].take().expect("it runs").kill();
        pause(after_ms);
        in_group(FIRST_MASTER_GROUP + master, || self.cluster.start_master(master));
    }

    /// Kills the mount if it runs, and starts a new one.
    fn start_mount(&mut self, index: usize) {
        let mut root = self.roots[index].write().unwrap();
        if let Some(old) = self.mounts[index].take() {
            old.kill();
        }

        let name = format!("mount{index}-{}", self.faults);
        let args = [&self.cluster.masters_flag(), "--threads", &CORES.to_string()];
        let mount = in_group(FIRST_MOUNT_GROUP + index, || self.cluster.mount_with(&name, &args));
        root.clone_from(&mount.dir);
        self.mounts[index] = Some(mount);
    }

    /// Injects the next fault, ends it, and lets the programs work for a moment. Half of the faults
    /// last long enough to end a session that another mount waits for.
    pub fn strike(&mut self) {
        pause(1_000 + self.rng.below(2_000));
        let fault = FAULTS[self.faults % FAULTS.len()];
        let is_long = self.faults == 0 || self.rng.chance(1, 2);
        let ms = if is_long { 12_000 } else { 500 } + self.rng.below(3_000);
        let mount = self.rng.below(MOUNTS as u64) as usize;
        let leader = self.cluster.leader();
        self.faults += 1;
        println!("{fault:?} for {ms} ms; mount {mount}, leader {leader}");

        match fault {
            Fault::CutMount(direction) => {
                cut(FIRST_MOUNT_GROUP + mount, None, direction);
                pause(ms);
            }
            Fault::PauseMount => stop_for(&self.mounts[mount].as_ref().unwrap().daemon, ms),
            Fault::KillMount => self.start_mount(KILLED_MOUNT),
            Fault::EvictMount => self.evict(mount),
            Fault::CutLeader(direction) => {
                let address = self.cluster.master_address(leader);
                cut(FIRST_MASTER_GROUP + leader, address.rsplit(':').next(), direction);
                pause(ms);
            }
            Fault::PauseLeader => stop_for(&self.cluster.masters[leader], ms),
            Fault::KillLeader => self.restart_master(leader, ms / 4),
            Fault::KillChunkserver => {
                self.cluster.chunkservers[mount].take().unwrap().kill();
                pause(ms / 4);
                self.cluster.start_chunkserver(mount);
            }
        }
        nft("flush chain ip test cuts");
    }

    fn evict(&self, mount: usize) {
        let dir = &self.mounts[mount].as_ref().unwrap().dir;
        let listed = self.cluster.admin("mounts");
        let is_it = |one: &&serde_json::Value| one["dir"].as_str() == dir.to_str();
        // A mount that has just got a new session may not have named its directory yet.
        let Some(found) = listed.as_array().unwrap().iter().find(is_it) else { return };

        cut(FIRST_MOUNT_GROUP + mount, None, Direction::Out);
        // Each spooler renames a file meanwhile.
        pause(3_000);
        self.cluster.tool(&format!("mounts evict {}", found["mount"]));
    }
}
