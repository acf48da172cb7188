//! `mooseng upgrade`.

use super::Common;
use clap::Subcommand;
use mooseng_admin::upgrades::{Upgrade, UpgradedMaster};
use mooseng_process::fail::Fail;

#[derive(Subcommand)]
pub(super) enum UpgradeCommand {
    /// Show whether the upgrade is final, and which masters run the new version
    Status,
    /// Keep the old version installable; run this before the last master is upgraded
    Hold,
    /// End the hold and switch the new features on; this cannot be undone
    Finalize,
}

pub(super) async fn run(common: &Common, command: UpgradeCommand) -> Result<(), Fail> {
    let masters = common.connect()?;
    let upgrade = match command {
        UpgradeCommand::Status => masters.upgrade().await?,
        UpgradeCommand::Hold => masters.hold_upgrade().await?,
        UpgradeCommand::Finalize => masters.finalize_upgrade().await?,
    };

    let mut lines = vec![summary(&upgrade)];
    lines.extend(upgrade.masters.iter().map(describe));
    common.print(&upgrade, &lines.join("\n"));

    let upgraded = Vec::from_iter(upgrade.masters.iter().filter(|it| it.rules_known.is_some()));
    if let [only] = upgraded[..]
        && upgrade.held
        && upgrade.masters.len() > 1
    {
        eprintln!(
            "mooseng: warning: only m{} is known to have the hold, because older masters cannot store it; if you lose or remove that master, run `mooseng upgrade hold` again",
            only.node
        );
    }
    Ok(())
}

fn summary(upgrade: &Upgrade) -> String {
    let rules = upgrade.rules;
    match (upgrade.pending, upgrade.held) {
        (true, true) => format!(
            "the upgrade is held at rules {rules}: the old version can be installed again until \
             `mooseng upgrade finalize`"
        ),
        (true, false) => format!(
            "the upgrade is under way, at rules {rules}: it becomes final with the last master, \
             unless you run `mooseng upgrade hold`"
        ),
        (false, true) => format!(
            "rules {rules} are final, so no older version can be installed; the next upgrade will \
             be held"
        ),
        (false, false) => format!("rules {rules} are final, so no older version can be installed"),
    }
}

fn describe(master: &UpgradedMaster) -> String {
    let state = match master.rules_known {
        Some(rules) => format!("knows rules {rules}"),
        None if master.alive => "runs version 0.5.0 or older".to_owned(),
        None => "does not answer".to_owned(),
    };
    format!("m{} at {} {state}", master.node, master.address)
}
