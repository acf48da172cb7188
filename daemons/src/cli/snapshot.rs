//! `mooseng snapshot` and `history`.

use super::Common;
use clap::Subcommand;
use mooseng_admin::snapshots::{Schedule, Snapshot, Snapshots};
use mooseng_core::pb::{self, snapshot_cmd::Kind};
use mooseng_process::fail::Fail;
use mooseng_process::{out, say};
use std::path::PathBuf;
use time::UtcDateTime;

#[derive(Subcommand)]
pub(super) enum SnapshotCommand {
    /// Create a snapshot of a volume and its nested volumes
    ///
    /// The snapshot appears under `.snapshots` in every directory.
    Create {
        /// Any path in the volume, on a mount or relative to the cluster's root directory
        dir: PathBuf,
        /// Name of the snapshot [default: the current time]
        name: Option<String>,
    },
    /// List a volume's snapshots and show its schedule
    List {
        /// Any path in the volume
        dir: PathBuf,
    },
    /// Delete a snapshot
    ///
    /// Its space is freed in the background.
    Delete {
        /// Any path in the volume
        dir: PathBuf,
        /// Name of the snapshot
        name: String,
    },
    /// Lock a snapshot against deletion
    ///
    /// Until the lock expires, not even an administrator can delete the snapshot or its volume. A
    /// lock can be extended, but not shortened or removed.
    Lock {
        /// Any path in the volume
        dir: PathBuf,
        /// Name of the snapshot
        name: String,
        /// Duration of the lock, such as 30d, or its expiry date, such as 2027-03-01
        #[arg(long = "for", visible_alias = "until", value_name = "TIME|DATE")]
        time: String,
    },
    /// Set a volume's snapshot schedule and retention
    ///
    /// Snapshots are taken at the specified intervals, and the newest ones are kept. The new
    /// schedule replaces the current one.
    #[command(group = clap::ArgGroup::new("periods").required(true).multiple(true).args(["hourly", "daily", "weekly", "monthly"]))]
    Schedule {
        /// Any path in the volume
        dir: PathBuf,
        /// Number of hourly snapshots to keep; with 0, none are taken or deleted
        #[arg(long, default_value_t = 0, value_name = "COUNT", value_parser = count())]
        hourly: u32,
        /// Number of daily snapshots to keep (days start at midnight UTC); with 0, none are taken
        /// or deleted
        #[arg(long, default_value_t = 0, value_name = "COUNT", value_parser = count())]
        daily: u32,
        /// Number of weekly snapshots to keep (weeks start on Monday); with 0, none are taken or
        /// deleted
        #[arg(long, default_value_t = 0, value_name = "COUNT", value_parser = count())]
        weekly: u32,
        /// Number of monthly snapshots to keep; with 0, none are taken or deleted
        #[arg(long, default_value_t = 0, value_name = "COUNT", value_parser = count())]
        monthly: u32,
    },
}

/// All four periods together stay below a volume's limit of snapshots.
fn count() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(0..=2000)
}

pub(super) async fn run(common: &Common, command: SnapshotCommand) -> Result<(), Fail> {
    let (dir, kind) = match command {
        SnapshotCommand::Create { dir, name } => {
            let now = || {
                shown(at(mooseng_core::seam::wall_ns().into())).replace(' ', "T").replace(':', ".")
                    + "Z"
            };
            let name = name.unwrap_or_else(now).into();
            let nonce = mooseng_core::seam::rng::random_u64() | 1;
            (dir, Some(Kind::Take(pb::SnapshotRow { name, nonce, ..Default::default() })))
        }
        SnapshotCommand::List { dir } => (dir, None),
        SnapshotCommand::Delete { dir, name } => (dir, Some(Kind::Delete(name.into()))),
        SnapshotCommand::Lock { dir, name, time } => {
            let why = "is not a time in the future: use a value such as 30d or 2027-03-01";
            let for_ms = mooseng_process::units::ms_until(&time);
            let for_ms = for_ms.ok_or_else(|| Fail::usage(format!("`{time}` {why}")))?;
            (dir, Some(Kind::Lock(pb::SnapshotLock { name: name.into(), for_ms })))
        }
        SnapshotCommand::Schedule { dir, hourly, daily, weekly, monthly } => {
            (dir, Some(Kind::Schedule(pb::ScheduleRow { hourly, daily, weekly, monthly })))
        }
    };
    let found = common.locator().resolve_volume(&dir)?.snapshots(kind.clone()).await?;
    let volume = &found.volume;
    let text = String::from_utf8_lossy;
    match &kind {
        _ if common.json => out::json(&found),
        Some(Kind::Take(new)) => {
            say!("created snapshot {} of volume {volume}", out::plain(&text(&new.name)))
        }
        Some(Kind::Delete(name)) => {
            say!("deleted snapshot {} of volume {volume}", out::plain(&text(name)))
        }
        Some(Kind::Lock(lock)) => {
            let until = found.snapshots.first().map(locked_until).unwrap_or_default();
            let name = out::plain(&text(&lock.name));
            say!("snapshot {name} of volume {volume} is locked until {until} UTC")
        }
        Some(_) => say!("volume {volume} {}", keeps(&found.schedule)),
        None => list(&found),
    }
    out::warn_of_silent("snapshot", &found.silent);
    Ok(())
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Kept {
    /// Keep deleted files in the trash, and take a snapshot every minute; these snapshots are
    /// pruned gradually over a day
    All,
    /// Keep deleted files in the trash, but take no automatic snapshots
    Removals,
    /// Disable the trash and automatic snapshots
    Off,
    /// Use the parent volume's setting
    Inherit,
}

#[derive(clap::Args)]
pub(super) struct HistoryArgs {
    /// Any path in the volume
    dir: PathBuf,
    /// History to keep for the volume; omit this to show the current setting
    #[arg(ignore_case = true, value_name = "MODE")]
    kept: Option<Kept>,
    /// Permanently delete everything in the cluster's trash; the path must be /
    #[arg(long, conflicts_with = "kept")]
    empty_trash: bool,
}

pub(super) async fn history(common: &Common, args: HistoryArgs) -> Result<(), Fail> {
    let setting = args.kept.map(|kept| match kept {
        Kept::All => pb::History::All,
        Kept::Removals => pb::History::Removals,
        Kept::Off => pb::History::Off,
        Kept::Inherit => pb::History::Unspecified,
    });
    let kind = setting
        .map(|it| Kind::History(it.into()))
        .or(args.empty_trash.then_some(Kind::EmptyTrash(true)));
    let found = common.locator().resolve_volume(&args.dir)?.snapshots(kind).await?;
    let kept = match found.history {
        "all" => "keeps deleted files in the trash and takes a snapshot every minute",
        "removals" => "keeps deleted files in the trash",
        _ => "has no trash",
    };
    let state = if args.empty_trash { "is being emptied, freeing" } else { "holds" };
    let text = format!(
        "volume {} {kept}\nthe cluster's trash {state} {}",
        out::plain(&found.volume),
        out::size(found.trash_bytes)
    );
    common.print(&found, &text);
    Ok(())
}

fn at(ns: i128) -> UtcDateTime {
    UtcDateTime::from_unix_timestamp_nanos(ns).unwrap_or(UtcDateTime::UNIX_EPOCH)
}

fn shown(at: UtcDateTime) -> String {
    format!("{} {:02}:{:02}:{:02}", at.date(), at.hour(), at.minute(), at.second())
}

fn locked_until(snapshot: &Snapshot) -> String {
    snapshot.locked_until_ns.map(|ns| shown(at(ns.into()))).unwrap_or_default()
}

fn keeps(Schedule { hourly, daily, weekly, monthly }: &Schedule) -> String {
    let all = [(hourly, "hourly"), (daily, "daily"), (weekly, "weekly"), (monthly, "monthly")];
    let kept = all
        .iter()
        .filter(|(count, _)| **count > 0)
        .map(|(count, period)| format!("{count} {period}"));
    match kept.collect::<Vec<_>>().join(", ") {
        none if none.is_empty() => "has no schedule".to_owned(),
        kept => format!("keeps {kept} snapshots"),
    }
}

fn list(found: &Snapshots) {
    let rows = found.snapshots.iter().map(|one| {
        let at = at(one.time_ns.into());
        vec![
            one.name.clone(),
            shown(at),
            match &one.sent_to {
                Some(place) => format!("send to {place}"),
                None => if one.scheduled { "schedule" } else { "administrator" }.to_owned(),
            },
            super::status::known(one.frees_bytes.map(out::size)),
            locked_until(one),
        ]
    });
    let has_lock = found.snapshots.iter().any(|one| one.locked_until_ns.is_some());
    let lock = if has_lock { "LOCKED UNTIL" } else { "" };
    out::table(&["NAME", "TIME (UTC)", "TAKEN BY", "RECLAIMABLE", lock], rows);
    say!("volume {} {}", found.volume, keeps(&found.schedule));
    say!(
        "across the cluster, snapshots retain at most {} of deleted or overwritten data",
        out::size(found.past_bytes)
    );
    if found.trash_bytes > 0 && !found.snapshots.is_empty() {
        say!(
            "the trash holds another {}; to free data that is also in a snapshot, delete the \
             snapshot and run `mooseng history / --empty-trash`",
            out::size(found.trash_bytes)
        );
    }
}
