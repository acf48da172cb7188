//! A tenant has a snapshot taken while its mount has uncommitted changes.

use super::tenant::Tenant;
use super::visits::{Step, Trouble};
use mooseng_sim_world::oracles::truth::{ROOT, Tree};
use mooseng_sim_world::{stats, trace};

/// The counter of snapshots that had all of a tenant's changes.
pub const COMPARED: &str = "snapshots compared with a home";

impl Tenant {
    /// O23: a snapshot of the tenant's volume, or of one around it, has all that the tenant has done
    /// before the command, synced or not, unless the command names its mount.
    pub async fn snapshot_home(&mut self) -> Step {
        self.write().await?;

        let stage = self.stage.clone();
        let around = stage.volumes().iter().filter(|it| self.volume.starts_with(**it));
        let volume = *self.rng.pick(&Vec::from_iter(around));
        let name = format!("{}-{}", self.host, trace::now_ns());
        self.calls(0, format!("take the snapshot {name} of {volume:?}"));
        let session = self.session();
        let taken = stage.take_snapshot(volume, &name).await;
        // The leader neither asks nor names a mount whose session had ended before the command.
        let taken = taken.filter(|_| session.is_some() && session == self.session());
        let compared = match taken {
            Some((snapshot, silent)) if !silent.contains(&self.host) => {
                self.compare_with(&snapshot.tree)
            }
            _ => Ok(()),
        };

        stage.delete_snapshot(volume, name).await;
        compared
    }

    fn compare_with(&self, snapshot: &Tree) -> Step {
        for (path, at) in &self.home.names {
            let own = &self.home.files[*at];
            let why = match snapshot.find(ROOT, path).filter(|ino| *ino == own.ino) {
                Some(ino) => own.content.difference(&snapshot.node(ino).content.bytes()),
                None => Some("no such file".to_owned()),
            };
            if let Some(why) = why {
                return Err(Trouble::Wrong(own.ino, format!("the snapshot has {why} at {path}")));
            }
        }
        stats::count(COMPARED);
        Ok(())
    }
}
