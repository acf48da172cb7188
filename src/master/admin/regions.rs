//! The administrator's calls about regions.

use super::failure::Failure;
use super::{access, linearizable_view, status, unreadable, vet_rules};
use crate::Shared;
use crate::chunkservers;
use mooseng_core::ids::ServerId;
use mooseng_core::pb::{self, region_of, regions_cmd::Kind};
use mooseng_core::posix::Feature;
use mooseng_namespace::tables::{Classes, RegionSettings};
use mooseng_placement::{Domains, Regions, ServerView};
use mooseng_tables::{Read, View};
use std::collections::{BTreeMap, BTreeSet};

/// Lowest limit of a region, bytes per second. Below it the shortest slices would hold their chunks
/// for minutes.
const RATE_MIN: u64 = 10_000;

type Servers = BTreeMap<ServerId, ServerView>;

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
    Err(Failure::not_found(text))
}

/// Refuses a policy that the active servers cannot fulfil with this layout.
pub(super) fn vet_policy(
    shared: &Shared,
    layout: pb::Layout,
    policy: &pb::Policy,
) -> Result<(), Failure> {
    vet_rules(shared, Feature::Regions)?;
    let servers = &chunkservers::views(shared).map_err(shared.stops())?;
    if !policy.home.is_empty() {
        vet_region(servers, &policy.home)?;
    }
    vet_copies(servers, layout, policy)?;
    let pb::Layout { data, parity } = layout;
    let home = &policy.home;
    let fit = Regions { policy, servers, domains: &Domains::of(servers), wish: Default::default() }
        .capacity(parity);
    let width = data + parity;
    match policy.survive_region {
        _ if fit >= width as usize => Ok(()),
        false if home.is_empty() => Ok(()),
        true => Err(Failure::not_now(format!(
            "{data}+{parity} survives the loss of a region only with at most {parity} shards per \
             region, and the regions can hold only {fit} of its {width} shards: add a region or \
             chunkservers, or choose more parity"
        ))),
        false => Err(Failure::not_now(format!(
            "{data}+{parity} needs {width} chunkservers, but region {home} has {fit}: add \
             chunkservers, or choose a narrower layout"
        ))),
    }
}

/// Refuses regions for copies that are named twice, are the home, or have too few active servers.
fn vet_copies(servers: &Servers, layout: pb::Layout, policy: &pb::Policy) -> Result<(), Failure> {
    for (nth, region) in policy.copies.iter().enumerate() {
        vet_region(servers, region)?;
        if *region == policy.home || policy.copies[..nth].contains(region) {
            let text = format!(
                "region {region} is specified twice: each region for remote replicas must be \
                 listed once and differ from the home region"
            );
            return Err(Failure::invalid(text));
        }
        let there = pb::Policy { home: region.clone(), ..Default::default() };
        let has = Regions {
            policy: &there,
            servers,
            domains: &Domains::of(servers),
            wish: Default::default(),
        }
        .capacity(0);
        let pb::Layout { data, parity } = layout;
        if has < data as usize {
            return Err(Failure::not_now(format!(
                "a remote replica of {data}+{parity} needs {data} chunkservers, but region \
                 {region} has {has}: add chunkservers, or choose a narrower layout"
            )));
        }
    }
    Ok(())
}

/// Declares the servers of a silent region dead, gives its classes another home, and names the
/// files that cannot be read without it. The servers count again when they return.
pub(super) async fn lose(
    shared: &Shared,
    request: pb::LoseRegionRequest,
) -> Result<pb::LoseRegionReply, Failure> {
    let view = linearizable_view(shared).await?;
    let region = &request.region;
    let broken = shared.stops();
    let mut there = chunkservers::views(shared).map_err(broken)?;
    vet_region(&there, region)?;
    if !request.home.is_empty() {
        vet_region(&there, &request.home)?;
    }
    there.retain(|_, view| region_of(&view.labels) == region && view.counts());
    let heard =
        || there.keys().find(|server| shared.leader_state().beats.alive(**server, &shared.limits));
    // A new leader takes every server for alive until it has been silent for a while.
    let is_new = || shared.leader_state().beats.age() < shared.limits.server_suspect * 2;
    while heard().is_some() && is_new() {
        tokio::time::sleep(shared.limits.heartbeat).await;
    }
    if let Some(server) = heard() {
        return Err(Failure::not_now(format!(
            "chunkserver {server} in region {region} is still reachable: drain it instead, or stop \
             it first"
        )));
    }
    for command in new_homes(shared, &view, &request)? {
        shared.propose(pb::proposal::Kind::PutClass(command)).await?;
    }
    let bury = |server| chunkservers::set_state(shared, server, pb::ServerState::Dead);
    futures_util::future::try_join_all(there.into_keys().map(bury)).await?;
    unreadable::list(shared, &pb::AtRiskRequest::default()).await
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
            return Err(Failure::not_now(format!(
                "class {name} has {} as its home region: specify a new one with --home",
                old.home
            )));
        }
        let mut policy = pb::Policy { home: request.home.clone(), ..old };
        policy.copies.retain(|region| *region != request.home);
        commands.push(pb::PutClassCmd { name, layout, policy: Some(policy), ..Default::default() });
    }
    Ok(commands)
}

/// Sets which regions lead if they can (invariant R5). An empty order lets any master lead.
pub(super) async fn order(shared: &Shared, request: pb::RegionOrder) -> Result<u64, Failure> {
    let view = linearizable_view(shared).await?;
    let mut masters = status::masters(shared, &view).map_err(shared.stops())?;
    status::ask_masters(shared, &mut masters).await;
    for (nth, region) in request.regions.iter().enumerate() {
        let name = region.escape_debug();
        if region.is_empty()
            || !masters.iter().any(|master| master.voter && master.region == *region)
        {
            let text = format!("no voter has the label region={name}: see `mooseng region list`");
            return Err(Failure::not_found(text));
        }
        if request.regions[..nth].contains(region) {
            let text = format!("region {name} is specified twice: list each region once");
            return Err(Failure::invalid(text));
        }
    }
    change(shared, Kind::Order(request)).await
}

/// Limits the rate of rebuilds into a region.
pub(super) async fn limit(shared: &Shared, request: pb::RegionLimit) -> Result<u64, Failure> {
    if request.bytes_per_second > 0 || !has_limit(shared, &request.region)? {
        let servers = chunkservers::views(shared).map_err(shared.stops())?;
        vet_region(&servers, &request.region)?;
    }
    if (1..RATE_MIN).contains(&request.bytes_per_second) {
        let text = format!(
            "the rate limit must be at least {RATE_MIN} bytes per second: specify a higher one, or \
             0 for no limit"
        );
        return Err(Failure::invalid(text));
    }
    change(shared, Kind::Limit(request)).await
}

fn has_limit(shared: &Shared, region: &str) -> Result<bool, Failure> {
    let settings = shared.raft.view().get::<RegionSettings>(&0);
    let settings = settings.map_err(shared.stops())?;
    Ok(settings.is_some_and(|settings| settings.limits.contains_key(region)))
}

async fn change(shared: &Shared, kind: Kind) -> Result<u64, Failure> {
    vet_rules(shared, Feature::Regions)?;
    shared.propose(pb::proposal::Kind::Regions(pb::RegionsCmd { kind: Some(kind) })).await?;
    Ok(0)
}
