//! Scrubs this master's tables in the background (invariant C4): at each start, after each
//! `scrub_period`, and when an administrator or a dispute asks for it.

use super::core::Core;
use super::integrity::Cause;
use mooseng_core::{guard, mark, seam};
use mooseng_tables::{BlockScrub, RowScrub, TableError};
use std::sync::Arc;
use std::time::Duration;

/// Longest pause between two checks of the rows in memory, which are cheap.
const MEMORY_PAUSE: Duration = Duration::from_secs(5);
/// Steps in a second, at the full rate.
const STEPS_PER_SECOND: u64 = 8;
/// Least and most bytes that a step reads.
const STEP_BYTES_MIN: u64 = 4 << 10;
const STEP_BYTES_MAX: u64 = 1 << 20;
/// An administrator waits for an ordered scrub, so it reads so many times as fast.
const ORDERED_SPEEDUP: u32 = 8;
/// For how long a scrub that has found rot tries to have the table file written anew.
const REWRITE_DEADLINE: Duration = Duration::from_secs(60);

/// Why a scrub has not reached its end.
enum Interruption {
    /// The tables were replaced, or the node stops.
    Void,
    Failed(TableError),
}

impl From<TableError> for Interruption {
    fn from(error: TableError) -> Interruption {
        Interruption::Failed(error)
    }
}

/// Runs for the life of the node. Tables that are `damaged_for_good` are not read.
pub async fn run(core: Arc<Core>, damaged_for_good: bool) {
    let memory = async {
        loop {
            tokio::time::sleep(
                MEMORY_PAUSE.min(core.limits.scrub_period).max(core.limits.heartbeat),
            )
            .await;
            judged(&core, check_memory(&core)).await;
        }
    };
    tokio::join!(biased; memory, scrub_regularly(&core, damaged_for_good));
}

async fn scrub_regularly(core: &Core, damaged_for_good: bool) {
    let integrity = &core.shared.integrity;
    loop {
        let round = async {
            let due = seam::now() + core.limits.scrub_period.max(core.limits.heartbeat);
            let (orders, is_ordered) = integrity.scrub_orders();
            while !damaged_for_good && !judged(core, scrub(core, is_ordered)).await {
                tokio::time::sleep(core.limits.election_max).await;
            }
            integrity.note_scrubbed(orders);
            tokio::time::sleep(seam::now().until(due)).await;
        };
        tokio::select! {
            biased;
            () = integrity.scrub_wanted.notified() => {}
            () = round => {}
        }
    }
}

/// Runs a check, and quarantines this master if it fails. Returns whether it has passed.
async fn judged(core: &Core, check: impl Future<Output = Result<(), Interruption>>) -> bool {
    if core.is_quarantined() {
        return false;
    }
    let installs = core.shared.lock().installs;
    match check.await {
        Ok(()) => return true,
        // An error of reading counts too: if the process ended, each start would meet it again.
        Err(Interruption::Failed(error)) if installs == core.shared.lock().installs => {
            mark!("raft: scrub finds damage");
            core.shared.integrity.quarantine(Cause::Damage, error.finding());
        }
        Err(_) => {}
    }
    false
}

async fn aside<T: Send + 'static>(
    core: &Core,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Interruption> {
    core.shared.work.run(work).await.ok_or(Interruption::Void)
}

async fn check_memory(core: &Core) -> Result<(), Interruption> {
    let view = core.shared.lock().machine.db().view();
    Ok(aside(core, move || view.verify_memory()).await??)
}

async fn scrub(core: &Core, is_ordered: bool) -> Result<(), Interruption> {
    let rate = core.limits.scrub_bytes_per_second.max(STEP_BYTES_MIN);
    let bytes = (rate / STEPS_PER_SECOND).clamp(STEP_BYTES_MIN, STEP_BYTES_MAX);
    let pause = Duration::from_secs_f64(bytes as f64 / rate as f64);
    let pause = if is_ordered { pause / ORDERED_SPEEDUP } else { pause };
    let steps = Steps { core, bytes: bytes as usize, pause };

    if guard!(TABLES_NOT_SCRUBBED, true) {
        check_memory(core).await?;
        steps.scrub_rows().await?;
        steps.scrub_blocks().await?;
    }
    Ok(())
}

/// How fast a scrub reads.
struct Steps<'a> {
    core: &'a Core,
    bytes: usize,
    pause: Duration,
}

impl Steps<'_> {
    async fn scrub_rows(&self) -> Result<(), Interruption> {
        let (core, bytes) = (self.core, self.bytes);
        let mut scrub = RowScrub::begin(core.shared.lock().machine.db_mut());
        loop {
            let view = core.shared.lock().machine.db().view();
            let plan = move || scrub.plan(&view, bytes).map(|end| (scrub, end));
            let (mut planned, end) = aside(core, plan).await??;

            let part = planned.take(core.shared.lock().machine.db_mut(), end);
            let part = part.ok_or(Interruption::Void)?;
            scrub = aside(core, move || planned.add(part).map(|()| planned)).await??;

            if scrub.is_complete() {
                return Ok(scrub.finish(core.shared.lock().machine.db_mut())?);
            }
            tokio::time::sleep(self.pause).await;
        }
    }

    async fn scrub_blocks(&self) -> Result<(), Interruption> {
        let (core, bytes) = (self.core, self.bytes);
        let mut next = BlockScrub::begin(core.shared.lock().machine.db());
        while let Some(mut scrub) = next {
            tokio::time::sleep(self.pause).await;
            match aside(core, move || scrub.step(bytes).map(|more| more.then_some(scrub))).await? {
                Ok(rest) => next = rest,
                Err(rot) => return self.rewrite(rot).await,
            }
        }
        core.shared.integrity.note_intact();
        Ok(())
    }

    /// Has a checkpoint write all rows to a new file. If that needs the rotten block, it fails, and
    /// quarantines this master.
    async fn rewrite(&self, rot: String) -> Result<(), Interruption> {
        let shared = &self.core.shared;
        shared.integrity.note_damage(rot);

        let give_up = seam::now() + REWRITE_DEADLINE;
        while shared.lock().machine.db().has_rot() {
            if self.core.is_quarantined() {
                return Err(Interruption::Void);
            }
            if seam::now() >= give_up {
                return Ok(());
            }
            // An error means that openraft's core has ended, which `core::watch` reports.
            let _ = self.core.raft.trigger().snapshot().await;
            tokio::time::sleep(self.core.limits.election_max).await;
        }
        mark!("raft: rotten table file written anew");
        shared.integrity.note_intact();
        Ok(())
    }
}
