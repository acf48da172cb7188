//! `mooseng prune`.

use super::{Place, listed};
use crate::cli::Common;
use mooseng_offsite::pb;
use mooseng_offsite::prune::{Options, Report, Schedule, prune};
use mooseng_process::fail::Fail;
use mooseng_process::out;
use serde_json::json;

/// The flags of a retention schedule.
pub(super) const RETENTION: [&str; 6] = ["last", "hourly", "daily", "weekly", "monthly", "yearly"];

#[derive(clap::Args, Clone, Copy)]
pub(super) struct Retention {
    /// Keep the last COUNT backups; the newest backup is always kept
    #[arg(long, value_name = "COUNT", default_value_t = 0, hide_default_value = true)]
    last: usize,
    /// Keep the last backup of each hour, for the last COUNT hours that have a backup
    #[arg(long, value_name = "COUNT", default_value_t = 0, hide_default_value = true)]
    hourly: usize,
    /// Keep the last backup of each day (UTC), for the last COUNT days that have a backup
    #[arg(long, value_name = "COUNT", default_value_t = 0, hide_default_value = true)]
    daily: usize,
    /// Keep the last backup of each week, for the last COUNT weeks that have a backup
    #[arg(long, value_name = "COUNT", default_value_t = 0, hide_default_value = true)]
    weekly: usize,
    /// Keep the last backup of each month, for the last COUNT months that have a backup
    #[arg(long, value_name = "COUNT", default_value_t = 0, hide_default_value = true)]
    monthly: usize,
    /// Keep the last backup of each year, for the last COUNT years that have a backup
    #[arg(long, value_name = "COUNT", default_value_t = 0, hide_default_value = true)]
    yearly: usize,
}

impl Retention {
    /// The flags that keep anything, as typed for `mooseng prune`.
    pub(super) fn flags(self) -> Vec<String> {
        let Retention { last, hourly, daily, weekly, monthly, yearly } = self;
        let all = RETENTION.into_iter().zip([last, hourly, daily, weekly, monthly, yearly]);
        all.filter(|(_, count)| *count > 0)
            .map(|(flag, count)| format!("--{flag} {count}"))
            .collect()
    }
}

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("schedule").required(true).multiple(true).args(RETENTION))]
pub(crate) struct Args {
    #[command(flatten)]
    place: Place,
    #[command(flatten)]
    retention: Retention,
    /// Show which backups would be kept or deleted, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Delete backups whose file list is damaged
    #[arg(long)]
    drop_damaged: bool,
    /// Delete backups that have lost file data, provided that a later backup is intact
    #[arg(long)]
    drop_incomplete: bool,
    /// Delete the data left by an interrupted `mooseng send`; a `send` that is still running will
    /// fail
    #[arg(long)]
    drop_unfinished: bool,
}

pub(crate) fn run(common: &Common, args: &Args) -> Result<(), Fail> {
    let Retention { last, hourly, daily, weekly, monthly, yearly } = args.retention;
    let schedule = Schedule { last, hourly, daily, weekly, monthly, yearly };
    let options = Options {
        schedule,
        drops_damaged: args.drop_damaged,
        drops_incomplete: args.drop_incomplete,
        drops_unfinished: args.drop_unfinished,
        is_dry: args.dry_run,
    };
    super::wait(async {
        let (store, archive) = args.place.open().await?;
        let directory = store.directory.filter(|_| !args.dry_run);
        // On a full disk these files may be the only room there is. Their sender fails, and commits nothing.
        directory
            .iter()
            .filter(|_| args.drop_unfinished)
            .for_each(|it| it.remove_unfinished(u64::MAX));

        let report = prune(&archive, options).await.map_err(|error| args.place.failed(&error))?;
        directory.inspect(|it| it.remove_unfinished(report.upto));
        tell(common, &report, args.dry_run)
    })
}

fn tell(common: &Common, report: &Report, is_dry: bool) -> Result<(), Fail> {
    let Report { kept, dropped, incomplete, freed_bytes, losses, .. } = report;
    if is_dry && !common.json {
        let mut all = Vec::from_iter(
            kept.iter().map(|it| (it, "keep")).chain(dropped.iter().map(|it| (it, "delete"))),
        );
        all.sort_by_key(|(copy, _)| copy.number);
        let row = |(copy, fate): (&pb::Copy, &str)| {
            vec![copy.number.to_string(), mooseng_trees::date(copy.time_ns), fate.to_owned()]
        };
        out::table(&["BACKUP", "TIME", "ACTION"], all.into_iter().map(row));
    }

    let value = json!({
        "kept": listed(kept), "dropped": listed(dropped), "freed_bytes": freed_bytes,
        "incomplete": Vec::from_iter(incomplete.iter().map(|(number, _)| number)),
        "dropped_unfinished": report.has_dropped_unfinished,
    });
    let kept = out::counted(kept.len(), "backup");
    let dropped = dropped.len();
    let freed = out::size(*freed_bytes);
    let text = match is_dry {
        true => format!("would keep {kept}, delete {dropped}, and free about {freed}"),
        false => format!("kept {kept}, deleted {dropped}, and freed {freed}"),
    };
    common.print(&value, &text);

    if report.has_dropped_unfinished {
        let verb = if is_dry { "would be" } else { "was" };
        eprintln!(
            "mooseng: the unfinished backup {verb} deleted; the next `mooseng send` starts a new \
             one"
        );
    }
    losses.iter().for_each(|loss| eprintln!("lost: {}", out::plain(&loss.to_string())));
    for (number, loss) in incomplete {
        eprintln!("backup {number} is incomplete: {}", out::plain(&loss.to_string()));
    }
    if !incomplete.is_empty() {
        return Err(Fail::new(
            "the repository is damaged, but no intact backup was deleted in favour of an \
             incomplete one: list the affected files with `mooseng receive --verify`, create a \
             complete backup with `mooseng send`, then prune with --drop-incomplete",
        ));
    }
    if !losses.is_empty() {
        return Err(Fail::new(
            "the repository is damaged: list the affected files with `mooseng receive --verify`",
        ));
    }
    if report.unshrunk_packs > 0 {
        return Err(Fail::new(format!(
            "not enough free space in the repository to repack {} objects: free up 32 MiB and run \
             the command again",
            report.unshrunk_packs
        )));
    }
    Ok(())
}
