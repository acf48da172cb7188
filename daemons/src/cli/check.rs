//! `mooseng check`.

use super::{Common, backup};
use crate::nodes;
use mooseng_admin::upgrades::ScrubbedMaster;
use mooseng_core::pb;
use mooseng_core::trust::sealing::Key;
use mooseng_namespace::VIOLATIONS_MAX;
use mooseng_namespace::backup::BackupError;
use mooseng_process::fail::Fail;
use mooseng_process::{out, say};
use mooseng_tables::{Db, Read};
use serde_json::json;
use std::path::Path;

/// Checks a backup, or without one the cluster.
pub(super) async fn run(
    common: &Common,
    file: Option<&Path>,
    key: Option<&Path>,
) -> Result<(), Fail> {
    let key = key.map(super::key::read).transpose()?;
    let scratch = backup::scratch()?;
    // The directory has the cluster's keys, and may be large.
    let mut stop = mooseng_process::signals::Stop::catch()?;
    let dir = scratch.path();
    tokio::select! {
        signal = stop.wait() => {
            drop(scratch.close());
            eprintln!("mooseng: the check was interrupted by {signal}");
            std::process::exit(1)
        }
        checked = check(common, (file, key.as_ref()), dir.to_owned()) => checked,
    }
}

async fn check(
    common: &Common,
    (file, key): (Option<&Path>, Option<&Key>),
    dir: std::path::PathBuf,
) -> Result<(), Fail> {
    let mut scrubbed = None;
    let (file, masters) = match file {
        Some(file) => (backup::find(file, &dir).await?, None),
        None => {
            let masters = common.connect()?;
            // First, because a corrupt leader could send no backup.
            scrubbed = masters.scrub_tables().await?;
            (backup::fetch(&masters, &dir, None).await?.0, Some(masters))
        }
    };
    let found = backup::open(&file, key)?;
    // The tables of an encrypted backup must not stay behind in the clear after a kill or a crash.
    let disk = super::unnamed_files::UnnamedFiles::within(nodes::open(&dir)?);
    let limits = nodes::limits(&common.load()?)?;
    let head = found.head.clone();
    let violations = mooseng_core::seam::blocking(move || -> Result<_, BackupError> {
        let (mut db, _) = Db::open(disk, mooseng_raft::TABLES, &limits)?;
        found.install(&mut db, pb::RaftLogId::default())?;
        Ok(Vec::from_iter(mooseng_namespace::violations(db.levels()).into_iter().map(|it| it.0)))
    });
    let violations = violations.await.map_err(|error| Fail::at(&file, error))?;
    let mut result = json!({ "backup": backup::about(&head), "violations": violations });
    let mut lines = vec![backup::describe(&head)];
    lines.extend(violations.iter().map(|it| out::plain(it)));
    let mut damage = (!violations.is_empty()).then(|| {
        let more = if violations.len() == VIOLATIONS_MAX { " or more" } else { "" };
        format!(
            "{}{more} metadata records are inconsistent: keep your older backups and check them",
            violations.len()
        )
    });
    let scrubbed = scrubbed.unwrap_or_default();
    let was_repaired = scrubbed.iter().any(|master| master.tables == "repaired");
    if let Some(masters) = masters {
        lines.extend(scrubbed.iter().filter_map(describe_scrub));
        let faulty = scrubbed.iter().find(|master| master.is_faulty());
        damage = damage.or(faulty.map(|it| {
            format!(
                "the metadata database of master m{} is {}: see `mooseng health`",
                it.node, it.tables
            )
        }));
        result["masters"] = json!(scrubbed);

        let files = masters.list_unreadable().await?;
        let unknown = masters.status().await?.upkeep.map_or(0, |upkeep| upkeep.unknown_bytes);
        lines.extend(
            files.unreadable.iter().map(|path| format!("unreadable  {}", out::plain(path))),
        );
        lines.extend((unknown > 0).then(|| {
            format!(
                "note: the chunkservers last reported {} in replicas that the metadata does not \
                 refer to",
                out::size(unknown)
            )
        }));
        damage = damage.or(match (files.unreadable.len(), files.complete) {
            (0, true) => None,
            (0, false) => {
                Some("not all replicas have been reported yet: run the check again".to_owned())
            }
            (count, _) => Some(format!("{count} files cannot be read: see `mooseng status`")),
        });
        result["unreadable"] = json!(files.unreadable);
        (result["complete"], result["unknown_bytes"]) = (json!(files.complete), json!(unknown));
    }
    let verdict = if was_repaired { "no damage remains" } else { "no damage found" };
    lines.extend(damage.is_none().then(|| verdict.to_owned()));
    if common.json {
        out::json(&result)
    } else {
        say!("{}", lines.join("\n"))
    }
    damage.map_or(Ok(()), |damage| Err(Fail::new(damage)))
}

/// A line about a master whose tables are not known to have been sound.
fn describe_scrub(master: &ScrubbedMaster) -> Option<String> {
    let node = master.node;
    Some(match (master.tables, &master.finding) {
        ("silent", _) => {
            format!("note: master m{node} is not responding, so its metadata was not checked")
        }
        ("too_old", _) => format!("note: master m{node} is too old to check its metadata"),
        (state, finding) => format!("{state}  master m{node}: {}", out::plain(finding.as_ref()?)),
    })
}
