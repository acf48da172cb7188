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
            let by = |host| format!(", deleted by {remover} on {host}");
            let by = out::plain(&host.as_ref().map(by).unwrap_or_default());
            format!("in the trash since {}{by}", date(removed_ns.cast_signed()))
        }
        What::Missing => "deleted since the snapshot".into(),
        What::Replaced { present_ns, version_ns } => {
            format!(
                "the version from {} replaces the one from {}",
                date(*version_ns),
                date(*present_ns)
            )
        }
        What::Displaced { version } => {
            format!("the replaced file is now in the trash; to keep it, copy {}", shown(version))
        }
        What::Deleted => "not in the snapshot; deleted".into(),
        What::Newer => "not in the snapshot; kept (use --delete to delete it)".into(),
        What::StaysClosed => {
            "permissions were tightened after the snapshot; kept (use --all to restore them)".into()
        }
        What::Opened => "accessible to more users than before".into(),
        What::SettingsBack { settings } => {
            format!("S3 settings restored: {}", listed(settings))
        }
        What::SettingsLeftOut { settings } => format!(
            "S3 settings not restored (the owner can set them again through an S3 gateway): {}",
            listed(settings)
        ),
        What::StaysPrivate => "made private in S3 after the snapshot; kept private".into(),
        What::PublicBucket => {
            "this S3 bucket is public, so anonymous clients may be able to read the restored files"
                .into()
        }
        What::Routine => "skipped: temporary file deleted by an application".into(),
        What::Doubtful { version } => format!(
            "skipped: it may belong to a different database; if it does not, undo {}",
            shown(version)
        ),
        What::Harmful => "newer than its database, and may corrupt it; kept".into(),
        What::Older { removed_ns } => format!(
            "skipped: deleted earlier; use --since '{}' to include it",
            date(removed_ns.cast_signed())
        ),
        What::Taken { version } => {
            format!("skipped: the path exists again; to replace it, undo {}", shown(version))
        }
        What::Former { version } => format!(
            "skipped an earlier directory with this name; to restore its contents, undo {}",
            shown(version)
        ),
        What::Foreign => "skipped: owned by another user".into(),
        What::Unseen => "skipped: no permission to see the files deleted there".into(),
        What::Mount => "skipped: on a different mount".into(),
        What::Unfinished { at } => {
            format!(
                "partly restored; run the command again, or delete the partial copy {}",
                shown(at)
            )
        }
        What::Failed { error } => format!("skipped: {error}"),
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
            say!("and {more} more like these; use --json to list them all");
        }
    }
}

/// Prints a report for people. `how` ends its last line, in whose place a failure stands.
fn print(path: &Path, report: &Report, is_dry: bool, how: &str) {
    print_notes(&report.notes, if is_dry { usize::MAX } else { NOTES_SHOWN });
    let path = shown(path);
    let size = out::size(report.bytes);
    let (names, verb) = if report.names == 1 { ("entry", "was") } else { ("entries", "were") };
    let verb = if is_dry { "would be" } else { verb };
    let rest = match report.routine {
        0 => String::new(),
        left => {
            format!("; use --all to include temporary files, such as journals ({left} skipped)")
        }
    };
    if report.failure.is_none() {
        say!("{path}: {} {names} ({size}) {verb} {how}{rest}", report.names);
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
    /// Paths to restore: existing or deleted paths on a mount, or versions in .snapshots/trash
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Restore from the snapshot with this name, or from the latest snapshot at or before a time
    /// such as `yesterday 14:00`
    #[arg(long, visible_alias = "snapshot", value_name = "NAME|TIME")]
    to: Option<String>,
    /// With --to, delete files and directories that are not in the snapshot
    #[arg(long, requires = "to")]
    delete: bool,
    /// Restore everything deleted since this time, such as `2h` [default: since the last ten-minute
    /// gap between deletions]
    #[arg(long, value_name = "TIME", conflicts_with = "to")]
    since: Option<String>,
    /// Also restore journal and lock files, which can corrupt a database; with --to, also restore
    /// directory permissions that were tightened after the snapshot
    #[arg(long)]
    all: bool,
    /// List what would be restored, replaced or skipped, without changing anything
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
            return Ok((path, report, "restored".to_owned()));
        };
        let name = snapshots::snapshot_at(path, wanted(word))?;
        let how = if name == *word {
            "restored".to_owned()
        } else {
            format!("restored from snapshot {}", out::plain(&name))
        };
        let asked =
            snapshots::Asked { deletes: self.delete, reopens: self.all, is_dry: self.dry_run };
        Ok((path.to_owned(), snapshots::undo(path, &name, asked)?, how))
    }
}

pub(super) fn undo(common: &Common, args: &UndoArgs) -> Result<(), Fail> {
    let moment = |word: &str| {
        let why = "is not a time in the past: use a value such as 2h, 'yesterday 14:00' or \
            '2026-12-24 10:00 +0100'";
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
