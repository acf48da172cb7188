//! Lifecycle rules beside writers, and downloads of a log that grows. Objects expire within seconds,
//! and a writer often replaces one just then. O25 judges each expiry in the masters' log.

use super::gateway::Gateway;
use futures_util::future::join;
use mooseng::fs::{Filesystem, OpenOptions};
use mooseng_core::pb::{About, BucketSetting, Condition, ExpiryRule};
use mooseng_objects::{Result, Setting};
use mooseng_sim_support::files::noise;
use mooseng_sim_world::oracles::truth::objects::{BUCKET, EXPIRING, expiry_age};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::World;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::time::sleep;

/// The counter of downloads during which their file has grown.
pub const GROWN: &str = "downloads beside growth";
const LOG: &str = "log";

impl Gateway<'_> {
    pub(super) async fn expire(&self, rng: &mut Rng) -> Result<()> {
        let key = &[EXPIRING, *rng.pick(&["a", "b", "c/d"])].concat();
        let Some(present) = self.since(self.now(), key).pop().flatten() else {
            return self.write(rng, key, None).await;
        };
        if self.bucket.setting(Setting::Lifecycle).await?.is_none() {
            let objects_s = expiry_age().as_secs();
            let rules =
                vec![ExpiryRule { prefix: EXPIRING.to_owned(), objects_s, ..Default::default() }];
            self.bucket
                .configure(Setting::Lifecycle, Some(BucketSetting { rules, ..Default::default() }))
                .await?;
        }
        let is_due = self.process.users.truth.model().is_due(present.0);
        if !is_due || rng.chance(1, 3) {
            return self.bucket.expire().await.map(drop);
        }
        let most_us = 1_000 << rng.below(6);
        // Older masters do not look at the rules when they delete.
        if rng.chance(1, 4) && self.process.client.guards_settings() {
            let remove_rule = async {
                sleep(Duration::from_micros(rng.below(most_us))).await;
                self.bucket.configure(Setting::Lifecycle, None).await
            };
            let (expired, removed) = join(self.bucket.expire(), remove_rule).await;
            return expired.and(removed);
        }

        let mut writer = self.bucket.begin(key, Condition::default()).await?;
        writer.write(noise(rng, 40)).await?;
        let replace = async {
            sleep(Duration::from_micros(rng.below(most_us))).await;
            writer.finish(About::default()).await
        };
        let (expired, replaced) = join(self.bucket.expire(), replace).await;
        expired.and(replaced).map(drop)
    }

    pub(super) async fn read_log(&self) -> Result<()> {
        let from = self.now();
        let Some((_, bytes)) = self.get(LOG, 40).await? else { return Ok(()) };
        let versions = self.since(from, LOG);
        let is_longer =
            versions.iter().flatten().any(|it| it.1.content.size() > bytes.len() as u64);
        stats::add(GROWN, is_longer.into());
        Ok(())
    }
}

/// A mount appends to the log, begins it anew, or writes a file that will expire.
pub(super) async fn write(files: &Filesystem, rng: &mut Rng) -> std::io::Result<()> {
    match rng.below(30) {
        0 => files.write(format!("{BUCKET}/{EXPIRING}m"), noise(rng, 100)).await,
        1 | 2 => files.write(format!("{BUCKET}/{LOG}"), noise(rng, 12_000)).await,
        _ => {
            let options = OpenOptions::new().append(true).create(true);
            let mut file = files.open_with(format!("{BUCKET}/{LOG}"), options).await?;
            file.write_all(&noise(rng, 900)).await?;
            file.close().await
        }
    }
}

/// Sets all clocks an hour ahead, and back, a few times.
pub(super) async fn jump(world: &World) {
    let mut rng = world.rng("jumps");
    for by_ms in [3_600_000, -3_600_000, 3_600_000, -3_600_000] {
        sleep(expiry_age() * 2 + Duration::from_millis(rng.below(3_000))).await;
        world.all_names().iter().for_each(|name| world.step_clock(name, by_ms));
    }
}
