use super::*;
use mooseng_core::limits::BLOCK_BYTES;
use mooseng_core::posix::OPEN_CHUNKS_MAX;

impl Rig {
    pub fn open_chunk(&mut self, request: u64, servers: &[u64]) -> Result<pb::Chunk, Errno> {
        let outcome = self.ask(Kind::OpenChunk(pb::OpenChunkCmd {
            session: self.session,
            request,
            layout: Some(Layout { data: 1, parity: 1 }),
            class: 0,
            servers: servers.to_vec(),
            volume: 0,
        }));
        chunk_of(outcome)
    }

    pub fn commit(
        &mut self,
        inode: u64,
        extents: Vec<Extent>,
        chunk: &pb::Chunk,
    ) -> Result<OpResult, Errno> {
        let epochs = vec![pb::ChunkEpoch { chunk: chunk.id, epoch: chunk.epoch }];
        self.op(Op::Commit(pb::CommitOp { inode, extents, epochs, ..Default::default() }))
    }

    fn seal(&mut self, chunk: u64) -> pb::Chunk {
        chunk_of(self.ask(Kind::SealChunk(pb::SealChunkCmd { chunk }))).unwrap()
    }

    fn delete(&mut self, chunk: u64) -> Result<pb::Chunk, Errno> {
        chunk_of(self.ask(Kind::DeleteChunk(pb::DeleteChunkCmd { chunk })))
    }

    fn alloc(&mut self, chunk: u64, shard: u32, server: u64) -> Result<u64, Errno> {
        let outcome = self.ask(Kind::AllocReplica(pb::AllocReplicaCmd { chunk, shard, server }));
        Errno::check(outcome.errno).map(|()| id_of(&outcome))
    }

    fn replace(
        &mut self,
        chunk: &pb::Chunk,
        old_gen: u64,
        replica: pb::Replica,
    ) -> Result<pb::Chunk, Errno> {
        let cmd = pb::ReplaceReplicaCmd {
            chunk: chunk.id,
            epoch: chunk.epoch,
            old_gen,
            replica: Some(replica),
            copy: false,
        };
        chunk_of(self.ask(Kind::ReplaceReplica(cmd)))
    }

    fn drop_replica(
        &mut self,
        chunk: &pb::Chunk,
        replica: pb::Replica,
    ) -> Result<pb::Chunk, Errno> {
        let r#gen = replica.r#gen;
        let shard = replica.shard;
        let cmd = pb::DropReplicaCmd { chunk: chunk.id, epoch: chunk.epoch, r#gen, shard };
        chunk_of(self.ask(Kind::DropReplica(cmd)))
    }
}

#[test]
fn a_repeated_request_gets_the_same_chunk() {
    let mut rig = Rig::production();
    let servers = rig.servers.clone();
    let chunk = rig.open_chunk(5, &servers[..2]).unwrap();
    assert_eq!(rig.open_chunk(5, &servers[2..]).unwrap(), chunk);
    let other = rig.open_chunk(3, &servers[1..3]).unwrap();
    assert_ne!(chunk.id, other.id);
    assert_eq!(rig.open_chunk(1000, &servers[..2]).unwrap().replicas.len(), 2);
    assert_eq!(rig.open_chunk(4, &servers[..2]).unwrap_err(), Errno::EPROTO);
    assert_eq!(rig.open_chunk(1001, &[servers[0]; 2]).unwrap_err(), Errno::EINVAL);
    assert_eq!(rig.open_chunk(1001, &servers[..1]).unwrap_err(), Errno::ENOSPC);
    assert_eq!(rig.open_chunk(1001, &[99, 98]).unwrap_err(), Errno::EINVAL);
    for request in 1001.. {
        if rig.open_chunk(request, &servers[..2]) == Err(Errno::EBUSY) {
            break;
        }
        assert!(request < 1100);
    }
    assert_eq!(rig.rows::<OpenChunks>(), OPEN_CHUNKS_MAX);
    rig.end_session(rig.session);
    assert_eq!(rig.rows::<Deletable>(), OPEN_CHUNKS_MAX);
    assert_eq!(rig.open_chunk(2000, &servers[..2]).unwrap_err(), Errno::ESTALE);
}

#[test]
fn commits_obey_rule_a3() {
    let mut rig = Rig::production();
    let servers = rig.servers.clone();
    let f = rig.file(ROOT, "f");
    let chunk = rig.open_chunk(1, &servers[..2]).unwrap();
    let at = |off, len| vec![piece(off, len, (chunk.id, off))];
    rig.commit(f, at(0, 100), &chunk).unwrap();
    let stale = pb::Chunk { epoch: 9, ..chunk.clone() };
    assert_eq!(rig.commit(f, at(100, 50), &stale).unwrap_err(), Errno::ECANCELED);
    rig.commit(f, at(100, 50), &chunk).unwrap();
    let extents = rig.extents(f, 0, 0, 10);
    assert_eq!(extents.extents.len(), 1, "contiguous pieces join");
    assert_eq!(extents.chunks[0].servers.len(), 2);
    // The chunk belongs to another session.
    let mine = rig.session;
    let seq = rig.seq;
    rig.session = rig.open_session(2).session;
    rig.seq = 0;
    assert_eq!(rig.commit(f, at(0, 10), &chunk).unwrap_err(), Errno::ECANCELED);
    rig.session = mine;
    rig.seq = seq;
    // In a sealed chunk only the committed length counts, not the epoch.
    assert_eq!(rig.seal(chunk.id).committed_len, 150);
    assert_eq!(rig.commit(f, at(100, 51), &chunk).unwrap_err(), Errno::ECANCELED);
    rig.commit(f, vec![piece(1000, 50, (chunk.id, 100))], &stale).unwrap();
    assert_eq!(rig.attr(f).unwrap().size, 1050);
    let beyond = vec![piece(0, 1, (chunk.id, 64 << 20))];
    assert_eq!(rig.commit(f, beyond, &chunk).unwrap_err(), Errno::EINVAL);
}

#[test]
fn overwritten_chunks_become_deletable_and_go_replica_by_replica() {
    let mut rig = Rig::production();
    let servers = rig.servers.clone();
    let f = rig.file(ROOT, "f");
    let chunk = rig.open_chunk(1, &servers[..2]).unwrap();
    rig.commit(f, vec![piece(0, 100, (chunk.id, 0))], &chunk).unwrap();
    assert_eq!(rig.delete(chunk.id).unwrap_err(), Errno::EBUSY, "the chunk is open");
    rig.op(Op::SealOwn(pb::SealOwnOp { chunk: chunk.id })).unwrap();
    assert_eq!(rig.delete(chunk.id).unwrap_err(), Errno::EBUSY, "the file refers to it");
    let second = rig.open_chunk(2, &servers[..2]).unwrap();
    rig.commit(f, vec![piece(10, 80, (second.id, 0))], &second).unwrap();
    assert_eq!(rig.rows::<Refs>(), 3);
    assert_eq!(rig.rows::<Deletable>(), 0);
    rig.commit(f, vec![piece(0, 100, (second.id, 80))], &second).unwrap();
    assert_eq!(rig.rows::<Deletable>(), 1);
    let generation = rig.alloc(chunk.id, 0, servers[3]).unwrap();
    let deleting = rig.delete(chunk.id).unwrap();
    assert_eq!(rig.rows::<Deletable>() + rig.rows::<PendingReplicas>(), 0);
    assert_eq!(rig.rows::<Doomed>(), 1, "the unfinished replica is to be deleted");
    let late = vec![piece(0, 100, (chunk.id, 0))];
    assert_eq!(rig.commit(f, late, &chunk).unwrap_err(), Errno::ECANCELED);
    let copy = pb::Replica { r#gen: generation, shard: 0, server: servers[3] };
    let gone = [deleting.replicas[1], copy, deleting.replicas[0]];
    for (i, replica) in gone.into_iter().enumerate() {
        let cmd = pb::ForgetReplicasCmd { chunk: chunk.id, gone: vec![replica] };
        let left = id_of(&rig.ask(Kind::ForgetReplicas(cmd)));
        assert_eq!(left, [1, 1, 0][i]);
    }
    assert_eq!(rig.rows::<Chunks>(), 1);
    assert_eq!(rig.rows::<Deleting>() + rig.rows::<Doomed>(), 0);
    rig.unlink(ROOT, "f", false).unwrap();
    assert_eq!(rig.rows::<Deletable>(), 0, "the second chunk is open");
    rig.seal(second.id);
    assert_eq!(rig.rows::<Deletable>(), 1);
}

#[test]
fn repair_replaces_a_replica_by_epoch() {
    let mut rig = Rig::production();
    let servers = rig.servers.clone();
    let f = rig.file(ROOT, "f");
    let open = rig.open_chunk(1, &servers[..2]).unwrap();
    rig.commit(f, vec![piece(0, 100, (open.id, 0))], &open).unwrap();
    assert_eq!(rig.alloc(open.id, 0, servers[2]).unwrap_err(), Errno::EBUSY, "the chunk is open");
    let chunk = rig.seal(open.id);
    assert_eq!(rig.alloc(open.id, 2, servers[2]).unwrap_err(), Errno::EINVAL);
    let generation = rig.alloc(chunk.id, 1, servers[2]).unwrap();
    let copy = pb::Replica { r#gen: generation, shard: 1, server: servers[2] };
    let old = chunk.replicas[1];
    let unknown = pb::Replica { server: servers[3], ..copy };
    assert_eq!(rig.replace(&chunk, old.r#gen, unknown).unwrap_err(), Errno::ESTALE);
    assert_eq!(rig.replace(&chunk, 0, copy).unwrap_err(), Errno::EEXIST);
    let repaired = rig.replace(&chunk, old.r#gen, copy).unwrap();
    assert_eq!(repaired.replicas, [chunk.replicas[0], copy]);
    assert_eq!(repaired.epoch, chunk.epoch + 1);
    assert_eq!(
        rig.replace(&chunk, old.r#gen, copy).unwrap_err(),
        Errno::ESTALE,
        "the epoch is old"
    );
    // The new replica is dropped. The one that it had replaced can not come back, because its
    // server may have deleted it.
    let thin = rig.drop_replica(&repaired, copy).unwrap();
    assert_eq!(rig.rows::<Degraded>(), 1);
    assert_eq!(
        rig.drop_replica(&thin, thin.replicas[0]).unwrap_err(),
        Errno::EBUSY,
        "it is the last replica"
    );
    assert_eq!(rig.replace(&thin, 0, old).unwrap_err(), Errno::ESTALE, "it is doomed");
    let generation = rig.alloc(chunk.id, 1, old.server).unwrap();
    let copy = pb::Replica { r#gen: generation, shard: 1, server: old.server };
    let whole = rig.replace(&thin, 0, copy).unwrap();
    assert_eq!(whole.replicas, [chunk.replicas[0], copy]);
    assert_eq!((rig.rows::<Degraded>(), rig.rows::<Doomed>()), (0, 2));
    // An unfinished replica is dropped, too.
    let generation = rig.alloc(chunk.id, 1, servers[3]).unwrap();
    let copy = pb::Replica { r#gen: generation, shard: 1, server: servers[3] };
    rig.drop_replica(&whole, copy).unwrap();
    assert_eq!((rig.rows::<PendingReplicas>(), rig.rows::<Doomed>()), (0, 3));
    let server = mooseng_core::ids::ServerId(copy.server);
    let key =
        (server, mooseng_core::ids::ChunkId(chunk.id), mooseng_core::ids::Generation(generation));
    let row = rig.ns.db().get::<Doomed>(&key).unwrap().unwrap();
    assert_eq!(
        (row.replica, row.data_shards),
        (Some(copy), 1),
        "its row holds the whole replica id"
    );
}

#[test]
fn uncommitted_blocks_between_commits_are_garbage() {
    let mut rig = Rig::production();
    let servers = rig.servers.clone();
    let f = rig.file(ROOT, "f");
    let chunk = rig.open_chunk(1, &servers[..2]).unwrap();
    let id = mooseng_core::ids::ChunkId(chunk.id);
    let block = BLOCK_BYTES as u64;
    rig.commit(f, vec![piece(0, 100, (chunk.id, 0))], &chunk).unwrap();
    rig.commit(f, vec![piece(100, 50, (chunk.id, block))], &chunk).unwrap();
    assert_eq!(rig.rows::<Garbage>(), 0, "the padding of a block does not count");
    rig.commit(f, vec![piece(150, 50, (chunk.id, 9 * block))], &chunk).unwrap();
    let garbage = rig.ns.db().get::<Garbage>(&id).unwrap().unwrap();
    assert_eq!(garbage.bytes, 8 * block - 50);
}

#[test]
fn fewer_copies_than_asked_are_degraded() {
    let mut rig = Rig::production();
    let servers = rig.servers.clone();
    let mut open = |request, data, parity, servers: &[u64]| {
        let outcome = rig.ask(Kind::OpenChunk(pb::OpenChunkCmd {
            session: rig.session,
            request,
            layout: Some(Layout { data, parity }),
            class: 0,
            servers: servers.to_vec(),
            volume: 0,
        }));
        chunk_of(outcome)
    };
    open(1, 1, 2, &servers[..2]).unwrap();
    assert_eq!(open(2, 1, 2, &servers[..1]).unwrap_err(), Errno::ENOSPC);
    assert_eq!(open(3, 2, 1, &servers[..2]).unwrap_err(), Errno::ENOSPC);
    open(4, 2, 1, &servers[..3]).unwrap();
    open(5, 1, 0, &servers[..1]).unwrap();
    assert_eq!(open(6, 0, 1, &servers[..1]).unwrap_err(), Errno::EINVAL);
    assert_eq!(open(6, 200, 100, &servers[..1]).unwrap_err(), Errno::EINVAL);
    assert_eq!(rig.rows::<Degraded>(), 1);
}

#[test]
fn a_dead_server_gets_its_earlier_state_when_it_comes_back() {
    let mut rig = Rig::production();
    let servers = rig.servers.clone();
    let chunk = rig.open_chunk(1, &servers[..2]).unwrap();
    let state = |rig: &mut Rig, server, state: pb::ServerState| {
        let cmd = pb::ServerStateCmd { server, state: state.into() };
        rig.ask(Kind::ServerState(cmd)).errno
    };
    assert_eq!(state(&mut rig, servers[0], pb::ServerState::Dead), 0);
    assert_eq!(rig.open_chunk(2, &servers[..2]).unwrap_err(), Errno::EAGAIN);
    assert!(
        !chunk_info(rig.ns.db(), mooseng_core::ids::ChunkId(chunk.id)).unwrap().unwrap().servers[0]
            .alive
    );
    let register = pb::RegisterServerCmd {
        uuid: vec![0; 16].into(),
        address: "new:1".into(),
        ..Default::default()
    };
    assert_eq!(id_of(&rig.ask(Kind::RegisterServer(register.clone()))), servers[0]);
    rig.open_chunk(2, &servers[..2]).unwrap();
    // A server that was draining when it died drains again when it comes back.
    assert_eq!(state(&mut rig, servers[0], pb::ServerState::Draining), 0);
    assert_eq!(state(&mut rig, servers[0], pb::ServerState::Dead), 0);
    rig.ask(Kind::RegisterServer(register.clone()));
    let now = |rig: &Rig| {
        let row = rig.ns.db().get::<Servers>(&mooseng_core::ids::ServerId(servers[0])).unwrap();
        row.unwrap().state()
    };
    assert_eq!(now(&rig), pb::ServerState::Draining);
    assert_eq!(state(&mut rig, servers[0], pb::ServerState::Active), 0);
    rig.ask(Kind::RegisterServer(register.clone()));
    assert_eq!(now(&rig), pb::ServerState::Active);
    assert_eq!(state(&mut rig, servers[3], pb::ServerState::Removed), Errno::EINVAL.get());
    assert_eq!(state(&mut rig, 99, pb::ServerState::Dead), Errno::ENOENT.get());
}

#[test]
fn a_dead_server_is_removed_in_steps() {
    let mut rig = Rig::tiny();
    let servers = rig.servers.clone();
    let lost = rig.servers[0];
    let remove = |rig: &mut Rig| {
        let errno = rig.ask(Kind::RemoveServer(pb::RemoveServerCmd { server: lost })).errno;
        let row = rig.ns.db().get::<Servers>(&mooseng_core::ids::ServerId(lost)).unwrap();
        (errno, row.map(|row| row.state()))
    };
    let f = rig.file(ROOT, "f");
    let stays = rig.open_chunk(1, &servers[..2]).unwrap();
    rig.commit(f, vec![piece(0, 100, (stays.id, 0))], &stays).unwrap();
    let stays = rig.seal(stays.id);
    for request in 2..5 {
        let chunk = rig.open_chunk(request, &servers[..2]).unwrap();
        rig.seal(chunk.id);
        rig.delete(chunk.id).unwrap();
    }
    let other = rig.open_chunk(5, &servers[1..3]).unwrap();
    let other = rig.seal(other.id);
    let generation = rig.alloc(other.id, 1, lost).unwrap();
    let unfinished = pb::Replica { r#gen: generation, shard: 1, server: lost };
    let active = Some(pb::ServerState::Active);
    let dead = Some(pb::ServerState::Dead);
    assert_eq!(remove(&mut rig), (Errno::EAGAIN.get(), active));
    let cmd = pb::ServerStateCmd { server: lost, state: pb::ServerState::Dead.into() };
    rig.ask(Kind::ServerState(cmd));
    let late = rig.replace(&other, other.replicas[1].r#gen, unfinished);
    assert_eq!(late.unwrap_err(), Errno::EAGAIN, "the new replica is on a dead server");
    assert_eq!(remove(&mut rig), (Errno::EBUSY.get(), dead));
    let generation = rig.alloc(stays.id, 0, servers[3]).unwrap();
    let copy = pb::Replica { r#gen: generation, shard: 0, server: servers[3] };
    rig.replace(&stays, stays.replicas[0].r#gen, copy).unwrap();

    // The deletion of chunks does not wait for the server from now on. Its replicas are doomed, in
    // case it comes back.
    assert_eq!(remove(&mut rig), (0, dead));
    assert_eq!((rig.rows::<Deleting>(), rig.rows::<Doomed>()), (3, 3));
    let removed = Some(pb::ServerState::Removed);
    assert_eq!(remove(&mut rig), (0, removed));
    assert_eq!(rig.rows::<Doomed>(), 4);
    let register = Kind::RegisterServer(pb::RegisterServerCmd {
        uuid: vec![0; 16].into(),
        address: "back:1".into(),
        ..Default::default()
    });
    assert_eq!(rig.ask(register.clone()).errno, Errno::ESTALE.get());
    let steps: Vec<_> = (0..4).map(|_| (remove(&mut rig), rig.rows::<Doomed>())).collect();
    let gone = ((Errno::ENOENT.get(), None), 0);
    assert_eq!(steps, [((0, removed), 2), ((0, removed), 0), ((0, None), 0), gone]);
    rig.drop_replica(&other, unfinished).unwrap();
    assert_eq!(rig.rows::<Doomed>(), 0, "the replica on the removed server is not doomed");
    assert_eq!(rig.ask(register).errno, Errno::ESTALE.get(), "the removed server is still refused");
}

#[test]
fn classes_are_created_by_name_and_inherited() {
    let mut rig = Rig::production();
    let mut put = |name: &str, data, parity| {
        let layout = Some(Layout { data, parity });
        let outcome = rig.ask(Kind::PutClass(pb::PutClassCmd {
            name: name.to_owned(),
            layout,
            policy: None,
            after: None,
            ..Default::default()
        }));
        Errno::check(outcome.errno).map(|()| id_of(&outcome))
    };
    assert_eq!(put("ec", 4, 2), Ok(1));
    assert_eq!(put("ec", 4, 2), Ok(1));
    assert_eq!(put("ec", 8, 2), Err(Errno::EEXIST));
    assert_eq!(put("default", 1, 2), Ok(0));
    assert_eq!(put("", 1, 2), Err(Errno::EINVAL));
    let dir = rig.mkdir(ROOT, "d");
    let set = |class| pb::SetattrOp { inode: dir, class: Some(class), ..Default::default() };
    assert_eq!(rig.op(Op::Setattr(set(9))).unwrap_err(), Errno::EINVAL);
    rig.op(Op::Setattr(set(1))).unwrap();
    let f = rig.file(dir, "f");
    assert_eq!(rig.attr(f).unwrap().class, 1, "the file inherits the class of its directory");
    match rig.query(Query::Classes(pb::ClassesQuery {})).result {
        Some(Answer::Classes(result)) => {
            let names: Vec<_> = result.classes.iter().map(|c| c.name.as_str()).collect();
            assert_eq!(names, ["default", "ec"]);
        }
        other => panic!("{other:?}"),
    }
}
