//! The commands `mooseng region …` in a simulated cluster. Each error is the leader's reason for
//! its refusal.

use super::full::Cluster;
use crate::world::World;
use mooseng_core::pb::{self, admin_call::Call};

impl Cluster {
    /// `mooseng status`.
    pub async fn status(&self, world: &World) -> Result<pb::StatusReply, String> {
        let (name, admin) = self.admin(world).ok_or("no master leads")?;
        let reply = world.run_on(&name, async move { admin.report().await }).await;
        reply.ok_or("the leader ended")?.map_err(|status| status.message().to_owned())
    }

    /// `mooseng region order`.
    pub async fn order_regions(&self, world: &World, regions: &[&str]) -> Result<(), String> {
        let regions = regions.iter().map(|region| (*region).to_owned()).collect();
        self.administer(world, Call::OrderRegions(pb::RegionOrder { regions })).await
    }

    /// `mooseng region limit`.
    pub async fn limit_region(
        &self,
        world: &World,
        region: &str,
        bytes_per_second: u64,
    ) -> Result<(), String> {
        let limit = pb::RegionLimit { region: region.to_owned(), bytes_per_second };
        self.administer(world, Call::LimitRegion(limit)).await
    }

    /// `mooseng region lost`. Returns the names of the unreadable files of the root.
    pub async fn lose_region(
        &self,
        world: &World,
        region: &str,
        home: &str,
    ) -> Result<Vec<String>, String> {
        let request = pb::LoseRegionRequest { region: region.to_owned(), home: home.to_owned() };
        self.losses(world, Call::LoseRegion(request)).await
    }

    /// `mooseng region unreadable`. Returns the names of such files of the root.
    pub async fn unreadable(&self, world: &World) -> Result<Vec<String>, String> {
        self.losses(world, Call::ListUnreadable(Default::default())).await
    }

    async fn losses(&self, world: &World, call: Call) -> Result<Vec<String>, String> {
        let (name, admin) = self.admin(world).ok_or("no master leads")?;
        let reply = world.run_on(&name, async move { admin.losses(call).await }).await;
        let reply =
            reply.ok_or("the leader ended")?.map_err(|status| status.message().to_owned())?;
        let names = reply.unreadable.iter().map(|path| String::from_utf8_lossy(&path[1..]).into());
        if reply.complete { Ok(names.collect()) } else { Err("the list is incomplete".to_owned()) }
    }
}
