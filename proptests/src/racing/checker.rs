//! Judges the history of the racing programs.

use super::history::{Deposit, Events, History, Reading, Version, content};
use super::{KILLED_MOUNT, Syscalls};
use mooseng_core::errno::Errno;
use mooseng_core::posix::RESCUE_DIR;
use std::time::Duration;

/// What a history holds, and which promises it breaks.
#[derive(Debug, Default)]
pub struct Verdict {
    /// One line for each broken promise.
    pub violations: Vec<String>,
    pub jobs_won: usize,
    pub readings: usize,
    pub files_in_place: usize,
    pub files_rescued: usize,
    /// The steps that have failed because of an outage.
    pub excused_errors: u64,
}

/// Must be called when the programs have returned, and their mounts have stored all that they hold.
/// `lag` is for how long the mounts' settings allow outdated names, which is zero by default.
pub async fn check(
    system: &mut impl Syscalls,
    history: &History,
    lag: Duration,
) -> Result<Verdict, Errno> {
    let events = std::mem::take(&mut *history.events.lock());
    let mut verdict = Verdict {
        violations: violations_in(&events, lag.as_nanos() as u64),
        jobs_won: events.winners.iter().filter(|winners| !winners.is_empty()).count(),
        readings: events.readings.len(),
        excused_errors: events.excused,
        ..Verdict::default()
    };

    let rescues = rescue_dirs(system).await?;
    for deposit in &events.deposits {
        let Deposit { path, mount, is_durable, .. } = deposit;
        if has(system, "", deposit).await? {
            verdict.files_in_place += 1;
        } else if *is_durable {
            verdict.violations.push(format!("{path} is missing, although it was synced"));
        } else if is_rescued(system, &rescues, deposit).await? {
            verdict.files_rescued += 1;
        } else if *mount != KILLED_MOUNT {
            verdict.violations.push(format!("{path} was closed, and is neither there nor rescued"));
        }
    }
    Ok(verdict)
}

fn violations_in(events: &Events, lag_ns: u64) -> Vec<String> {
    let errors = events.errors.iter().map(|(who, errno)| format!("the {who} has got {errno:?}"));
    let jobs = events.winners.iter().enumerate().filter(|(_, winners)| winners.len() > 1);
    let jobs = jobs.map(|(job, winners)| format!("the mounts {winners:?} have won job {job}"));
    let readings = events.readings.iter().filter_map(|reading| {
        let why = fault_of(reading, &events.versions[&reading.register], lag_ns)?;
        let Reading { register, mount, began_ns, version, .. } = reading;
        Some(format!("{why}: mount {mount} has read {register:?} {version:?} at {began_ns} ns"))
    });
    errors.chain(jobs).chain(readings).collect()
}

fn fault_of(reading: &Reading, versions: &[Version], lag_ns: u64) -> Option<String> {
    let found = reading
        .version
        .filter(|at| versions.get(*at).is_some_and(|version| version.began_ns <= reading.ended_ns));
    let Some(found) = found else { return Some("a file has content that no one wrote".into()) };

    let earlier = versions[found + 1..].iter().take_while(|it| it.began_ns < reading.began_ns);
    let replaced_ns = earlier.filter_map(|later| later.durable_ns).next()?;
    let late_ns = reading.began_ns.checked_sub(replaced_ns).filter(|late_ns| *late_ns > lag_ns)?;
    versions[found].is_renamed.then(|| format!("an open gets a file {late_ns} ns after its end"))
}

/// The directories that hold the paths of rescued files, each with a slash at its end.
async fn rescue_dirs(system: &mut impl Syscalls) -> Result<Vec<String>, Errno> {
    let top = format!("{RESCUE_DIR}0");
    match system.list(&top).await {
        Err(Errno::ENOENT) => Ok(Vec::new()),
        names => Ok(names?.iter().map(|name| format!("{top}/{name}/")).collect()),
    }
}

async fn is_rescued(
    system: &mut impl Syscalls,
    rescues: &[String],
    deposit: &Deposit,
) -> Result<bool, Errno> {
    for dir in rescues {
        if has(system, dir, deposit).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the file lies below this directory, with its whole content.
async fn has(system: &mut impl Syscalls, dir: &str, deposit: &Deposit) -> Result<bool, Errno> {
    let former = deposit.former_path.iter().filter(|_| !deposit.is_durable);
    for path in [&deposit.path].into_iter().chain(former) {
        match system.read(&format!("{dir}{path}")).await {
            Ok(bytes) if bytes == content(deposit.number) => return Ok(true),
            Ok(_) | Err(Errno::ENOENT) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::racing::history::Register;

    #[test]
    fn a_reading_is_stale_only_after_a_durable_successor() {
        let version =
            |began_ns, is_renamed, durable_ns| Version { began_ns, is_renamed, durable_ns };
        let versions =
            [version(0, true, Some(1)), version(10, false, None), version(20, true, Some(30))];
        let is_wrong = |began_ns, version| {
            let register = Register::Document;
            let reading = Reading { register, mount: 0, began_ns, ended_ns: began_ns + 1, version };
            fault_of(&reading, &versions, 0).is_some()
        };

        assert!(!is_wrong(25, Some(0)) && !is_wrong(25, Some(2)), "during the replacement");
        assert!(is_wrong(31, Some(0)));
        assert!(!is_wrong(31, Some(1)), "a failed rename may take effect late");
        assert!(is_wrong(5, Some(2)) && is_wrong(5, None));
    }
}
