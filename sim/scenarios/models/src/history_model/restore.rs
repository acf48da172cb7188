//! After a restore the chunkservers report replicas that the lost masters have moved (invariant
//! U3).

use super::{Run, SERVERS, expect, rows};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{Generation, ServerId};
use mooseng_core::pb::{self, proposal::Kind};
use mooseng_namespace::first_id;
use mooseng_namespace::tables::{Chunks, Doomed, Servers};
use mooseng_tables::Read;

impl Run {
    /// A replica of the old epoch takes its shard's place once, and the one that it replaces is
    /// doomed for good.
    pub fn inherit_replicas(&mut self) {
        let mut heirs = Vec::new();
        for (_, old) in rows::<Chunks>(&self.masters).into_iter().take(12) {
            let shard = self.rng.below(2) as u32;
            let server = 1 + self.rng.below(SERVERS);
            // The backup may know that a repair has begun.
            let begun = self.command(Kind::AllocReplica(pb::AllocReplicaCmd {
                chunk: old.id,
                shard,
                server,
            }));
            heirs.push((pb::Replica { r#gen: begun.unwrap_or(1 << 20), shard, server }, old));
        }
        while self.command(Kind::EndSession(pb::EndSessionCmd {
            session: self.batches[0].session,
            expired: true,
            ..Default::default()
        })) != Ok(0)
        {}
        expect("a new epoch", self.command(Kind::BeginEpoch(1)), Ok(0));
        for (new, old) in heirs {
            let has_adopted = |run: &Run| {
                run.view()
                    .get::<Servers>(&ServerId(new.server))
                    .expect("tables")
                    .is_some_and(|it| it.has_adopted)
            };
            let replaced = old.replicas[new.shard as usize];
            let had_adopted = has_adopted(self);
            for (replica, right) in [
                (pb::Replica { server: 99, ..new }, Err(Errno::EINVAL)),
                (pb::Replica { shard: old.replicas.len() as u32, ..new }, Ok(0)),
                (pb::Replica { r#gen: first_id(1), ..new }, Ok(0)),
                (new, Ok(1)),
                (new, Ok(0)),
                (replaced, Ok(0)),
            ] {
                let pb::Replica { r#gen, shard, server: to } = replica;
                let replicas = vec![pb::ReplicaId { chunk: old.id, r#gen, shard, data_shards: 1 }];
                expect(
                    (replica, &old),
                    self.command(Kind::InheritReplicas(pb::AdoptReplicasCmd {
                        from: 0,
                        to,
                        replicas,
                    })),
                    right,
                );
            }
            let id = mooseng_core::ids::ChunkId(old.id);
            let mut right = old.replicas;
            right[new.shard as usize] = new;
            let is_doubled = right.iter().filter(|it| it.server == new.server).count() > 1;
            let doomed = (ServerId(replaced.server), id, Generation(replaced.r#gen));
            expect(
                "the replicas",
                self.view().get::<Chunks>(&id).expect("tables").map(|it| it.replicas),
                Some(right),
            );
            expect(
                "whether the old replica is doomed",
                self.view().contains::<Doomed>(&doomed).expect("tables"),
                true,
            );
            expect("whether the server is audited", has_adopted(self), had_adopted || is_doubled);
        }
        self.end_command();
    }
}
