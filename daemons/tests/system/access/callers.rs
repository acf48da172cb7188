//! Every call with every kind of peer. What the list in docs/internals/protocol.md does not allow
//! is refused and changes nothing.

use crate::common::cluster::{Cluster, Options};
use crate::common::identity::{credential, pool};
use crate::common::{json, noise, pause, turn, until};
use mooseng_core::limits::Limits;
use mooseng_core::pb::{self, Credential, NodeRole, admin_call::Call as Command};
use mooseng_wire::{Call, CallError, Identity, Pool, RefusalCode, Role, calls};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

const DEADLINE: Duration = Duration::from_secs(10);
const MOUNTS: [&str; 3] = ["owner", "read-only", "other volume"];

/// A cluster with a file in a volume, and one peer of each kind.
struct Trial {
    peers: Vec<(&'static str, Arc<Pool>)>,
    tried: BTreeSet<u16>,
    runtime: Runtime,
    cluster: Cluster,
}

fn is_refusal(error: &CallError) -> bool {
    error.is_unproven()
        || matches!(error, CallError::Refused(refusal) if refusal.code == RefusalCode::Denied)
}

impl Trial {
    fn new() -> Trial {
        // The leader's checks would commit events and samples.
        let options =
            Options::new(1, 1).limit("session_ttl_ms", 600_000).limit("check_period_ms", 0);
        let cluster = Cluster::start("callers", options);
        cluster.join_master("removed");
        for words in ["class create default 1+0", "volume create /a", "volume create /b"] {
            cluster.admin(words);
        }
        let dir = cluster.temp.path();
        json("mooseng", &["--json", "init", "--data", &dir.join("foreign").to_string_lossy()]);
        let of_daemon =
            |name: &str, node| pool(&credential(dir.join(name).join("credential")), node);
        let of_export = |name, flags| pool(&credential(cluster.export(name, flags)), 0);
        let in_clear = Identity { cluster: None, role: Role::Master, node: 1, incarnation: 1 };
        let peers = vec![
            ("no certificate", Pool::new(in_clear, Arc::new(Limits::production()))),
            (
                "own certificate",
                pool(
                    &Credential { export: "owner".into(), ..Credential::draw(NodeRole::Client) },
                    0,
                ),
            ),
            ("other cluster", of_daemon("foreign", 1)),
            ("removed master", of_daemon("removed", 2)),
            ("owner", of_export("owner", "--volume /a --root")),
            ("read-only", of_export("reader", "--volume /a --ro")),
            ("other volume", of_export("other", "--volume /b --root")),
            ("chunkserver", of_daemon("chunkserver0", 1)),
            ("master", of_daemon("master0", 1)),
        ];
        let mount = cluster.mount("mount");
        std::fs::write(mount.path("a/file"), noise(1, 100_000)).unwrap();
        mount.unmount();
        Trial { peers, tried: BTreeSet::new(), runtime: Runtime::new().unwrap(), cluster }
    }

    fn call<C: Call>(&self, who: &str, request: &C::Request) -> Result<C::Reply, CallError> {
        let is_data = C::METHOD >= calls::Append::METHOD;
        let address = if is_data {
            self.cluster.chunkserver_address(0)
        } else {
            self.cluster.master_address(0)
        };
        let pool = &self.peers.iter().find(|(name, _)| *name == who).expect("a peer").1;
        self.runtime
            .block_on(pool.call::<C>(&address, request, Vec::new(), DEADLINE))
            .map(|(reply, _)| reply)
    }

    /// All peers but these are refused.
    fn none_but<C: Call>(&mut self, allowed: &[&str], request: C::Request) {
        self.tried.insert(C::METHOD);
        for (who, _) in self.peers.iter().filter(|(who, _)| !allowed.contains(who)) {
            let answer = self.call::<C>(who, &request).map(drop);
            assert!(answer.as_ref().is_err_and(is_refusal), "{} by {who}: {answer:?}", C::NAME);
        }
    }

    /// Exactly these peers get as far as the handler. The request must be harmless.
    fn only<C: Call>(&mut self, allowed: &[&str], request: C::Request) {
        for who in allowed {
            let answer = self.call::<C>(who, &request).map(drop);
            let is_answered = matches!(answer, Ok(()) | Err(CallError::Refused(_)));
            assert!(
                is_answered && !answer.as_ref().is_err_and(is_refusal),
                "{} by {who}: {answer:?}",
                C::NAME
            );
        }
        self.none_but::<C>(allowed, request);
    }

    fn extents(&self, who: &str, inode: u64) -> Result<pb::QueryResult, CallError> {
        let query =
            pb::query::Query::Extents(pb::ExtentsQuery { inode, limit: 1, ..Default::default() });
        Ok(self
            .call::<calls::Query>(
                who,
                &pb::QueryRequest { session: 0, queries: vec![query.into()], ..Default::default() },
            )?
            .results
            .remove(0))
    }

    /// A read of the file's first block, with the ticket that this peer gets.
    fn read_of(&self, who: &str, inode: u64) -> pb::ReadRequest {
        let Some(pb::query_result::Result::Extents(found)) =
            self.extents(who, inode).unwrap().result
        else {
            panic!("{who} gets no extents")
        };
        let chunk = found.chunks[0].chunk.as_ref().unwrap();
        let replica = Some(pb::ReplicaId {
            chunk: chunk.id,
            r#gen: chunk.replicas[0].r#gen,
            shard: 0,
            data_shards: 1,
        });
        pb::ReadRequest {
            replica,
            offset: 0,
            len: 4096,
            ticket: found.chunks[0].servers[0].ticket.clone(),
            further: Vec::new(),
        }
    }

    fn open(&self, who: &str, client_nonce: u64) -> u64 {
        let request = pb::OpenSessionRequest {
            client_nonce,
            host: who.to_owned(),
            leases: true,
            acls: true,
            ..Default::default()
        };
        self.call::<calls::OpenSession>(who, &request).unwrap().session
    }

    fn applied(&self) -> u64 {
        self.cluster.status()["applied_index"].as_u64().unwrap()
    }
}

fn truncation(session: u64, inode: u64) -> pb::Batch {
    let op =
        Some(pb::op::Op::Setattr(pb::SetattrOp { inode, size: Some(0), ..Default::default() }));
    pb::Batch {
        session,
        first_seq: 1,
        acked_seq: 0,
        ops: vec![pb::Op { op, ..Default::default() }],
        settles: false,
    }
}

#[test]
fn each_call_is_answered_only_for_those_who_may_make_it() {
    let _turn = turn();
    let mut trial = Trial::new();
    let inode = trial.cluster.admin("file info /a/file")["inode"].as_u64().unwrap();
    for (nonce, who, errno) in [(1, "read-only", libc::EROFS), (2, "other volume", libc::ESTALE)] {
        let reply =
            trial.call::<calls::SubmitBatch>(who, &truncation(trial.open(who, nonce), inode));
        assert_eq!(reply.unwrap().results[0].errno, errno, "{who}");
    }
    assert_eq!(trial.extents("other volume", inode).unwrap().errno, libc::ESTALE);
    let session = trial.open("owner", 3);
    let before = until("the cluster is idle", 30, || {
        let first = trial.applied();
        // The leader sums directories up once a second.
        pause(2_000);
        (trial.applied() == first).then_some(first)
    });
    calls_of_mounts(&mut trial, session, inode);
    calls_of_daemons(&mut trial);
    calls_to_chunkservers(&mut trial, inode);
    assert_eq!(
        trial.tried,
        calls::all().map(|(method, _)| method).collect(),
        "every call was tried"
    );
    assert_eq!(trial.applied(), before, "no call has reached the log");
    let mount = trial.cluster.mount("mount");
    assert!(std::fs::read(mount.path("a/file")).unwrap() == noise(1, 100_000));

    // When the commands return, the rights have ended.
    let read = trial.read_of("owner", inode);
    let began = Instant::now();
    trial.cluster.admin("export remove reader");
    assert!(trial.extents("read-only", inode).is_err_and(|error| is_refusal(&error)));
    let removed = began.elapsed();
    trial.call::<calls::Read>("owner", &read).expect("the ticket is still good");
    trial.cluster.admin("export remove owner --now");
    trial.none_but::<calls::Read>(&[], read);
    eprintln!(
        "export remove: metadata after {removed:?}, data with --now after {:?}",
        began.elapsed() - removed
    );
}

fn calls_of_mounts(trial: &mut Trial, session: u64, inode: u64) {
    let owner = &["owner"];
    trial.only::<calls::OpenSession>(&MOUNTS, Default::default());
    trial.none_but::<calls::OpenSession>(
        &MOUNTS,
        pb::OpenSessionRequest { client_nonce: 9, leases: true, ..Default::default() },
    );
    trial.none_but::<calls::SubmitBatch>(owner, truncation(session, inode));
    trial.none_but::<calls::SubmitBatch>(&[], truncation(session + 1, inode));
    trial.only::<calls::Query>(&MOUNTS, Default::default());
    trial.only::<calls::Servers>(&MOUNTS, Default::default());
    trial.only::<calls::Query>(
        owner,
        pb::QueryRequest { session, queries: Vec::new(), ..Default::default() },
    );
    trial.only::<calls::Keepalive>(owner, pb::KeepaliveRequest { session });
    trial.none_but::<calls::CloseSession>(owner, pb::CloseSessionRequest { session });
    trial.only::<calls::OpenChunk>(owner, pb::OpenChunkRequest { session, ..Default::default() });
    trial.only::<calls::ReportChunk>(
        owner,
        pb::ReportChunkRequest { session, ..Default::default() },
    );
    trial.only::<calls::Watch>(owner, pb::WatchRequest { session, ..Default::default() });
    trial.only::<calls::Recall>(owner, pb::RecallRequest { session, inodes: vec![inode] });
    trial.only::<calls::Settled>(owner, pb::SettledRequest { session, ..Default::default() });
    let admin = |call| pb::AdminCall { call: Some(call), caller: None, ..Default::default() };
    let info = |path: &'static str| {
        Command::FileInfo(pb::FileInfoRequest {
            base: inode,
            path: path.into(),
            ..Default::default()
        })
    };
    trial.only::<calls::Admin>(&["master", "owner", "read-only"], admin(info("")));
    trial.only::<calls::Admin>(&["master"], admin(info("../..")));
    trial.only::<calls::Admin>(
        &["master", "owner"],
        admin(Command::SetClass(pb::SetClassRequest { base: inode, ..Default::default() })),
    );
    trial.only::<calls::Admin>(&["master"], admin(Command::Status(pb::StatusRequest {})));
    let verdict = admin(Command::Verdict(pb::EmptyRow {}));
    let Some(pb::admin_answer::Answer::Status(seen)) =
        trial.call::<calls::Admin>("owner", &verdict).unwrap().answer
    else {
        panic!("a mount gets no verdict")
    };
    assert_eq!(pb::StatusReply { cluster: String::new(), verdict: 0, ..seen }, Default::default());
    trial.none_but::<calls::Admin>(
        &["master"],
        admin(Command::Enrol(pb::Enrolment { local: true, ..Default::default() })),
    );
    let rotate = Some(pb::access_request::Kind::Rotate(pb::EmptyRow {}));
    trial.none_but::<calls::Admin>(
        &["master"],
        admin(Command::Access(pb::AccessRequest { kind: rotate })),
    );
}

fn calls_of_daemons(trial: &mut Trial) {
    let master = &["master"];
    let server = &["chunkserver"];
    trial.only::<calls::RaftPreVote>(master, Default::default());
    trial.only::<calls::RaftVote>(master, Default::default());
    trial.only::<calls::RaftAppend>(master, Default::default());
    trial.only::<calls::RaftSnapshot>(master, Default::default());
    trial.only::<calls::StandForElection>(master, Default::default());
    trial.only::<calls::Committed>(master, Default::default());
    trial.only::<calls::Meet>(master, Default::default());
    trial.only::<calls::Inspect>(master, Default::default());
    trial.only::<calls::CopyTables>(master, Default::default());
    trial.only::<calls::Join>(master, Default::default());
    trial.none_but::<calls::Join>(
        master,
        pb::JoinRequest {
            incarnation: vec![1; 16].into(),
            address: "127.0.0.1:1".into(),
            ..Default::default()
        },
    );
    trial.only::<calls::Depart>(&["master", "chunkserver"], Default::default());
    let known = [&MOUNTS[..], master, server].concat();
    trial.only::<calls::Leader>(&known, Default::default());
    trial.only::<calls::Vouch>(
        &[&known[..], &["own certificate", "other cluster", "removed master"]].concat(),
        Default::default(),
    );
    let new = Credential::draw(NodeRole::Tool);
    trial.none_but::<calls::Enrol>(
        &[],
        pb::EnrolRequest { role: new.role, public_key: new.public_key(), ..Default::default() },
    );
    trial.none_but::<calls::Register>(
        &[],
        pb::RegisterRequest { uuid: vec![1; 16].into(), ..Default::default() },
    );
    trial.none_but::<calls::Heartbeat>(
        server,
        pb::HeartbeatRequest { server: 1, highest_term: 1 << 40, ..Default::default() },
    );
    trial.none_but::<calls::Heartbeat>(
        &[],
        pb::HeartbeatRequest { server: 2, ..Default::default() },
    );
    trial.only::<calls::Digests>(server, pb::DigestsRequest { server: 1, ..Default::default() });
    trial.only::<calls::Report>(server, pb::ReportRequest { server: 1, ..Default::default() });
}

fn calls_to_chunkservers(trial: &mut Trial, inode: u64) {
    let master = &["master"];
    let term = 1 << 40;
    let read = trial.read_of("read-only", inode);
    let replica = read.replica;
    let ticket = read.ticket.clone();
    trial.none_but::<calls::Read>(
        &[],
        pb::ReadRequest { ticket: Default::default(), ..read.clone() },
    );
    trial.only::<calls::Read>(&["read-only"], read);
    trial.none_but::<calls::Append>(
        &[],
        pb::AppendRequest { replica, ticket: ticket.clone(), ..Default::default() },
    );
    trial.none_but::<calls::Sync>(&[], pb::SyncRequest { replica, ticket, ..Default::default() });
    trial.none_but::<calls::Seal>(master, pb::SealRequest { replica, length: 0, term });
    trial.none_but::<calls::Delete>(master, pb::DeleteRequest { replica, term });
    trial.none_but::<calls::Punch>(
        master,
        pb::PunchRequest { replica, term, holes: vec![pb::Hole { from: 0, end: 4096 }] },
    );
    trial.none_but::<calls::Rebuild>(
        master,
        pb::RebuildRequest { target: replica, term, ..Default::default() },
    );
    trial.none_but::<calls::CopyRuns>(master, pb::CopyRequest { term, ..Default::default() });
    trial.only::<calls::Stat>(master, Default::default());
    trial.only::<calls::ChangeDisk>(master, Default::default());
    // The server has not taken the high term.
    let term = trial.cluster.status()["term"].as_u64().unwrap();
    trial
        .call::<calls::Punch>("master", &pb::PunchRequest { replica, term, holes: Vec::new() })
        .unwrap();
}
