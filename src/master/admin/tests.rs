//! Administration through two real masters with their gRPC services on loopback. Faults between
//! machines are tested in the simulator.

use super::AdminServer;
use crate::Master;
use crate::admin::AdminClient;
use crate::testing::{self, ANY, Dir};
use mooseng_core::limits::Limits;
use mooseng_core::pb;
use mooseng_core::seam::{self, Disk};
use mooseng_wire::{Identity, Pool, Role, calls};
use std::sync::Arc;
use std::time::Duration;
use tonic::Code;
use tonic::transport::Channel;

struct Node {
    master: Master,
    grpc: AdminServer,
    client: AdminClient<Channel>,
}

async fn start(disk: Arc<dyn Disk>, listen: &str, join: Vec<String>) -> Node {
    let (master, grpc) = testing::start(disk, listen, join).await;
    let client = AdminClient::connect(format!("http://{}", grpc.local_addr())).await.unwrap();
    Node { master, grpc, client }
}

/// Starts the first master of a new cluster and waits until it has founded the cluster.
async fn founder(dir: &Dir) -> Node {
    let disk: Arc<dyn Disk> = dir.disk("first");
    testing::format_first(&disk);
    let mut node = start(disk, ANY, vec![]).await;
    let mut founded = false;
    for _ in 0..200 {
        let root = node
            .client
            .file_info(pb::FileInfoRequest { path: "/".into(), ..Default::default() })
            .await;
        founded = root.is_ok();
        if founded {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(founded, "the cluster is founded");
    node
}

async fn status(node: &mut Node) -> pb::StatusReply {
    node.client.status(pb::StatusRequest {}).await.unwrap().into_inner()
}

/// Registers a chunkserver with the leader.
async fn register(leader: &str, uuid: u8) -> u64 {
    let me = Identity { cluster: None, role: Role::Chunkserver, node: 0, incarnation: 1 };
    let pool = Pool::new(me, Arc::new(Limits::production()));
    let disk = pb::DiskStatus {
        disk: vec![uuid; 16].into(),
        total_bytes: 1 << 40,
        free_bytes: 1 << 39,
        ..Default::default()
    };
    let request = pb::RegisterRequest {
        uuid: vec![uuid; 16].into(),
        address: format!("127.0.0.1:{uuid}"),
        incarnation: 1,
        disks: vec![disk],
        ..Default::default()
    };
    let wait = Duration::from_secs(5);
    let (reply, _) = pool.call::<calls::Register>(leader, &request, vec![], wait).await.unwrap();
    assert_eq!(reply.errno, 0, "{}", reply.error);
    reply.server
}

fn class(name: &str, data: u32, parity: u32) -> pb::CreateClassRequest {
    let layout = Some(pb::Layout { data, parity });
    pb::CreateClassRequest { name: name.to_owned(), layout, ..Default::default() }
}

fn class_for(path: &str, class: &str) -> pb::SetClassRequest {
    pb::SetClassRequest {
        path: path.to_owned().into(),
        class: class.to_owned(),
        ..Default::default()
    }
}

#[tokio::test]
async fn classes_need_enough_servers() {
    let dir = Dir::new("classes");
    let mut node = founder(&dir).await;
    let leader = node.master.address();
    let failed = node.client.set_class(class_for("/", "wide")).await.unwrap_err();
    assert_eq!(failed.code(), Code::NotFound);
    let mut create = async || node.client.create_class(class("wide", 4, 2)).await.unwrap();
    let wide = create().await.into_inner().id;
    let again = create().await.into_inner().id;
    assert_eq!(wide, again, "creating the same class twice makes one");
    let other = node.client.create_class(class("wide", 8, 2)).await.unwrap_err();
    assert_eq!(other.code(), Code::AlreadyExists);
    for bad in [class("none", 0, 2), class("huge", 40, 2), class("", 1, 1)] {
        let failed = node.client.create_class(bad).await.unwrap_err();
        assert_eq!(failed.code(), Code::InvalidArgument, "{failed}");
    }
    let failed = node.client.set_class(class_for("/", "wide")).await.unwrap_err();
    assert_eq!(failed.code(), Code::FailedPrecondition);
    assert!(failed.message().contains("needs 6 chunkservers, but the cluster has 0"), "{failed}");
    let classes = node.client.list_classes(pb::ListClassesRequest {}).await.unwrap().into_inner();
    let present = classes.default_class.expect("a default class");
    let same = pb::CreateClassRequest { layout: present.layout, ..class(&present.name, 1, 0) };
    assert_eq!(node.client.create_class(same).await.unwrap().into_inner().id, 0, "unchanged");

    let first = register(&leader, 1).await;
    let single = node.client.create_class(class("single", 1, 0)).await.unwrap().into_inner().id;
    node.client.set_class(class_for("/", "single")).await.unwrap();
    let root = pb::FileInfoRequest { path: "/".into(), ..Default::default() };
    let root = node.client.file_info(root).await.unwrap().into_inner();
    assert_eq!(u64::from(root.attr.unwrap().class), single);
    let failed = node.client.set_class(class_for("/no/such", "single")).await.unwrap_err();
    assert_eq!(failed.code(), Code::NotFound);
    let known = node.client.list_classes(pb::ListClassesRequest {}).await.unwrap().into_inner();
    assert_eq!(known.classes.len(), 3);
    assert_eq!(known.default_class.unwrap().layout, Some(pb::Layout { data: 1, parity: 1 }));

    let seen = status(&mut node).await;
    assert_eq!((seen.servers.len(), seen.servers[0].alive), (1, true));
    assert_eq!((seen.sessions, seen.chunks, seen.warning.as_str()), (0, 0, ""));
    assert!(seen.inodes == 1 && seen.log_fsyncs > 0);

    drains_keep_enough_servers(node, first).await;
}

async fn drains_keep_enough_servers(mut node: Node, first: u64) {
    let leader = node.master.address();
    // The default class needs two servers, so one of two can not be drained.
    let mut servers = vec![first, register(&leader, 2).await];
    let mut drain = async |server, cancel| {
        let request = pb::DrainServerRequest { server, cancel, ..Default::default() };
        node.client.drain_server(request).await.map(drop)
    };
    let failed = drain(servers[0], false).await.unwrap_err();
    assert_eq!(failed.code(), Code::FailedPrecondition);
    let why = "class default (1+1) needs 2 chunkservers, but without s1 the cluster has 1";
    assert!(failed.message().contains(why), "{failed}");
    servers.push(register(&leader, 3).await);
    for _ in 0..2 {
        drain(servers[0], false).await.unwrap();
    }
    assert_eq!(drain(servers[1], false).await.unwrap_err().code(), Code::FailedPrecondition);
    assert_eq!(drain(99, false).await.unwrap_err().code(), Code::NotFound);
    for (server, code, why) in [
        (servers[1], Code::FailedPrecondition, "`mooseng chunkserver drain s2`"),
        (99, Code::NotFound, "chunkserver s99 has never been part of this cluster"),
    ] {
        let failed =
            node.client.remove_server(pb::RemoveServerRequest { server }).await.unwrap_err();
        assert!(failed.code() == code && failed.message().contains(why), "{failed}");
    }
    assert_eq!(status(&mut node).await.servers[0].state(), pb::ServerState::Draining);
    let failed = node.client.create_class(class("default", 1, 2)).await.unwrap_err();
    assert_eq!(failed.code(), Code::FailedPrecondition);
    let server = servers[0];
    for _ in 0..2 {
        let request = pb::DrainServerRequest { server, cancel: true, ..Default::default() };
        node.client.drain_server(request).await.unwrap();
    }
    assert_eq!(status(&mut node).await.servers[0].state(), pb::ServerState::Active);
    assert_eq!(node.client.create_class(class("default", 1, 2)).await.unwrap().into_inner().id, 0);
    node.grpc.stop().await;
    node.master.stop().await;
}

#[tokio::test]
async fn masters_join_and_leave_and_forward_calls() {
    let dir = Dir::new("masters");
    let mut first = founder(&dir).await;
    let mut second = start(dir.disk("second"), ANY, vec![first.master.address()]).await;
    let address = second.master.address();
    let added = first.client.add_master(pb::AddMasterRequest { address: address.clone() }).await;
    let number = added.unwrap().into_inner().id;
    assert_eq!(number, second.master.node().get());

    // A follower forwards calls to the leader.
    let id = second.client.create_class(class("two", 1, 1)).await.unwrap().into_inner().id;
    let seen = status(&mut second).await;
    assert_eq!((seen.leader, seen.masters.len()), (1, 2));
    assert!(seen.masters.iter().all(|master| master.voter));
    let known = first.client.list_classes(pb::ListClassesRequest {}).await.unwrap().into_inner();
    assert!(known.classes.iter().any(|class| u64::from(class.id) == id));
    let refused = second.client.remove_master(pb::RemoveMasterRequest { node: 77 }).await;
    assert_eq!(
        refused.unwrap_err().code(),
        Code::NotFound,
        "the follower passes on the leader's code"
    );
    let health = second.client.health(pb::HealthRequest {}).await.unwrap().into_inner();
    assert!(health.serving, "{}", health.reason);

    // Without a majority, a master replies with what it knows itself.
    let first_address = first.master.address();
    first.grpc.stop().await;
    first.master.stop().await;
    let seen = status(&mut second).await;
    assert_eq!((seen.leader, seen.masters.len()), (0, 2));
    assert!(seen.warning.contains("showing the local view of master m2"), "{}", seen.warning);
    let failed = second.client.create_class(class("three", 1, 2)).await.unwrap_err();
    assert!(matches!(failed.code(), Code::Unavailable | Code::Unknown), "{failed}");

    let mut first = start(dir.disk("first"), &first_address, vec![]).await;
    let mut removed = Err(tonic::Status::unavailable("not asked yet"));
    for _ in 0..100 {
        removed = first.client.remove_master(pb::RemoveMasterRequest { node: number }).await;
        if removed.is_ok() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    removed.unwrap();
    assert_eq!(status(&mut first).await.masters.len(), 1);
    second.grpc.stop().await;
    second.master.stop().await;
    first.grpc.stop().await;
    first.master.stop().await;
}

/// The leader's answer to statfs(2).
async fn space(leader: &str) -> pb::StatfsResult {
    let me = Identity { cluster: None, role: Role::Client, node: 0, incarnation: 1 };
    let pool = Pool::new(me, Arc::new(Limits::production()));
    let statfs = pb::query::Query::Statfs(pb::StatfsQuery::default());
    let queries = vec![pb::Query { query: Some(statfs), ..Default::default() }];
    let request = pb::QueryRequest { queries, ..Default::default() };
    let wait = Duration::from_secs(9);
    let (reply, _) = pool.call::<calls::Query>(leader, &request, vec![], wait).await.unwrap();
    match reply.results.into_iter().next().and_then(|result| result.result) {
        Some(pb::query_result::Result::Statfs(found)) => found,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_leader_that_has_just_started_knows_the_free_space() {
    let dir = Dir::new("space");
    let node = founder(&dir).await;
    let leader = node.master.address();
    for uuid in [1, 2] {
        register(&leader, uuid).await;
    }
    let seen = space(&leader).await;
    // Half of each disk is free, and the default class keeps two copies.
    let free = mooseng_placement::writable(1 << 39);
    assert_eq!(
        (seen.total_bytes, seen.free_bytes),
        (free, free),
        "without files all space is free"
    );

    node.grpc.stop().await;
    node.master.stop().await;
    let node = start(dir.disk("first"), &leader, vec![]).await;
    let register_again = async {
        tokio::time::sleep(Duration::from_millis(700)).await;
        register(&leader, 1).await;
        register(&leader, 2).await;
    };
    let ask = async {
        while !node.master.admin().shared.raft.is_leader_ready() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        space(&leader).await
    };
    let (seen, ()) = tokio::join!(ask, register_again);
    assert_eq!(seen.free_bytes, free, "the leader waits for the chunkservers");
    node.grpc.stop().await;
    node.master.stop().await;
}

/// Silent connections, for example those of a port scanner, must not take the places of all others.
#[tokio::test]
async fn connections_without_a_preface_are_closed() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let dir = Dir::new("silent");
    let mut node = founder(&dir).await;
    let address = node.grpc.local_addr();
    let mut silent = Vec::new();
    for sent in [&b""[..], &b"PRI * HTTP"[..]] {
        let mut io = tokio::net::TcpStream::connect(address).await.unwrap();
        io.write_all(sent).await.unwrap();
        silent.push(io);
    }
    let began = seam::now();
    for mut io in silent {
        let mut received = Vec::new();
        let closed = io.read_to_end(&mut received);
        let closed = tokio::time::timeout(Duration::from_secs(9), closed).await;
        assert!(closed.is_ok(), "open after {:?}", seam::now().since(began));
    }
    assert!(seam::now().since(began) >= Duration::from_secs(4), "closed too early");
    // A connection that has sent its preface may be silent for longer.
    status(&mut node).await;
    node.grpc.stop().await;
    node.master.stop().await;
}
