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
    /// Keep so many of the latest copies; the newest one always stays
    #[arg(long, value_name = "COUNT", default_value_t = 0, hide_default_value = true)]
    last: usize,
    /// Keep the last copy of each of so many hours that have one
    #[arg(long, value_name = "COUNT", default_value_t = 0, hide_default_value = true)]
    hourly: usize,
    /// The same for days of UTC
    #[arg(long, value_name = "COUNT", default_value_t = 0, hide_default_value = true)]
    daily: usize,
    /// The same for weeks
    #[arg(long, value_name = "COUNT", default_value_t = 0, hide_default_value = true)]
    weekly: usize,
    /// The same for months
    #[arg(long, value_name = "COUNT", default_value_t = 0, hide_default_value = true)]
    monthly: usize,
    /// The same for years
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
    /// Show what would stay, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Give up the copies whose list of files is damaged
    #[arg(long)]
    drop_damaged: bool,
    /// Give up the copies that have lost bytes of files, if a later copy is intact
    #[arg(long)]
    drop_incomplete: bool,
    /// Give up what an interrupted sender has stored; a sender that is still running fails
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
            kept.iter().map(|it| (it, "stays")).chain(dropped.iter().map(|it| (it, "goes"))),
        );
        all.sort_by_key(|(copy, _)| copy.number);
        let row = |(copy, fate): (&pb::Copy, &str)| {
            vec![copy.number.to_string(), mooseng_trees::date(copy.time_ns), fate.to_owned()]
        };
        out::table(&["COPY", "TIME", ""], all.into_iter().map(row));
    }

    let value = json!({
        "kept": listed(kept), "dropped": listed(dropped), "freed_bytes": freed_bytes,
        "incomplete": Vec::from_iter(incomplete.iter().map(|(number, _)| number)),
        "dropped_unfinished": report.has_dropped_unfinished,
    });
    let (kept, dropped, freed) = (kept.len(), dropped.len(), out::size(*freed_bytes));
    let text = match is_dry {
        true => format!(
            "{kept} copies would stay, {dropped} would go, and about {freed} would be freed"
        ),
        false => format!("{kept} copies stay, {dropped} are gone, and {freed} are freed"),
    };
    common.print(&value, &text);

    if report.has_dropped_unfinished {
        let verb = if is_dry { "would be" } else { "was" };
        eprintln!(
            "mooseng: the unfinished copy {verb} dropped; the next `mooseng send` begins a new one"
        );
    }
    losses.iter().for_each(|loss| eprintln!("lost: {}", out::plain(&loss.to_string())));
    for (number, loss) in incomplete {
        eprintln!("copy {number} is incomplete: {}", out::plain(&loss.to_string()));
    }
    if !incomplete.is_empty() {
        return Err(Fail::new(
            "the store is damaged, and no intact copy was dropped in favour of an incomplete one: `mooseng receive --verify` names the files, `mooseng send` makes a whole copy, and then --drop-incomplete gives up the others",
        ));
    }
    if !losses.is_empty() {
        return Err(Fail::new("the store is damaged: `mooseng receive --verify` names the files"));
    }
    if report.unshrunk_packs > 0 {
        return Err(Fail::new(format!(
            "the store has no room to shrink {} objects: free 32 MiB there, and repeat the command",
            report.unshrunk_packs
        )));
    }
    Ok(())
}
