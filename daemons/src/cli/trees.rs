//! `mooseng clone`, `undo` and `diff`.

use super::Common;
use mooseng_admin::busiest::User;
use mooseng_process::fail::Fail;
use mooseng_process::units::moment_ns;
use mooseng_process::{out, say};
use mooseng_trees::snapshots::{self, Change, Wanted};
use mooseng_trees::{Note, Report, What, clone, date, trash};
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::mem::discriminant;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// So many notes of each kind are printed, except in a dry run.
const NOTES_SHOWN: usize = 5;

fn shown(path: &Path) -> String {
    out::path(path.as_os_str().as_bytes())
}

/// Gives the error of a command its exit code.
fn fail(error: io::Error) -> Fail {
    if error.kind() == ErrorKind::InvalidInput { Fail::usage(error) } else { Fail::new(error) }
}

fn wanted(word: &str) -> Wanted<'_> {
    Wanted { word, time_ns: moment_ns(word) }
}

/// Settings of S3 in the words of their users.
fn listed(settings: &[&str]) -> String {
    let words = settings.iter().map(|name| match *name {
        "acl" => "ACL public-read",
        "policy" => "public policy",
        "cors" => "CORS rules",
        "lifecycle" => "lifecycle rules",
        other => other,
    });
    Vec::from_iter(words).join(", ")
}

fn text(what: &What) -> String {
    match what {
        What::Back { removed_ns, user, host, agent } => {
            let remover = agent.clone().unwrap_or_else(|| User::new(*user).to_string());
            let by = |host| format!(", removed by {remover} on {host}");
            let by = out::plain(&host.as_ref().map(by).unwrap_or_default());
            format!("in the trash since {}{by}", date(removed_ns.cast_signed()))
        }
        What::Missing => "missing since the snapshot".into(),
        What::Replaced { present_ns, version_ns } => {
            format!("the version of {} replaces that of {}", date(*version_ns), date(*present_ns))
        }
        What::Displaced { version } => {
            format!("the replaced file is in the trash now; to keep it, copy {}", shown(version))
        }
        What::Deleted => "newer than the snapshot, and removed".into(),
        What::Newer => "newer than the snapshot, and stays; --delete removes it".into(),
        What::StaysClosed => {
            "closed to some users since the snapshot, and stays so; --all opens it".into()
        }
        What::Opened => "open to more users than before".into(),
        What::SettingsBack { settings } => {
            format!("gets its S3 settings back: {}", listed(settings))
        }
        What::SettingsLeftOut { settings } => format!(
            "lacks these S3 settings, which its owner can store through a gateway: {}",
            listed(settings)
        ),
        What::StaysPrivate => "made private in S3 since the snapshot, and stays so".into(),
        What::PublicBucket => {
            "a public S3 bucket, so anonymous clients may read the names that are back".into()
        }
        What::Routine => "left out, because a program has removed it during its work".into(),
        What::Doubtful { version } => format!(
            "left out, because it may belong to another database; if it does not, undo {}",
            shown(version)
        ),
        What::Harmful => "newer than its database, and stays".into(),
        What::Older { removed_ns } => format!(
            "left out, because it was removed earlier; --since '{}' includes it",
            date(removed_ns.cast_signed())
        ),
        What::Taken { version } => format!(
            "left out, because the name exists again; to replace it, undo {}",
            shown(version)
        ),
        What::Former { version } => format!(
            "an earlier directory of this name is left out; to add its names, undo {}",
            shown(version)
        ),
        What::Foreign => "left out, because it was another user's".into(),
        What::Unseen => "left out, because you may not see what was removed there".into(),
        What::Mount => "left out, because it is another mount".into(),
        What::Unfinished { at } => {
            format!("not back yet; repeat the command, or remove its part {}", shown(at))
        }
        What::Failed { error } => format!("left out: {error}"),
    }
}

/// Prints the notes kind by kind.
fn print_notes(notes: &[Note], most: usize) {
    let mut kinds = Vec::new();
    for kind in notes.iter().map(|note| discriminant(&note.what)) {
        if kinds.contains(&kind) {
            continue;
        }
        kinds.push(kind);
        let mut same = notes.iter().filter(|note| discriminant(&note.what) == kind);
        same.by_ref()
            .take(most)
            .for_each(|note| say!("{}: {}", shown(&note.path), text(&note.what)));
        if let more @ 1.. = same.count() {
            say!("and {more} more like these; --json lists all");
        }
    }
}

/// Prints a report for people. `how` ends its last line, in whose place a failure stands.
fn print(path: &Path, report: &Report, is_dry: bool, how: &str) {
    print_notes(&report.notes, if is_dry { usize::MAX } else { NOTES_SHOWN });
    let path = shown(path);
    let size = out::size(report.bytes);
    let (names, verb) = if report.names == 1 { ("name", "is") } else { ("names", "are") };
    let verb = if is_dry { "would be" } else { verb };
    let rest = match report.routine {
        0 => String::new(),
        left => format!(
            "; {left} that programs have removed during their work, such as journals, need --all"
        ),
    };
    if report.failure.is_none() {
        say!("{path}: {} {names} with {size} {verb} {how}{rest}", report.names);
    }
}

/// Prints all failures but the last one, which ends the program.
fn end(failures: Vec<io::Error>) -> Result<(), Fail> {
    let mut failures: Vec<Fail> = failures.into_iter().map(fail).collect();
    let last = failures.pop();
    failures.iter().for_each(|fail| eprintln!("mooseng: {fail}"));
    last.map_or(Ok(()), Err)
}

pub(super) fn clone(common: &Common, source: &Path, target: &Path) -> Result<(), Fail> {
    let report = clone::tree(source, target).map_err(fail)?;
    if common.json {
        out::json(&report)
    } else {
        print(target, &report, false, "cloned")
    }
    report.failure.map(fail).map_or(Ok(()), Err)
}

#[derive(clap::Args)]
pub(super) struct UndoArgs {
    /// Paths on a mount, which may have been removed, or versions in .snapshots/trash
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Take the files from the snapshot with this name, or from the last one up to a time such as
    /// `yesterday 14:00`
    #[arg(long, value_name = "NAME|TIME")]
    to: Option<String>,
    /// With --to: remove the files and directories that the snapshot lacks
    #[arg(long, requires = "to")]
    delete: bool,
    /// Bring back what was removed since this time, such as `2h` [default: since the last pause of
    /// ten minutes between removals]
    #[arg(long, value_name = "TIME", conflicts_with = "to")]
    since: Option<String>,
    /// Also bring back journals and locks, which can harm a database; with --to, also open
    /// directories that were closed since
    #[arg(long)]
    all: bool,
    /// Change nothing, and list what would come back, be replaced or be left out
    #[arg(long, short = 'n')]
    dry_run: bool,
}

impl UndoArgs {
    /// Undoes one path. Returns it as the user should see it, and the end of its last line.
    fn undo(&self, path: &Path, since_ns: Option<u64>) -> io::Result<(PathBuf, Report, String)> {
        let Some(word) = &self.to else {
            let now_ns = mooseng_core::seam::wall_ns();
            let all = self.all;
            let is_dry = self.dry_run;
            let (path, report) = trash::undo(path, trash::Asked { since_ns, now_ns, all, is_dry })?;
            return Ok((path, report, "back".to_owned()));
        };
        let name = snapshots::snapshot_at(path, wanted(word))?;
        let how = if name == *word {
            "back".to_owned()
        } else {
            format!("back from snapshot {}", out::plain(&name))
        };
        let asked =
            snapshots::Asked { deletes: self.delete, reopens: self.all, is_dry: self.dry_run };
        Ok((path.to_owned(), snapshots::undo(path, &name, asked)?, how))
    }
}

pub(super) fn undo(common: &Common, args: &UndoArgs) -> Result<(), Fail> {
    let moment = |word: &str| {
        let why = "is no time in the past: give one such as 2h, 'yesterday 14:00' or '2026-12-24 10:00 +0100'";
        moment_ns(word).ok_or_else(|| Fail::usage(format!("--since {} {why}", out::plain(word))))
    };
    let since_ns = args.since.as_deref().map(moment).transpose()?;
    let mut reports = Vec::new();
    let mut failures = Vec::new();
    for path in in_order(&args.paths) {
        match args.undo(path, since_ns) {
            Ok((path, mut report, how)) => {
                if !common.json {
                    print(&path, &report, args.dry_run, &how);
                }
                failures.extend(report.failure.take());
                reports.push(Undone { path: path.to_string_lossy().into_owned(), report });
            }
            Err(error) => failures.push(error),
        }
    }
    match &reports[..] {
        _ if !common.json => {}
        all if args.paths.len() > 1 => out::json(&all),
        one => one.iter().for_each(out::json),
    }
    end(failures)
}

#[derive(serde::Serialize)]
struct Undone {
    path: String,
    #[serde(flatten)]
    report: Report,
}

/// Each path once, because a second undo of a file would take the first one back. A directory comes
/// before the paths in it.
fn in_order(paths: &[PathBuf]) -> Vec<&PathBuf> {
    let whole = |path: &PathBuf| std::path::absolute(path).unwrap_or(path.clone());
    let mut seen = BTreeSet::new();
    let mut once: Vec<_> = paths.iter().filter(|path| seen.insert(whole(path))).collect();
    once.sort_by_cached_key(|path| {
        whole(path).ancestors().filter(|dir| seen.contains(*dir)).count()
    });
    once
}

pub(super) fn diff(common: &Common, path: &Path, from: &str, to: Option<&str>) -> Result<(), Fail> {
    let mut all = Vec::new();
    let failures = snapshots::diff(path, (wanted(from), to.map(wanted)), true, |change, path| {
        let sign = match change {
            _ if common.json => {
                return all
                    .push(serde_json::json!({ "change": change, "path": path.to_string_lossy() }));
            }
            Change::Added => '+',
            Change::Removed => '-',
            Change::Changed => 'M',
        };
        say!("{sign} {}", shown(path));
    });
    let failures = failures.map_err(fail)?;
    if common.json {
        out::json(&all);
    }
    end(failures)
}
