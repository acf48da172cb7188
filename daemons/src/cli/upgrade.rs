//! `mooseng upgrade`.

use super::Common;
use clap::Subcommand;
use mooseng_admin::names::Role;
use mooseng_admin::status::Status;
use mooseng_admin::upgrades::{Upgrade, UpgradedMaster};
use mooseng_process::fail::Fail;

#[derive(Subcommand)]
pub(super) enum UpgradeCommand {
    /// Show the state of the upgrade and each master's feature level
    Status,
    /// Hold the upgrade so that it can be rolled back
    ///
    /// Run this before you upgrade the last master.
    Hold,
    /// Finalize the upgrade and enable the new features
    ///
    /// This releases the hold and cannot be undone.
    Finalize,
}

pub(super) async fn run(common: &Common, command: UpgradeCommand) -> Result<(), Fail> {
    let masters = common.connect()?;
    let upgrade = match command {
        UpgradeCommand::Status => masters.upgrade().await?,
        UpgradeCommand::Hold => masters.hold_upgrade().await?,
        UpgradeCommand::Finalize => masters.finalize_upgrade().await?,
    };

    // The command has succeeded by now, so it must not fail for lack of host names.
    let status = masters.status().await.ok();
    let mut lines = vec![summary(&upgrade)];
    lines.extend(upgrade.masters.iter().map(|master| describe(master, status.as_ref())));
    common.print(&upgrade, &lines.join("\n"));

    let upgraded = Vec::from_iter(upgrade.masters.iter().filter(|it| it.rules_known.is_some()));
    if let [only] = upgraded[..]
        && upgrade.held
        && upgrade.masters.len() > 1
    {
        eprintln!(
            "mooseng: warning: only m{} is known to have recorded the hold, because older masters \
             cannot store it; if you lose that master, run `mooseng upgrade hold` again",
            only.node
        );
    }
    Ok(())
}

fn summary(upgrade: &Upgrade) -> String {
    let rules = upgrade.rules;
    match (upgrade.pending, upgrade.held) {
        (true, true) => format!(
            "the upgrade is held at feature level {rules}: you can roll back until you run \
             `mooseng upgrade finalize`"
        ),
        (true, false) => format!(
            "the upgrade is in progress at feature level {rules}: it becomes final when the last \
             master is upgraded, unless you run `mooseng upgrade hold`"
        ),
        (false, true) => format!(
            "feature level {rules} is final, so you cannot downgrade; the next upgrade will be held"
        ),
        (false, false) => format!("feature level {rules} is final, so you cannot downgrade"),
    }
}

fn describe(master: &UpgradedMaster, status: Option<&Status>) -> String {
    let state = match master.rules_known {
        Some(rules) => format!("supports feature level {rules}"),
        None if master.alive => "runs version 0.5.0 or older".to_owned(),
        None => "is not responding".to_owned(),
    };
    let name = match status {
        Some(status) => status.node(Role::Master, master.node).to_string(),
        None => format!("m{}", master.node),
    };
    format!("{name} at {} {state}", master.address)
}
