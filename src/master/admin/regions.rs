//! The administrator's calls about regions.

use super::super::{Shared, servers};
use super::ops::{linearizable_view, propose};
use super::status::each_row;
use super::{Failure, access};
use crate::ids::{ChunkId, InodeId, ROOT, ServerId};
use crate::namespace::RULES_REGIONS;
use crate::namespace::tables::{Chunks, Classes, Dentries, Inodes, Refs};
use crate::pb::{self, region_of};
use crate::placement::{self, Regions, ServerView};
use crate::tables::{Read, TableError, View};
use crate::wire::calls;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use tonic::Code;

/// Most files that a reply names, and most bytes of their paths.
const FILES_MAX: usize = 100_000;
const PATHS_BYTES_MAX: usize = 3 << 20;

type Servers = BTreeMap<ServerId, ServerView>;

fn not_now(text: String) -> Failure {
    Failure::new(Code::FailedPrecondition, text)
}

fn vet_region(servers: &Servers, region: &str) -> Result<(), Failure> {
    let mut known: BTreeSet<&str> = servers.values().map(|view| region_of(&view.labels)).collect();
    known.remove("");
    if known.contains(region) {
        return Ok(());
    }
    let text = format!(
        "no chunkserver has the label region={}: see `mooseng region list`",
        region.escape_debug()
    );
    Err(Failure::new(Code::NotFound, text))
}

/// Refuses a policy that the active servers cannot fulfil with this layout.
pub(super) fn vet_policy(
    shared: &Shared,
    layout: pb::Layout,
    policy: &pb::Policy,
) -> Result<(), Failure> {
    if shared.raft.rules() < RULES_REGIONS {
        return Err(not_now("not all masters run this version: upgrade them".to_owned()));
    }
    let servers = &servers::views(shared).map_err(|error| Failure::broken(shared, &error))?;
    if !policy.home.is_empty() {
        vet_region(servers, &policy.home)?;
    }
    let (pb::Layout { data, parity }, home) = (layout, &policy.home);
    let (fit, width) = (Regions { policy, servers }.capacity(parity), data + parity);
    match policy.survive_region {
        _ if fit >= width as usize || *policy == pb::Policy::default() => Ok(()),
        true => Err(not_now(format!(
            "{data}+{parity} survives a region only with at most {parity} shards in each, and \
             the regions take {fit} of its {width}: add a region or chunkservers, or choose more \
             parity"
        ))),
        false => Err(not_now(format!(
            "{data}+{parity} needs {width} chunkservers, region {home} has {fit}: add some, or choose a narrower class"
        ))),
    }
}

/// Asks the masters for their regions, if this one has any.
pub(super) async fn locate(shared: &Shared, masters: &mut [pb::MasterStatus]) {
    let ask = masters.iter_mut().filter(|_| !shared.region.is_empty()).map(|master| async move {
        let call = shared.pool.call::<calls::Leader>(
            &master.address,
            &pb::LeaderRequest {},
            Vec::new(),
            shared.limits.election_max,
        );
        master.region = call.await.map(|(reply, _)| reply.region).unwrap_or_default();
    });
    futures_util::future::join_all(ask.collect::<Vec<_>>()).await;
}

/// Declares the servers of a silent region dead, gives its classes another home, and names the files that cannot be
/// read without it. The servers count again when they return.
pub(super) async fn lose(
    shared: &Shared,
    request: pb::LoseRegionRequest,
) -> Result<pb::LoseRegionReply, Failure> {
    let (view, region) = (linearizable_view(shared).await?, &request.region);
    let broken = |error| Failure::broken(shared, &error);
    let mut there = servers::views(shared).map_err(broken)?;
    vet_region(&there, region)?;
    if !request.home.is_empty() {
        vet_region(&there, &request.home)?;
    }
    there.retain(|_, view| {
        region_of(&view.labels) == region
            && matches!(view.state, pb::ServerState::Active | pb::ServerState::Draining)
    });
    if let Some(server) = there.keys().find(|server| shared.soft().alive(**server, &shared.limits))
    {
        return Err(not_now(format!(
            "chunkserver {server} of region {region} is not silent: drain it instead, or stop it first"
        )));
    }
    for command in new_homes(shared, &view, &request)? {
        propose(shared, pb::proposal::Kind::PutClass(command)).await?;
    }
    let bury = |server| servers::set_state(shared, server, pb::ServerState::Dead);
    futures_util::future::try_join_all(there.into_keys().map(bury)).await?;
    unreadable(shared).await.map_err(broken)
}

/// The commands that move the classes of a lost region.
fn new_homes(
    shared: &Shared,
    view: &View,
    request: &pb::LoseRegionRequest,
) -> Result<Vec<pb::PutClassCmd>, Failure> {
    let mut commands = Vec::new();
    for pb::StorageClass { name, layout, policy, .. } in access::rows::<Classes>(shared, view, &0)?
    {
        let Some(old) = policy.filter(|policy| policy.home == request.region) else { continue };
        if request.home.is_empty() || request.home == request.region {
            return Err(not_now(format!(
                "class {name} is at home in {}: name another region with --home",
                old.home
            )));
        }
        commands.push(pb::PutClassCmd {
            name,
            layout,
            policy: Some(pb::Policy { home: request.home.clone(), ..old }),
        });
    }
    Ok(commands)
}

/// The files with bytes in chunks that have too few good shards.
async fn unreadable(shared: &Shared) -> Result<pb::LoseRegionReply, TableError> {
    let (view, servers, bad) =
        (shared.raft.view(), servers::views(shared)?, shared.soft().bad.clone());
    let (mut chunks, mut files, none) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    each_row::<Chunks>(&view, ChunkId(0), |id, chunk| {
        let health = placement::health(&chunk, &servers, bad.get(&chunk.id).unwrap_or(&none));
        chunks.extend((health.spare < 0).then_some(id));
        ChunkId(chunk.id + 1)
    })
    .await?;
    for chunk in chunks {
        let first = |chunk| (chunk, 0, InodeId(0), 0);
        for row in view.range::<Refs>(&first(chunk), Some(&first(ChunkId(chunk.get() + 1)))) {
            files.insert(row?.0.2);
        }
        if files.len() >= FILES_MAX {
            break;
        }
        tokio::task::yield_now().await;
    }
    let mut reply = paths(&view, &files).await?;
    reply.complete &= files.len() < FILES_MAX;
    Ok(reply)
}

/// One path of each of these files that has a name.
async fn paths(view: &View, files: &BTreeSet<InodeId>) -> Result<pb::LoseRegionReply, TableError> {
    let (named, mut dirs) = (names(view, files).await?, BTreeSet::new());
    for mut dir in named.values().map(|(parent, _)| *parent) {
        while dir != ROOT && dirs.insert(dir) {
            dir = InodeId(view.get::<Inodes>(&dir)?.unwrap_or_default().parent);
        }
    }
    let (dirs, mut bytes) = (names(view, &dirs).await?, 0);
    let path = |entry| {
        let upwards = std::iter::successors(Some(entry), |(parent, _): &&(InodeId, Vec<u8>)| {
            dirs.get(parent)
        });
        Bytes::from(upwards.fold(Vec::new(), |below, (_, name)| [b"/", &name[..], &below].concat()))
    };
    let fits = |path: &Bytes| {
        bytes += path.len();
        bytes <= PATHS_BYTES_MAX
    };
    let mut unreadable: Vec<Bytes> = named.values().map(path).take_while(fits).collect();
    unreadable.sort();
    Ok(pb::LoseRegionReply { complete: unreadable.len() == named.len(), unreadable })
}

/// A directory and a name of each of these inodes. No table leads from an inode to its names, so this reads all names.
async fn names(
    view: &View,
    inodes: &BTreeSet<InodeId>,
) -> Result<BTreeMap<InodeId, (InodeId, Vec<u8>)>, TableError> {
    let mut found = BTreeMap::new();
    if !inodes.is_empty() {
        each_row::<Dentries>(view, (ROOT, Vec::new()), |mut key, row| {
            if inodes.contains(&InodeId(row.inode)) {
                found.insert(InodeId(row.inode), key.clone());
            }
            key.1.push(0);
            key
        })
        .await?;
    }
    Ok(found)
}
