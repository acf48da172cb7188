//! `mooseng-master --alone`.

use crate::nodes::{self, MasterPlan};
use mooseng_master::AloneError;
use mooseng_process::fail::Fail;

/// Makes the master the only one of its group. If no lost regions are named, asks for them on the
/// standard input.
pub fn go(plan: &MasterPlan, mut lost: Vec<String>) -> Result<(), Fail> {
    let mut outcome = attempt(plan, &lost)?;
    if let Err(unconfirmed @ AloneError::Unconfirmed { .. }) = &outcome
        && lost.is_empty()
    {
        if std::io::IsTerminal::is_terminal(&std::io::stdin()) {
            eprint!("{unconfirmed}\nor type their names here: ");
        }
        let line = std::io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
        lost = line.replace(',', " ").split_whitespace().map(str::to_owned).collect();
        if !lost.is_empty() {
            // The majority may have returned meanwhile.
            outcome = attempt(plan, &lost)?;
        }
    }
    let survivor = outcome.map_err(Fail::new)?;
    tracing::warn!(
        "forced quorum: this is now the only master; start it without --alone next time"
    );
    if let Some(key) = survivor {
        tracing::warn!(
            "processes that have not heard from the old quorum in the last 10 minutes will follow \
             this master if you start them with MOOSENG_CLUSTER__SURVIVOR={key}"
        );
    }
    Ok(())
}

/// Runs on a runtime of its own, so that no task is left that has the directory open.
fn attempt(plan: &MasterPlan, lost: &[String]) -> Result<Result<Option<String>, AloneError>, Fail> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let disk = nodes::open(&plan.dir)?;
    Ok(runtime.map_err(Fail::runtime)?.block_on(mooseng_master::go_alone(
        &plan.config,
        &disk,
        lost,
    )))
}
