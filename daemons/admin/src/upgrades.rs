//! Orders to all masters: hold or finalize an upgrade, and scrub the tables.

use super::Masters;
use mooseng_core::backoff::Backoff;
use mooseng_core::pb::{self, MasterOrder, TablesState};
use mooseng_process::fail::Fail;
use serde::Serialize;
use std::time::Duration;

/// Pause between two questions while the masters carry out an order.
const POLL_PAUSE: Duration = Duration::from_millis(100);
/// For how long the leader may take to commit the new rules.
const FINALIZE_DEADLINE: Duration = Duration::from_secs(30);

/// How far an upgrade of the masters has come.
#[derive(Serialize)]
pub struct Upgrade {
    /// Number of the rules in use.
    pub rules: u32,
    /// Whether a master knows newer rules. The old version can be installed again until they are in
    /// use.
    pub pending: bool,
    pub held: bool,
    pub masters: Vec<UpgradedMaster>,
}

/// One master's part of an [`Upgrade`].
#[derive(Serialize)]
pub struct UpgradedMaster {
    pub node: u64,
    pub address: String,
    pub alive: bool,
    /// Unknown if the master is silent, or of version 0.5.0 or older.
    pub rules_known: Option<u32>,
    pub holds: bool,
}

impl From<pb::MastersReply> for Upgrade {
    fn from(reply: pb::MastersReply) -> Upgrade {
        let master = |answer: pb::MasterAnswer| UpgradedMaster {
            node: answer.node,
            address: answer.address,
            alive: answer.answers,
            rules_known: answer.report.as_ref().map(|report| report.rules_known),
            holds: answer.report.is_some_and(|report| report.holds_rules),
        };
        let masters = Vec::from_iter(reply.masters.into_iter().map(master));
        Upgrade {
            rules: reply.rules,
            pending: masters.iter().any(|master| master.rules_known > Some(reply.rules)),
            held: masters.iter().any(|master| master.holds),
            masters,
        }
    }
}

/// What the scrub of one master's tables has found.
#[derive(Serialize)]
pub struct ScrubbedMaster {
    pub node: u64,
    /// `sound`, `repaired`, `disputed`, `damaged`, `corrupt` or `halted`; `silent` or `too_old` if the
    /// tables were not scrubbed.
    pub tables: &'static str,
    /// What is wrong, or was before the repair.
    pub finding: Option<String>,
}

impl ScrubbedMaster {
    /// Whether the tables are known to be wrong or missing now.
    pub fn is_faulty(&self) -> bool {
        matches!(self.tables, "disputed" | "damaged" | "corrupt" | "halted" | "discarded")
    }
}

/// The state of a master's tables in JSON.
pub fn tables_name(report: &pb::MasterReport) -> &'static str {
    match report.fitness.unwrap_or_default().tables() {
        TablesState::Sound => "sound",
        TablesState::Disputed => "disputed",
        TablesState::Damaged => "damaged",
        TablesState::Corrupt => "corrupt",
        TablesState::Halted => "halted",
        TablesState::Discarded => "discarded",
    }
}

impl Masters {
    async fn order(&self, order: MasterOrder) -> Result<pb::MastersReply, Fail> {
        self.call(pb::MastersRequest { order: order.into() }, method!(masters)).await
    }

    /// The state of the upgrade.
    pub async fn upgrade(&self) -> Result<Upgrade, Fail> {
        Ok(self.order(MasterOrder::Report).await?.into())
    }

    /// Makes the masters keep their rules until [`Masters::finalize_upgrade`].
    pub async fn hold_upgrade(&self) -> Result<Upgrade, Fail> {
        Ok(self.order(MasterOrder::Hold).await?.into())
    }

    /// Ends the hold, and waits until the newest rules are in use.
    pub async fn finalize_upgrade(&self) -> Result<Upgrade, Fail> {
        let mut upgrade = Upgrade::from(self.order(MasterOrder::Finalize).await?);
        let mut backoff = Backoff::constant(POLL_PAUSE).within(FINALIZE_DEADLINE);
        while upgrade.pending || upgrade.held {
            if !backoff.wait().await {
                return Err(Fail::new(
                    "the upgrade is not finalized yet: see `mooseng health`, then run the command \
                     again",
                ));
            }
            upgrade = self.upgrade().await?;
        }
        Ok(upgrade)
    }

    /// Has all masters scrub their tables, and waits for those that go on answering. `None` if no
    /// master knows how.
    pub async fn scrub_tables(&self) -> Result<Option<Vec<ScrubbedMaster>>, Fail> {
        let before = match self.order(MasterOrder::Scrub).await {
            Err(fail) if fail.refusal == Some(tonic::Code::Unimplemented) => return Ok(None),
            ordered => ordered?,
        };
        let is_scrubbing = |answer: &pb::MasterAnswer| {
            let serves = |it| !matches!(tables_name(it), "corrupt" | "halted");
            answer.report.as_ref().is_some_and(|report| report.owes_scrub && serves(report))
        };
        let mut after = before.clone();
        while after.masters.iter().any(is_scrubbing) {
            tokio::time::sleep(POLL_PAUSE).await;
            after = self.order(MasterOrder::Report).await?;
        }

        let scrubbed = |answer: pb::MasterAnswer| {
            let node = answer.node;
            let earlier =
                before.masters.iter().find(|it| it.node == node).and_then(|it| it.report.as_ref());
            let tables = match (&answer.report, earlier) {
                (None, _) if answer.answers => "too_old",
                (Some(report), _) if tables_name(report) != "sound" => tables_name(report),
                (Some(report), Some(earlier)) if report.repairs > earlier.repairs => "repaired",
                (Some(_), Some(_)) => "sound",
                _ => "silent",
            };
            let finding = answer
                .report
                .map(|it| it.finding)
                .filter(|_| !matches!(tables, "sound" | "silent"));
            ScrubbedMaster { node, tables, finding }
        };
        Ok(Some(after.masters.into_iter().map(scrubbed).collect()))
    }
}
