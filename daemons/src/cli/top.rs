//! `mooseng top`.

use super::status::known;
use super::{Common, mounts};
use mooseng_admin::busiest::{Busiest, Job, Volume};
use mooseng_admin::monitor::{Load, Mount};
use mooseng_process::fail::Fail;
use mooseng_process::{out, say};
use std::io::IsTerminal;
use std::time::Duration;

/// Time between two looks.
const INTERVAL: Duration = Duration::from_secs(1);
/// Most lines of the table.
const SHOWN_MAX: usize = 20;
const LOAD: [&str; 3] = ["OPS/S", "READ/S", "WRITTEN/S"];

/// What each line is about.
#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
pub(super) enum By {
    #[value(alias = "mounts")]
    Mount,
    #[value(alias = "users", alias = "uid")]
    User,
    /// One user's processes in one cgroup, such as a Slurm job or a pod
    #[value(alias = "jobs", alias = "cgroup")]
    Job,
    #[value(alias = "volumes")]
    Volume,
}

/// On a terminal this runs until it is interrupted, and otherwise prints once.
pub(super) async fn run(common: &Common, by: By) -> Result<(), Fail> {
    let masters = common.connect()?;
    let repeats = std::io::stdout().is_terminal() && !common.json;
    loop {
        let status = masters.status_with_mounts().await?;
        let too_old = || {
            Fail::new(
                "the leader is too old to report load by user, job or volume: upgrade the masters",
            )
        };
        let busiest = status.busiest.as_ref().ok_or_else(too_old);
        if repeats {
            out::clear_screen();
        }
        match by {
            By::Mount if common.json => out::json(&status.mounts),
            By::User if common.json => out::json(&busiest?.users),
            By::Job if common.json => out::json(&busiest?.jobs),
            By::Volume if common.json => out::json(&busiest?.volumes),
            By::Mount => {
                sum(&status.mounts);
                mounts::table(&status.mounts[..status.mounts.len().min(SHOWN_MAX)]);
            }
            _ => {
                let busiest = busiest?;
                sum(&status.mounts);
                table(busiest, by);
            }
        }
        if !repeats {
            return Ok(());
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

fn sum(mounts: &[Mount]) {
    let sum = |part: fn(Load) -> u64| {
        mounts.iter().filter_map(|mount| mount.per_second).map(part).fold(0, u64::saturating_add)
    };
    say!(
        "{}; per second: {} metadata updates, {} queries, {} read, {} written\n",
        out::counted(mounts.len(), "client"),
        sum(|load| load.operations),
        sum(|load| load.queries),
        out::size(sum(|load| load.read_bytes)),
        out::size(sum(|load| load.written_bytes))
    );
}

fn table(busiest: &Busiest, by: By) {
    let load = |it: Load| {
        let calls = it.operations.saturating_add(it.queries).to_string();
        vec![calls, out::size(it.read_bytes), out::size(it.written_bytes)]
    };
    if by == By::Volume {
        let rows = busiest.volumes.iter().take(SHOWN_MAX);
        let name = |it: &Volume| match &it.claim {
            Some(claim) => format!("claim {claim}"),
            None => it.volume.clone(),
        };
        let rows = rows.map(|it| [load(it.per_second), vec![name(it)]].concat());
        return out::table(&[&LOAD[..], &["VOLUME"]].concat(), rows);
    }
    let row = |it: &Job| {
        let others = it.mounts.filter(|all| *all > 1).map(|all| format!(" +{}", all - 1));
        let host = it.host.clone() + &others.unwrap_or_default();
        let who = vec![it.user.to_string(), it.requests_per_second.to_string()];
        let place = vec![host, known(it.program.as_ref()), known(it.job.as_ref())];
        [who, load(it.per_second), place].concat()
    };
    let (all, job) =
        if by == By::User { (&busiest.users, "BUSIEST JOB") } else { (&busiest.jobs, "JOB") };
    let header = [&["USER", "REQUESTS/S"][..], &LOAD, &["HOST", "COMMAND", job]].concat();
    out::table(&header, all.iter().take(SHOWN_MAX).map(row));
}
