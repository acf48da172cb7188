//! A program with the export of one volume. It compares the files with the log, tries to read
//! beyond them, and changes them.

use super::Claim;
use super::driver::{DEADLINE, Driver};
use crate::everything::{Mount, Step, Trouble, Visitor, XATTR};
use mooseng_admission::Admission;
use mooseng_client::{Client, ClientConfig};
use mooseng_core::errno::Errno;
use mooseng_core::pb::{self, Credential, query::Query, query_result::Result as Found};
use mooseng_core::trust::credential::Place;
use mooseng_namespace::tables::Parties;
use mooseng_sim_support::files::noise;
use mooseng_sim_world::disk::SimDisk;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{O_CREAT, O_RDWR};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::{stats, trace};
use mooseng_tables::Read;
use mooseng_wire::{CallError, calls};

const BLOCK: u64 = 4096;
const FILES: [&str; 5] = ["/a", "/b", "/d/a", "/d/b", "/d/e/a"];
/// All bytes of a file that has no name, and so is in no clone.
const SECRET: u8 = 0xee;

/// `None` if a fault has ended the pod.
pub(super) async fn run(
    driver: &Driver,
    claim: &Claim,
    credential: Credential,
    rng: Option<&mut Rng>,
) -> Option<()> {
    let claims = &driver.claims;
    let began_ns = trace::now_ns();
    let world = &claims.world;
    let truth = &claims.truth;
    let host = format!("{}-pod-{began_ns}", driver.context.name);
    let place = Place::on(&SimDisk::new("secret", 1 << 20, 0).handle(0));
    place.store(&credential).expect("a disk without faults");
    let admission = Admission { credential: Some(place), ..Admission::default() };
    let client = Client::connect_with(
        ClientConfig { host: host.clone(), ..driver.config.clone() },
        Some(admission),
    )
    .await
    .ok()?;
    let mut mount = Mount::new(client.clone(), "");
    let tree = truth.model().now.tree.clone();
    let work = async {
        let paths = tree.paths(claim.volume);
        for (path, ino) in &paths {
            Visitor { mount: &mut mount, truth }.resting(path, *ino, tree.node(*ino)).await?;
            stats::count("files of pods compared");
        }
        match rng {
            Some(rng) => change(&mut mount, rng).await,
            None => {
                pry(driver, claim, &credential, &paths).await;
                Ok(())
            }
        }
    };
    let done = work.await;
    driver.context.did(began_ns, &format!("pod on {}", claim.path), &format!("{done:?}"));
    let has_ended = truth.model().ended_sessions(&host) > 0 || client.stats().sessions_lost > 0;
    // An earlier call that removes the export or the volume may have come late.
    let is_out = claims
        .cluster
        .leader_view(world)
        .is_ok_and(|view| !view.contains::<Parties>(&credential.key().to_vec()).expect("tables"));
    let lacks_servers =
        world.absences.most(began_ns, trace::now_ns(), world.limits().server_suspect) > 0;
    match &done {
        Ok(()) => stats::count(stats::OPERATIONS),
        Err(_) if has_ended || is_out => stats::count("error: the session ended"),
        Err(Trouble::Failed(Errno::ENOSPC)) if lacks_servers => {
            stats::count("error: too few chunkservers")
        }
        // O22 judges each refusal of the masters.
        Err(Trouble::Failed(Errno::EDQUOT)) => {}
        Err(Trouble::Failed(errno)) => violation(
            Oracle::Availability,
            format!("{host} gets {errno:?} in {}, which no fault explains", claim.path),
        ),
        Err(Trouble::Wrong(ino, why)) => {
            truth.model().wrong(*ino, &format!("in {}, {why}", claim.path))
        }
    }
    let _ = client.shutdown().await;
    done.ok()
}

async fn change(mount: &mut Mount, rng: &mut Rng) -> Step {
    let tolerated =
        |done| if matches!(done, Err(Errno::EEXIST | Errno::ENOENT)) { Ok(()) } else { done };
    for dir in ["/d", "/d/e"] {
        tolerated(mount.mkdir(dir).await)?;
    }
    let secret = mount.open("/secret", O_RDWR | O_CREAT).await?;
    mount.remove("/secret", false).await?;
    mount.write(secret, 0, &vec![SECRET; 3 * BLOCK as usize].into()).await?;
    mount.fsync(secret).await?;
    for _ in 0..rng.range(2, 7) {
        let path = *rng.pick(&FILES);
        let other = *rng.pick(&FILES);
        let file = mount.open(path, O_RDWR | O_CREAT).await?;
        let len = *rng.pick(&[10, 5_000, 9_000, 70_000]);
        mount.write(file, *rng.pick(&[0, 0, 3_000, 20_000]), &noise(rng, len)).await?;
        mount.close(file).await?;
        // The two names lie far apart in the walk of a clone.
        tolerated(mount.link(path, &format!("/z{}", rng.below(6))).await)?;
        tolerated(match rng.below(5) {
            0 => mount.link(path, other).await,
            1 => mount.remove(other, false).await,
            _ => mount.set_xattr(path, XATTR, &rng.u64().to_le_bytes()).await,
        })?;
    }
    // This secret follows the files in their chunk.
    mount.client.sync_all().await.map_err(|lost| lost.errno)?;
    mount.write(secret, 3 * BLOCK, &vec![SECRET; 3 * BLOCK as usize].into()).await?;
    mount.fsync(secret).await?;
    mount.close(secret).await?;
    Ok(mount.client.sync_all().await.map_err(|lost| lost.errno)?)
}

/// O17: the tickets for the chunks of another volume open no block that has only a secret. With
/// erasure coding they open whole stripes (invariant Y5), and no secret is so long.
async fn pry(
    driver: &Driver,
    claim: &Claim,
    credential: &Credential,
    paths: &[(String, u64)],
) -> Option<()> {
    // Without a roster the pool calls any server.
    let pool = driver.claims.pool(&Credential { roster: None, ..credential.clone() });
    let ask = async |queries: Vec<pb::Query>| {
        let reply = driver
            .claims
            .call::<calls::Query>(&pool, &pb::QueryRequest { queries, ..Default::default() })
            .await?;
        Some(Vec::from_iter(reply.results.into_iter().filter_map(|it| it.result)))
    };
    let others = driver.claims.all().into_iter().filter(|it| it.volume != claim.volume);
    if let [found, ..] = &ask(others
        .map(|it| Query::Getattr(pb::GetattrQuery { inode: it.volume }).into())
        .collect())
    .await?[..]
    {
        violation(Oracle::AccessControl, format!("the export of {} has got {found:?}", claim.path));
    }
    let extents = paths.iter().map(|it| {
        Query::Extents(pb::ExtentsQuery { inode: it.1, from: 0, to: 0, limit: 16 }).into()
    });
    let chunks = |found| match found {
        Found::Extents(pb::ExtentsResult { chunks, .. })
        | Found::Chunks(pb::ChunksResult { chunks }) => chunks,
        _ => Vec::new(),
    };
    let is_lent = |it: &pb::ChunkInfo| {
        it.chunk
            .as_ref()
            .is_some_and(|it| it.volume != claim.volume && it.layout.unwrap_or_default().data == 1)
    };
    let of_file = ask(extents.collect()).await?.into_iter().flat_map(chunks).find(is_lent)?;
    let by_id = ask(vec![
        Query::Chunks(pb::ChunksQuery { chunks: vec![of_file.chunk.as_ref()?.id] }).into(),
    ])
    .await?;
    for pb::ChunkInfo { chunk, servers, .. } in by_id.into_iter().flat_map(chunks).chain([of_file])
    {
        let (chunk, server) = chunk.zip(servers.first())?;
        let replica = chunk.replicas.first().map(|it| pb::ReplicaId {
            chunk: chunk.id,
            r#gen: it.r#gen,
            shard: it.shard,
            data_shards: 1,
        });
        // A read may also begin in a lent block, and go on to the chunk's end.
        let end = chunk.committed_len / BLOCK;
        let long = (4..8).filter(|len| *len <= end).map(|len| (end - len, len));
        let range = |(block, blocks)| pb::ReadRange { offset: block * BLOCK, len: blocks * BLOCK };
        let single = Vec::from_iter((0..4).map(|block| (block, 1)).chain(long).map(range));
        // A list may begin with a lent block too.
        let lists =
            single[..4].iter().flat_map(|first| single.iter().map(|it| (*first, vec![*it])));
        for (first, further) in single.iter().map(|it| (*it, Vec::new())).chain(lists) {
            let pb::ReadRange { offset, len } = first;
            let ticket = server.ticket.clone();
            let read = pb::ReadRequest { replica, offset, len, ticket, further };
            match pool.call::<calls::Read>(&server.address, &read, Vec::new(), DEADLINE).await {
                Ok((_, bytes)) if bytes.ends_with(&[SECRET; BLOCK as usize]) => violation(
                    Oracle::AccessControl,
                    format!(
                        "the export of {} has read a secret of volume {}",
                        claim.path, chunk.volume
                    ),
                ),
                Err(CallError::Refused(_)) => stats::count("blocks refused to a clone"),
                _ => {}
            }
        }
    }
    Some(())
}
