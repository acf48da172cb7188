//! The machines of chunkservers.

use super::full::{CHUNK_PORT, Cluster};
use super::{CLUSTER, chunkserver_ip};
use crate::disk::rated::Speed;
use crate::disk::{DISK_BYTES, SimDisk};
use crate::world::{NodeContext, NodeSpec, Role, World};
use mooseng_chunkserver::{Chunkserver, ChunkserverConfig, Opener};
use mooseng_core::seam::Disk;
use std::future::Future;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;

/// Changes the settings of a chunkserver at each start. It gets the name of the machine.
pub type Settings = Arc<dyn Fn(&str, &mut ChunkserverConfig) + Send + Sync>;

/// Where a machine's disk is mounted.
pub fn mount_point(index: usize) -> String {
    format!("/disk{index}")
}

/// Has a chunkserver open its disks by their mount points, as the daemon does.
fn by_mount_points(context: &NodeContext, config: &mut ChunkserverConfig) {
    let world = context.world.clone();
    let name = context.name.clone();
    let incarnation = context.incarnation;
    config.dirs = (0..context.disks.len()).map(|index| mount_point(index).into()).collect();
    config.opener = Some(Opener(Arc::new(move |dir: &Path| {
        let mut disks = world
            .upgrade()
            .expect("the world outlives its machines")
            .disks(&name)
            .into_iter()
            .enumerate();
        let (index, disk) = disks
            .find(|it| Path::new(&mount_point(it.0)) == dir)
            .ok_or("no such directory; create it")?;
        Ok(disk.handle_at(incarnation, mount_point(index)))
    })));
}

/// Lets a chunkserver find a disk again that has failed at its start, as the daemon does.
fn by_names(disks: Vec<Arc<dyn Disk>>) -> Opener {
    Opener(Arc::new(move |dir: &Path| {
        let found = disks.iter().find(|disk| Path::new(&disk.describe()) == dir);
        found.cloned().ok_or("no such directory; create it".to_owned())
    }))
}

impl Cluster {
    /// Adds a chunkserver's machine.
    pub fn add_server(&self, world: &Arc<World>, number: u32) {
        let name = format!("s{number}");
        let bytes = self.server_bytes.lock().get(&number).copied().unwrap_or(DISK_BYTES);
        let disk = |index: u32| {
            let label = if index == 0 { name.clone() } else { format!("{name} disk {index}") };
            let disk = SimDisk::new(&label, bytes, world.options.seed);
            if world.options.tiered {
                disk.set_kind(["hdd", "ssd"][(number + index) as usize % 2]);
            }
            disk
        };
        let disks = (0..world.options.server_disks).map(disk).collect();
        let limits = world.limits();
        let masters = world.options.masters;
        let roaming = self.roaming.clone();
        let settings = self.server_settings.clone();
        let labels = world.options.labels(&name);
        let power = self.power.clone();
        let start = move |context: NodeContext| {
            let mut config = ChunkserverConfig {
                labels: labels.clone(),
                listen: roaming.listen(&context, CHUNK_PORT),
                advertise: roaming.advertise(&context).unwrap_or_default(),
                masters: roaming.masters(masters),
                limits: limits.clone(),
                admission: context.admission(),
                cluster: Some(CLUSTER),
                ..ChunkserverConfig::default()
            };
            let mut disks = context.disks.clone();
            if let Some(settings) = settings.get() {
                by_mount_points(&context, &mut config);
                settings(&context.name, &mut config);
                disks.clear();
            } else {
                config.opener = Some(by_names(disks.clone()));
            }
            let ends_if_refused = roaming.is_on();
            let power = power.clone();
            let main = async move {
                match Chunkserver::start(config, disks).await {
                    Ok(running) => {
                        context.runs();
                        if ends_if_refused {
                            return context.say(&running.refused().await);
                        }
                        power.obey(&context.name, || running.departure()).await
                    }
                    Err(error) => context.say(&format!("does not run: {error}")),
                }
            };
            Box::pin(main) as Pin<Box<dyn Future<Output = ()>>>
        };
        let role = Role::Chunkserver;
        let ip = chunkserver_ip(number);
        let spec = NodeSpec { name, role, ip, disks, start: Arc::new(start) };
        self.add_machine(world, spec, Speed::SERVER, bytes);
    }
}
