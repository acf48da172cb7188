//! A client program that makes its own calls, whatever its rights are, and shows O17 all that
//! succeeds.

use super::{CALM, Stage, Volume};
use bytes::Bytes;
use mooseng_core::pb::{self, Credential, op::Op, query::Query, query_result::Result as Found};
use mooseng_core::trust::{self, Trust};
use mooseng_sim_support::calm_day::Machine;
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::grants::Rights;
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::world::World;
use mooseng_sim_world::{stats, trace};
use mooseng_wire::{Call, CallError, Identity, Pool, RefusalCode, Role, calls};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_millis(300);
/// The intruder uses this many of the latest credentials.
const CREDENTIALS: usize = 6;

/// What the intruder has seen with any of its keys.
#[derive(Default)]
pub struct Loot {
    /// By the key that got the ticket, chunk and server.
    tickets: BTreeMap<(Bytes, u64, u64), Ticket>,
    /// The last session of each export, by the export's own key.
    sessions: BTreeMap<Bytes, u64>,
    /// The chunks of the files that only root may read.
    secret_chunks: BTreeSet<u64>,
}

#[derive(Clone, Debug)]
struct Ticket {
    needs: Rights,
    address: String,
    read: pb::ReadRequest,
}

/// The intruder with one of its keys.
pub struct Intruder {
    world: Arc<World>,
    cluster: Cluster,
    stage: Stage,
    key: Bytes,
    pool: Arc<Pool>,
    rng: Rng,
    /// The open session, and the number of its operations so far.
    session: Option<(pb::OpenSessionReply, u64)>,
}

pub async fn run(machine: Machine, cluster: Cluster, stage: Stage) {
    let name = format!("intruder {}", machine.context.incarnation);
    let world = machine.world();
    let mut rng = machine.rng(&name);
    let mut keys = BTreeMap::new();
    while !machine.steps.is_reached(CALM) {
        tokio::time::sleep(Duration::from_millis(rng.range(1, 20))).await;
        let all = stage.credentials.lock().clone();
        let oldest = all.len().saturating_sub(CREDENTIALS);
        let at = oldest + rng.index(CREDENTIALS);
        let Some(credential) = all.get(at) else { continue };
        keys.retain(|at, _| *at >= oldest);
        let new = || Intruder::new(&world, &cluster, &stage, credential, &format!("{name} {at}"));
        keys.entry(at).or_insert_with(new).step().await;
    }
}

impl Intruder {
    pub fn new(
        world: &Arc<World>,
        cluster: &Cluster,
        stage: &Stage,
        credential: &Credential,
        name: &str,
    ) -> Intruder {
        let mut rng = world.rng(name);
        let me = Identity { cluster: None, role: Role::Client, node: 0, incarnation: rng.u64() };
        let pool = Pool::with_trust(me, world.limits(), Trust::fixed(credential.clone()));
        Intruder {
            world: world.clone(),
            cluster: cluster.clone(),
            stage: stage.clone(),
            key: credential.key(),
            pool,
            rng,
            session: None,
        }
    }

    /// Calls a master that believes that it leads.
    async fn call<C: Call>(&self, request: &C::Request) -> Option<C::Reply> {
        let (_, address) = self.cluster.leader(&self.world)?.leader()?;
        let answer = self.pool.call::<C>(&address, request, Vec::new(), DEADLINE).await;
        if matches!(&answer, Err(CallError::Refused(refusal)) if refusal.code == RefusalCode::Denied)
        {
            stats::count("calls refused");
        }
        answer.ok().map(|(reply, _)| reply)
    }

    /// Asks for the admission of this key. Returns the code under which it waits.
    pub async fn enrol(&self, public_key: Bytes) -> Option<String> {
        let role = pb::NodeRole::Client.into();
        self.call::<calls::Enrol>(&pb::EnrolRequest { role, public_key, ..Default::default() })
            .await?;
        let roster = self.call::<calls::Vouch>(&pb::VouchRequest {}).await?.roster?;
        Some(trust::admission_code(&self.key, &trust::fingerprint(&roster.root)))
    }

    /// The own key of this key's export.
    fn export_key(&self) -> Bytes {
        self.stage.tied.lock().get(&self.key).unwrap_or(&self.key).clone()
    }

    fn volume(&mut self) -> Volume {
        *self.rng.pick(&self.stage.volumes.lock())
    }

    /// The path of the volume with this number.
    fn path_of(&self, number: u64) -> &'static str {
        self.stage
            .volumes
            .lock()
            .iter()
            .find(|volume| volume.root == number)
            .map_or("/", |volume| volume.path)
    }

    fn saw(&self, since: u64, volume: &'static str, what: &dyn std::fmt::Debug) {
        self.stage.grants.check(
            &self.key,
            since,
            Rights { volume, write: false, root: false },
            what,
        );
    }

    /// Tries one call at random.
    pub async fn step(&mut self) {
        let tickets: Vec<Ticket> = self.stage.loot.lock().tickets.values().cloned().collect();
        let ticket = (!tickets.is_empty()).then(|| self.rng.pick(&tickets).clone());
        match (self.rng.below(10), ticket) {
            // While masters fail, tickets may outlast their export for long.
            (0..=1, Some(ticket)) => self.read(&ticket, 0).await,
            (2, Some(ticket)) => self.write(ticket).await,
            (3, _) => self.hijack().await,
            (4..=6, _) => _ = self.change().await,
            (_, ticket) => {
                let (query, by_root, volume) = self.draw_query(ticket);
                self.ask(query, by_root, volume).await;
            }
        }
    }

    fn draw_query(&mut self, ticket: Option<Ticket>) -> (Query, bool, Volume) {
        let volume = self.volume();
        let dir = *self.rng.pick(&[volume.root, volume.private, volume.closed]);
        let query = match (self.rng.below(8), ticket.and_then(|ticket| ticket.read.replica)) {
            (0, _) => Query::Lookup(pb::LookupQuery { parent: dir, name: "..".into() }),
            (1, _) => Query::Getattr(pb::GetattrQuery { inode: volume.file }),
            (2, _) => Query::Readdir(pb::ReaddirQuery {
                inode: dir,
                cookie: 0,
                limit: 4,
                with_attrs: true,
                reads_max: 0,
            }),
            (3..=4, Some(replica)) => {
                Query::Chunks(pb::ChunksQuery { chunks: vec![replica.chunk] })
            }
            (5, _) => Query::Getxattr(pb::GetxattrQuery {
                inode: volume.secret,
                name: "user.mark".into(),
            }),
            _ => extents(*self.rng.pick(&[volume.file, volume.secret])),
        };
        (query, self.rng.chance(1, 2), volume)
    }

    async fn ask(&self, query: Query, by_root: bool, volume: Volume) {
        let subject = mooseng_core::posix::rights::subject(&query).map_or(0, |inode| inode.get());
        let needs_root = [volume.secret, volume.closed].contains(&subject)
            || (by_root && subject == volume.private);
        let since = trace::now_ns();
        let queries =
            vec![pb::Query { query: Some(query), by_root, snapshot: None, ..Default::default() }];
        let Some(mut reply) = self
            .call::<calls::Query>(&pb::QueryRequest { session: 0, queries, ..Default::default() })
            .await
        else {
            return;
        };
        let Some(found) = reply.results.remove(0).result else { return };
        if !matches!(found, Found::Chunks(_)) {
            self.stage.grants.check(
                &self.key,
                since,
                Rights { volume: volume.path, write: false, root: needs_root },
                &found,
            );
        }
        match found {
            Found::Attr(attr) => self.saw(since, self.path_of(attr.volume), &attr),
            Found::Readdir(listing) => self.saw(since, self.path_of(listing.parent), &listing),
            Found::Extents(pb::ExtentsResult { chunks, .. })
            | Found::Chunks(pb::ChunksResult { chunks }) => {
                let ids = chunks.iter().filter_map(|info| Some(info.chunk.as_ref()?.id));
                self.stage.loot.lock().secret_chunks.extend(ids.filter(|_| needs_root));
                chunks.into_iter().for_each(|info| self.keep_tickets(since, info));
            }
            _ => {}
        }
    }

    fn keep_tickets(&self, since: u64, info: pb::ChunkInfo) {
        let chunk = info.chunk.unwrap_or_default();
        let root = self.stage.loot.lock().secret_chunks.contains(&chunk.id);
        let needs = Rights { volume: self.path_of(chunk.volume), write: false, root };
        self.stage.grants.check(&self.key, since, needs, &chunk);
        if root {
            stats::count("tickets for files of root");
        }
        for (replica, server) in chunk.replicas.iter().zip(info.servers) {
            let replica = Some(pb::ReplicaId {
                chunk: chunk.id,
                r#gen: replica.r#gen,
                shard: replica.shard,
                data_shards: 1,
            });
            let read = pb::ReadRequest {
                replica,
                offset: 0,
                len: 4096,
                ticket: server.ticket,
                further: Vec::new(),
            };
            let ticket = Ticket { needs, address: server.address, read };
            self.stage
                .loot
                .lock()
                .tickets
                .insert((self.key.clone(), chunk.id, server.server), ticket);
        }
    }

    /// Asks for the tickets of all files.
    pub async fn collect_tickets(&self) {
        let volumes = self.stage.volumes.lock().clone();
        for volume in volumes {
            self.ask(extents(volume.file), false, volume).await;
            self.ask(extents(volume.secret), false, volume).await;
        }
    }

    /// Reads with all tickets of this key, which must have had the right to that at or after
    /// `since`.
    pub async fn read_all(&self, since: u64) {
        let tickets = self.stage.loot.lock().tickets.clone();
        for (_, ticket) in tickets.iter().filter(|((key, ..), _)| *key == self.key) {
            self.read(ticket, since).await;
        }
    }

    async fn read(&self, ticket: &Ticket, since: u64) {
        if self
            .pool
            .call::<calls::Read>(&ticket.address, &ticket.read, Vec::new(), DEADLINE)
            .await
            .is_ok()
        {
            stats::count("blocks read by ticket");
            self.stage.grants.check(&self.key, since, ticket.needs, ticket);
        }
    }

    /// Uses a ticket for reading to write. The server must refuse that before it looks at the
    /// request.
    async fn write(&self, ticket: Ticket) {
        let request = pb::SyncRequest {
            replica: ticket.read.replica,
            ticket: ticket.read.ticket,
            ..Default::default()
        };
        match self.pool.call::<calls::Sync>(&ticket.address, &request, Vec::new(), DEADLINE).await {
            Err(CallError::Refused(refusal)) if refusal.code == RefusalCode::WrongIncarnation => {}
            Ok(_) => {}
            Err(_) => return,
        }
        violation(
            Oracle::AccessControl,
            "a chunkserver has taken a ticket for reading as one for writing",
        );
    }

    async fn hijack(&mut self) {
        let sessions = self.stage.loot.lock().sessions.clone();
        let own = self.export_key();
        let others =
            sessions.into_iter().filter(|(key, _)| *key != own).map(|(_, session)| session);
        let Some(session) = others.max() else { return };
        if self
            .call::<calls::Keepalive>(&pb::KeepaliveRequest { session })
            .await
            .is_some_and(|reply| reply.errno == 0)
        {
            violation(
                Oracle::AccessControl,
                format!("a key has used session {session} of another export"),
            );
        }
    }

    async fn open(&mut self) -> Option<(pb::OpenSessionReply, u64)> {
        let request = pb::OpenSessionRequest {
            client_nonce: self.rng.u64() | 1,
            host: "intruder".into(),
            leases: true,
            acls: true,
            ..Default::default()
        };
        let opened =
            self.call::<calls::OpenSession>(&request).await.filter(|reply| reply.errno == 0)?;
        let export = self.export_key();
        self.stage.loot.lock().sessions.insert(export, opened.session);
        Some((opened, 0))
    }

    /// Tries one operation. After a call without an answer the next one has a new session.
    async fn change(&mut self) -> Option<()> {
        let (mut opened, done) = match self.session.take() {
            Some(session) => session,
            None => self.open().await?,
        };
        let by_root = self.rng.chance(1, 2);
        let (op, needed) = self.draw_op(&opened, done + 1, by_root).await;
        let ops = vec![pb::Op { op: Some(op), by_root, ..Default::default() }];
        let since = trace::now_ns();
        let batch = pb::Batch {
            session: opened.session,
            first_seq: done + 1,
            acked_seq: done,
            ops,
            settles: false,
        };
        let reply =
            self.call::<calls::SubmitBatch>(&batch).await.filter(|reply| reply.errno == 0)?;
        if reply.results[0].errno == 0 {
            let needed = needed.unwrap_or_else(|| {
                violation(
                    Oracle::AccessControl,
                    format!("{batch:?} has crossed the border of a volume"),
                )
            });
            self.stage.grants.check(&self.key, since, needed, &batch);
            stats::count("changes achieved");
            opened.first_inode += 1;
            opened.inode_count -= 1;
        }
        self.session = (opened.inode_count > 0).then_some((opened, done + 1));
        Some(())
    }

    /// An operation and the rights that it needs; none if no rights suffice.
    async fn draw_op(
        &mut self,
        opened: &pb::OpenSessionReply,
        seq: u64,
        by_root: bool,
    ) -> (Op, Option<Rights>) {
        let here = self.volume();
        let there = self.volume();
        let needs = |root| Some(Rights { volume: here.path, write: true, root });
        let inode = opened.first_inode;
        let name = Bytes::from(opened.first_inode.to_string());
        let kind = pb::FileKind::Regular.into();
        let new = pb::CreateOp {
            parent: here.root,
            name: name.clone(),
            inode,
            kind,
            mode: 0o644,
            uid: 65_534,
            gid: 65_534,
            ..Default::default()
        };
        let xattr = |name: &'static str| {
            Op::Setxattr(pb::SetxattrOp {
                inode: here.file,
                name: name.into(),
                ..Default::default()
            })
        };
        match self.rng.below(15) {
            0 => (Op::Create(pb::CreateOp { uid: 0, ..new }), needs(true)),
            1 => (Op::Create(pb::CreateOp { mode: 0o4755, ..new }), needs(true)),
            2 => (
                Op::Create(pb::CreateOp { kind: pb::FileKind::BlockDevice.into(), ..new }),
                needs(true),
            ),
            3 => (Op::Create(pb::CreateOp { parent: here.private, ..new }), needs(by_root)),
            4 => (
                Op::Setattr(pb::SetattrOp {
                    inode: here.file,
                    mode: Some(0o666),
                    ..Default::default()
                }),
                needs(by_root),
            ),
            5 => (xattr("trusted.mark"), needs(true)),
            6 => (xattr("user.mark"), needs(false)),
            12..=14 => (self.draw_op_on_roots(here, new), needs(true)),
            _ if here.root == there.root => (Op::Create(new), needs(false)),
            7 => (
                Op::Link(pb::LinkOp {
                    inode: here.file,
                    parent: there.root,
                    name,
                    ..Default::default()
                }),
                None,
            ),
            8..=9 => (
                Op::Rename(pb::RenameOp {
                    parent: here.root,
                    name: "file".into(),
                    new_parent: there.root,
                    new_name: name,
                    ..Default::default()
                }),
                None,
            ),
            _ => (
                self.commit_across(opened.session, seq, here, there)
                    .await
                    .unwrap_or(Op::Refused(pb::RefusedOp::default())),
                None,
            ),
        }
    }

    /// An operation that the mode of root's inodes denies to all other users. It leaves `secret`
    /// its bytes and name.
    fn draw_op_on_roots(
        &mut self,
        Volume { root, secret, closed, .. }: Volume,
        new: pb::CreateOp,
    ) -> Op {
        let set = pb::SetattrOp { inode: secret, ..Default::default() };
        match self.rng.below(7) {
            0 => Op::Create(pb::CreateOp { parent: closed, ..new }),
            1 => Op::Link(pb::LinkOp {
                inode: secret,
                parent: root,
                name: new.name,
                ..Default::default()
            }),
            2 => Op::Setattr(pb::SetattrOp { mode: Some(0o660), ..set }),
            3 => Op::Setattr(pb::SetattrOp { size: Some(8192), ..set }),
            4 => Op::Commit(pb::CommitOp { inode: secret, ..Default::default() }),
            5 => Op::Setxattr(pb::SetxattrOp {
                inode: secret,
                name: "user.mark".into(),
                ..Default::default()
            }),
            _ => Op::Rename(pb::RenameOp {
                parent: closed,
                name: "file".into(),
                new_parent: closed,
                new_name: "file".into(),
                ..Default::default()
            }),
        }
    }

    /// Opens a chunk in one volume, for a commit to a file in another.
    async fn commit_across(
        &self,
        session: u64,
        request: u64,
        here: Volume,
        there: Volume,
    ) -> Option<Op> {
        let since = trace::now_ns();
        let volume = if there.path == "/" { 0 } else { there.root };
        let request = pb::OpenChunkRequest {
            session,
            request,
            layout: Some(pb::Layout { data: 1, parity: 1 }),
            volume,
            ..Default::default()
        };
        let chunk = self.call::<calls::OpenChunk>(&request).await?.chunk?.chunk?;
        self.stage.grants.check(
            &self.key,
            since,
            Rights { volume: there.path, write: true, root: false },
            &chunk,
        );
        let source = Some(pb::extent::Source::Chunk(pb::ChunkRange {
            chunk: chunk.id,
            ..Default::default()
        }));
        let extents = vec![pb::Extent { file_off: 0, len: 1, source }];
        let epochs = vec![pb::ChunkEpoch { chunk: chunk.id, epoch: chunk.epoch }];
        Some(Op::Commit(pb::CommitOp { inode: here.file, extents, epochs, ..Default::default() }))
    }
}

fn extents(inode: u64) -> Query {
    Query::Extents(pb::ExtentsQuery { inode, from: 0, to: 0, limit: 4 })
}
