//! `mooseng prune`.

use super::{Place, listed};
use crate::cli::Common;
use mooseng_offsite::pb;
use mooseng_offsite::prune::{Options, Report, Schedule, prune};
use mooseng_process::fail::Fail;
use mooseng_process::out;
use serde_json::json;

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("schedule").required(true).multiple(true).args(["last", "hourly", "daily", "weekly", "monthly", "yearly"]))]
pub(crate) struct Args {
    #[command(flatten)]
    place: Place,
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
    /// Show what would stay, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Give up the copies whose list of files is damaged
    #[arg(long)]
    drop_damaged: bool,
}

pub(crate) fn run(common: &Common, args: &Args) -> Result<(), Fail> {
    let Args { last, hourly, daily, weekly, monthly, yearly, .. } = *args;
    let schedule = Schedule { last, hourly, daily, weekly, monthly, yearly };
    let options = Options { schedule, drops_damaged: args.drop_damaged, is_dry: args.dry_run };
    super::wait(async {
        let (store, archive) = args.place.open().await?;
        let report = prune(&archive, options).await.map_err(|error| args.place.failed(&error))?;
        if !args.dry_run {
            store.remove_unfinished(report.upto);
        }
        tell(common, &report, args.dry_run)
    })
}

fn tell(
    common: &Common,
    Report { kept, dropped, freed_bytes, losses, .. }: &Report,
    is_dry: bool,
) -> Result<(), Fail> {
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
    let value =
        json!({ "kept": listed(kept), "dropped": listed(dropped), "freed_bytes": freed_bytes });
    let (kept, dropped, freed) = (kept.len(), dropped.len(), out::size(*freed_bytes));
    let text = match is_dry {
        true => format!(
            "{kept} copies would stay, {dropped} would go, and about {freed} would be freed"
        ),
        false => format!("{kept} copies stay, {dropped} are gone, and {freed} are freed"),
    };
    common.print(&value, &text);
    losses.iter().for_each(|loss| eprintln!("lost: {loss}"));
    if !losses.is_empty() {
        return Err(Fail::new("the store is damaged: `mooseng receive --verify` names the files"));
    }
    Ok(())
}
