//! Keys and tokens that were good once: those of a removed master, of a discarded disk, and a token
//! that was rotated away. A chunkserver is away while the master is removed, and at first reaches
//! only that master. The clocks of new machines are decades off.
//!
//! Checked: no old key or token achieves anything, a mount does not call a master with an old key,
//! and a new master votes only when the administrator says so (O17). The chunkserver that was away
//! serves again, and a master joins that has got a number without a key (O7). Not checked: faults
//! meanwhile (`identity_chaos`).

use mooseng_admission::Admission;
use mooseng_chunkserver::{Chunkserver, ChunkserverConfig, Opener};
use mooseng_core::codec;
use mooseng_core::ids::Uuid;
use mooseng_core::pb::{self, Credential, JoinToken, NodeRole, access_request::Kind};
use mooseng_core::seam::Disk;
use mooseng_core::trust::{Trust, credential};
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_support::files::{make, read};
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::cluster::{CLUSTER, chunkserver_ip, client_ip, master_addresses};
use mooseng_sim_world::disk::{DISK_BYTES, SimDisk};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::newcomers::Identified;
use mooseng_sim_world::{stats, trace};
use mooseng_wire::{Call, Identity, Pool, Role, calls};
use prost::Message;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "old_keys",
    about: "the keys of a removed master and of a discarded disk, and a rotated token, are tried",
    seeds: 4,
    limit: Duration::from_secs(300),
    must_count: &["old keys refused", "files read again"],
    run: |seed| Box::pin(run(seed)),
};

/// Enough for every process to hear of a change.
pub const A_WHILE: Duration = Duration::from_secs(3);
/// 1 January 2100, milliseconds since 1970.
const YEAR_2100_MS: i64 = 4_102_444_800_000;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).masters(3).chunkservers(2).prepare();
    let administrator = Administrator::of(&day.world, &day.cluster, Identified::FromTheStart);
    day.cluster.add(&day.world);
    day.world.step_clock("s1", YEAR_2100_MS - day.world.wall_ms("s1"));
    day.world.step_clock("s2", 1_000 - day.world.wall_ms("s2"));
    day.cluster.form(&day.world).await;
    // The scenario makes its own calls from this machine.
    day.program(1, |_| async {});
    sleep(A_WHILE).await;

    let old = token(&administrator, false).await;
    let new = token(&administrator, true).await;
    token_is_refused(&day, &old).await;
    remove_a_master(&day).await;
    token_is_refused(&day, &new).await;
    let works = day.program(2, |machine| async move {
        let client = machine.mount().await;
        make(&client, "file").await;
        read(&machine.mount().await, "file").await;
    });
    works.ends(CONVERGED, "the chunkservers do not serve").await;
    discard_a_disk(&day, token(&administrator, false).await).await;
    add_a_master(&day, &administrator).await;
}

async fn token(administrator: &Administrator, rotate: bool) -> JoinToken {
    let request = pb::TokenRequest { role: NodeRole::Chunkserver.into(), rotate };
    JoinToken::from_word(&administrator.run(Kind::Token(request)).await.token).expect("a token")
}

pub async fn leader(day: &Day) -> String {
    let leader = day.cluster.get(&day.leader().await).and_then(|raft| raft.leader());
    leader.expect("a leader knows itself").1
}

fn credential_on(disk: &SimDisk) -> Credential {
    Credential::from_text(&disk.written(credential::FILE).expect("a credential")).expect("intact")
}

/// The same key, in the hands of a process that talks to any peer.
fn stolen(credential: Credential) -> Credential {
    Credential { roster: None, ..credential }
}

/// O17: a process with this credential and number gets no answer to the call.
pub async fn fails<C: Call>(
    day: &Day,
    (own, node): (Credential, u64),
    address: String,
    request: C::Request,
) {
    let me = Identity {
        cluster: Some(CLUSTER),
        role: Role::from_pb(own.role()).expect("a role"),
        node,
        incarnation: 1,
    };
    let pool = Pool::with_trust(me, day.world.limits(), Trust::fixed(own));
    let call = async move {
        if pool.call::<C>(&address, &request, Vec::new(), A_WHILE).await.is_ok() {
            violation(
                Oracle::AccessControl,
                format!("{address} has answered {} for a key that lacks this right", C::NAME),
            );
        }
    };
    day.world.run_on("c1", call).await.expect("the machine runs");
    stats::count("old keys refused");
}

async fn token_is_refused(day: &Day, token: &JoinToken) {
    let new = Credential::draw(NodeRole::Chunkserver);
    let request = pb::EnrolRequest {
        role: new.role,
        public_key: new.public_key(),
        token: token.secret.clone(),
        ..Default::default()
    };
    fails::<calls::Enrol>(day, (new, 0), leader(day).await, request).await;
}

async fn remove_a_master(day: &Day) {
    let Day { world, cluster, .. } = day;
    let away = ["s1".to_owned()];
    let leading = day.leader().await;
    let [removed, other] = &day.followers()[..] else {
        unreachable!("three masters have two followers")
    };
    let node = cluster.get(removed).expect("it runs").node();
    let old = credential_on(&world.disks(removed)[0]);
    day.kill(&away);
    // The removed master would otherwise learn the new roster, and pass it on honestly.
    world.cut(std::slice::from_ref(removed), &[leading.clone(), other.clone()]);
    while cluster.remove_master(world, node).await.is_err() {
        sleep(A_WHILE).await;
    }
    world.cut(&away, &[leading, other.clone()]);
    day.restart(&away).await;
    sleep(A_WHILE).await;
    let replica = Some(pb::ReplicaId { chunk: 1, r#gen: 1, shard: 0, data_shards: 1 });
    for server in [1, 2] {
        let address = format!("{}:9422", chunkserver_ip(server));
        let request = pb::DeleteRequest { replica, term: 1 << 40 };
        fails::<calls::Delete>(day, (stolen(old.clone()), node.get()), address, request).await;
    }
    // The removed master would answer, but a process with the new roster does not call it.
    let address =
        master_addresses(3).remove(removed[1..].parse::<usize>().expect("m1, m2 or m3") - 1);
    fails::<calls::Leader>(
        day,
        (credential_on(&world.disks("s2")[0]), 0),
        address,
        pb::LeaderRequest {},
    )
    .await;
    world.join_all();
    let is_signed = || {
        let is_new = credential_on(&world.disks("s1")[0]).issuer != old.issuer;
        is_new
            .then_some(())
            .ok_or("the chunkserver that was away has a certificate of the old root".to_owned())
    };
    within("ms until signed anew", CONVERGED, trace::now_ns(), is_signed).await;
}

async fn discard_a_disk(day: &Day, token: JoinToken) {
    let disks = ["kept", "behind", "discarded"].map(|name| SimDisk::new(name, DISK_BYTES, 1));
    let config = ChunkserverConfig {
        listen: format!("{}:9422", client_ip(1)),
        masters: token.masters.clone(),
        limits: day.world.limits(),
        admission: Some(Admission { token: Some(token), ..Admission::default() }),
        ..ChunkserverConfig::default()
    };
    let handles: Vec<Arc<dyn Disk>> = disks.iter().map(|disk| disk.handle(1)).collect();
    let runs = |config, disks| {
        day.world.run_on("c1", async move {
            let server = Chunkserver::start(config, disks).await.expect("the chunkserver starts");
            sleep(A_WHILE * 2).await;
            let number = server.server_id().expect("the token admits it");
            server.stop().await;
            number.get()
        })
    };
    let server = runs(config.clone(), handles.clone()).await.expect("the machine runs");
    let old = credential_on(&disks[2]);
    let forget_disks = Vec::from_iter(Uuid::from_bytes(&old.disks[2]));
    runs(ChunkserverConfig { forget_disks, ..config.clone() }, handles[..2].to_vec()).await;
    fails::<calls::Heartbeat>(
        day,
        (stolen(old.clone()), server),
        leader(day).await,
        pb::HeartbeatRequest { server, ..Default::default() },
    )
    .await;

    // The second disk has missed the new key, and the first one is mounted only after the start.
    let latest = credential_on(&disks[0]);
    let behind = Credential { serial: latest.serial + 1, ..old };
    credential::Place::on(&handles[1]).store(&behind).expect("the disk works");
    let began_ns = trace::now_ns();
    let opener = Opener(Arc::new(move |dir: &Path| match dir.ends_with("kept") {
        true if trace::now_ns() < began_ns + 500_000_000 => Err("it is not mounted".to_owned()),
        true => Ok(handles[0].clone()),
        false => Ok(handles[1].clone()),
    }));
    let dirs = vec!["kept".into(), "behind".into()];
    runs(ChunkserverConfig { dirs, opener: Some(opener), ..config }, Vec::new()).await;
    if disks[..2].iter().any(|disk| credential_on(disk).key() != latest.key()) {
        violation(
            Oracle::Availability,
            "a disk of a chunkserver has a key that the masters refuse",
        );
    }
}

async fn add_a_master(day: &Day, administrator: &Administrator) {
    let has = |wanted: (usize, usize)| {
        let members =
            day.cluster.leader(&day.world).map(|leader| leader.members()).unwrap_or_default();
        let found = (members.len(), members.iter().filter(|member| member.voter).count());
        (found == wanted)
            .then_some(())
            .ok_or(format!("members and voters are {found:?}, not {wanted:?}"))
    };
    administrator.gives_votes.store(false, Ordering::Relaxed);
    day.cluster.add_master(&day.world, 4);
    if day.world.options.seed.is_multiple_of(2) {
        register_without_key(day, "m4").await;
    }
    within("ms until a master joined", CONVERGED, trace::now_ns(), || has((3, 2))).await;
    sleep(A_WHILE).await;
    if has((3, 3)).is_ok() {
        violation(
            Oracle::AccessControl,
            "a new master votes although no administrator has said so",
        );
    }
    administrator.gives_votes.store(true, Ordering::Relaxed);
    within("ms until a master voted", CONVERGED, trace::now_ns(), || has((3, 3))).await;
}

/// Gives a new master a number before it has its key, as a request does whose reply is lost before
/// the cluster gets its identity.
async fn register_without_key(day: &Day, name: &str) {
    let incarnation = loop {
        let file = day.world.disks(name)[0].written("superblock").unwrap_or_default();
        if let Ok((body, _)) = codec::decode_record(codec::kind::MASTER_SUPERBLOCK, &file) {
            break pb::MasterSuperblock::decode(body).expect("a superblock").incarnation;
        }
        sleep(Duration::from_millis(1)).await;
    };
    let command = pb::RegisterMasterCmd { incarnation, ..Default::default() };
    let proposal = pb::Proposal { kind: Some(pb::proposal::Kind::RegisterMaster(command)) };
    let leader = day.cluster.leader(&day.world).expect("a leader on a calm day");
    leader.propose(proposal).await.expect("a commit on a calm day");
}
