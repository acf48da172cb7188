//! `mooseng feed`, `watch` and `trash`: who has changed what.

use super::Common;
use crate::setup::dirs::replace;
use mooseng_admin::Locator;
use mooseng_admin::busiest::User;
use mooseng_admin::feeds::{Change, Found};
use mooseng_core::posix::feed::Start;
use mooseng_core::seam;
use mooseng_process::fail::Fail;
use mooseng_process::signals::Stop;
use mooseng_process::{out, say, units};
use mooseng_trees::{date, trash};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The usual and the least size of a feed, bytes.
const USUAL_BYTES: u64 = 64 << 20;
const LEAST_BYTES: u64 = 1 << 20;
/// Pause before a call is repeated.
const PAUSE: Duration = Duration::from_millis(500);
/// While only other directories change, the cursor is stored so often.
const STORED_EVERY: Duration = Duration::from_secs(1);

#[derive(clap::Args)]
pub(super) struct FeedArgs {
    /// Any path in the volume
    dir: PathBuf,
    /// Enable or disable the change feed; omit this to show the feed that covers the path
    #[arg(value_name = "on|off")]
    state: Option<String>,
    /// Maximum size of the change feed, from 1M to 1T; each change takes about 50 bytes [default:
    /// 64M]
    #[arg(long, value_name = "SIZE", allow_hyphen_values = true)]
    size: Option<String>,
}

pub(super) async fn feed(common: &Common, args: FeedArgs) -> Result<(), Fail> {
    let switch = |word: &str| {
        let why = format!("`{}` is not valid: use `on` or `off`", out::plain(word));
        units::switch(word).ok_or(Fail::usage(why))
    };
    let size = |word: &str| {
        let why =
            format!("--size {} is not a valid change feed size: use 1M to 1T", out::plain(word));
        units::bytes(word).filter(|it| (LEAST_BYTES..=1 << 40).contains(it)).ok_or(Fail::usage(why))
    };
    let is_on = args.state.as_deref().map(switch).transpose()?;
    let size = args.size.as_deref().map(size).transpose()?;
    let volume = common.locator().resolve_volume(&args.dir)?;
    let bytes_max = match (is_on, size) {
        (Some(false), Some(_)) => return Err(Fail::usage("--size cannot be used with `off`")),
        (Some(false), None) => Some(0),
        // A second `on` keeps the size.
        (Some(true), None) => {
            Some(volume.feed(None).await?.bytes_max).filter(|it| *it > 0).or(Some(USUAL_BYTES))
        }
        (_, size) => size,
    };
    let mut feed = volume.feed(bytes_max).await?;
    if feed.preparing && bytes_max.is_some_and(|it| it > 0) {
        eprintln!(
            "note: the leader is indexing the existing files; it continues if you interrupt this"
        );
        while feed.preparing {
            tokio::time::sleep(PAUSE).await;
            feed = volume.feed(None).await?;
        }
    }
    let text = match feed.volume.as_deref().map(out::plain) {
        None => format!("the change feed is off for {}", shown(&args.dir)),
        Some(volume) if feed.preparing => {
            format!("the leader is preparing the change feed of {volume}")
        }
        Some(volume) => format!(
            "the change feed of {volume} is on and has {} changes ({} of {} used)",
            feed.changes,
            out::size(feed.bytes),
            out::size(feed.bytes_max)
        ),
    };
    common.print(&feed, &text);
    Ok(())
}

#[derive(clap::Args)]
pub(super) struct WatchArgs {
    /// Directory on a mount; with --masters or --grpc, you can also give its path from the
    /// cluster's root directory
    dir: PathBuf,
    /// Where in the change feed to start; --json prints the cursor of each change
    #[arg(long, value_name = "now|oldest|CURSOR", default_value = "now")]
    from: String,
    /// Save the cursor in this file; if the file exists, resume from its cursor and ignore --from
    #[arg(long, value_name = "FILE")]
    cursor_file: Option<PathBuf>,
}

fn shown(path: &Path) -> String {
    out::path(path.as_os_str().as_bytes())
}

impl WatchArgs {
    fn start(&self) -> Result<Start, Fail> {
        let why = "is not a valid position: use `now`, `oldest` or the cursor of a change";
        let given = Start::parse(self.from.trim());
        let given = given.ok_or(Fail::usage(format!("--from {} {why}", out::plain(&self.from))))?;
        let Some(file) = &self.cursor_file else { return Ok(given) };
        let real = |path: &Path| std::fs::canonicalize(path).ok();
        let folder = std::path::absolute(file).ok().and_then(|file| real(file.parent()?));
        if folder.zip(real(&self.dir)).is_some_and(|(folder, dir)| folder.starts_with(dir)) {
            return Err(Fail::at(
                file,
                "the cursor file is inside the watched directory: move it elsewhere",
            ));
        }
        match std::fs::read_to_string(file) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(given),
            Err(error) => Err(Fail::at(file, error)),
            Ok(text) if text.trim().is_empty() => Ok(given),
            Ok(text) => Start::parse(text.trim())
                .ok_or_else(|| Fail::at(file, "not a cursor file: specify a different file")),
        }
    }
}

/// Runs until it is interrupted, or the directory is removed.
pub(super) async fn watch(common: &Common, args: WatchArgs) -> Result<(), Fail> {
    let locator = Locator { kept: Some(Arc::default()), ..common.locator() };
    let mut reader = locator.resolve(&args.dir).await?.watch(args.start()?)?;
    // A signal must not come between a change's line and the storing of its cursor.
    let mut stop = args.cursor_file.as_ref().map(|_| Stop::catch()).transpose()?;
    let mut stored = (Start::Now, seam::now());
    let mut is_reading = None;
    loop {
        let found = tokio::select! {
            found = reader.read() => found?,
            // The runtime's end would wait for a mount that does not answer.
            Some(_) = async { Some(stop.as_mut()?.wait().await) } => std::process::exit(0),
        };
        let changes = match found {
            Found::Changes(changes) => changes,
            Found::End => return Err(Fail::at(&args.dir, "the directory was removed")),
            Found::Nothing(why) => {
                if is_reading.replace(false) != Some(false) {
                    eprintln!("note: {why}; retrying (no changes will be missed)");
                }
                tokio::time::sleep(PAUSE).await;
                continue;
            }
        };
        let has_begun = is_reading.replace(true) != Some(true);
        changes.iter().for_each(|it| if common.json { out::json_line(it) } else { print(it) });
        let is_due = has_begun || !changes.is_empty() || seam::now().since(stored.1) > STORED_EVERY;
        if let Some(file) = args.cursor_file.as_ref().filter(|_| is_due && reader.at != stored.0) {
            let file = std::path::absolute(file).map_err(|error| Fail::at(file, error))?;
            replace(&file, &format!("{}\n", reader.at), 0o600)?;
            stored = (reader.at, seam::now());
        }
        if has_begun {
            eprintln!("note: watching {} at cursor {}", shown(&args.dir), reader.at);
        }
    }
}

fn print(change: &Change) {
    let Change { kind, user, host, .. } = change;
    let time = date(change.time_ns.cast_signed());
    let name = |path: &Option<bytes::Bytes>| match path.as_deref() {
        // No path of a change begins with a slash.
        None => "/elsewhere".to_owned(),
        Some([]) => "./".to_owned(),
        Some(path) => out::path(path) + if change.directory { "/" } else { "" },
    };
    let what = match *kind {
        "gap" => return say!("{time}  gap       changes are missing here"),
        "rename" => format!("{} -> {}", name(&change.old_path), name(&change.path)),
        "exchange" => format!("{} <-> {}", name(&change.old_path), name(&change.path)),
        _ => name(&change.path),
    };
    say!("{time}  {kind:8}  {}  {what}", out::plain(&format!("{user}@{host}")));
}

#[derive(serde::Serialize)]
struct Removed {
    name: String,
    directory: bool,
    removed_ns: u64,
    #[serde(flatten)]
    user: User,
    host: Option<String>,
    /// The access key or lifecycle rule for which a gateway has removed it.
    agent: Option<String>,
}

pub(super) fn trash(common: &Common, dir: &Path) -> Result<(), Fail> {
    let mut rows = Vec::new();
    let mut all = Vec::new();
    for found in trash::list(dir).map_err(Fail::new)? {
        let removed = Removed {
            name: found.name.to_string_lossy().into_owned(),
            directory: found.is_dir,
            removed_ns: found.time_ns,
            user: User::new(found.remover.as_ref().and_then(|it| it.user)),
            agent: found.remover.as_ref().and_then(|it| it.agent.clone()),
            host: found.remover.map(|it| it.host),
        };
        let host = super::status::known(removed.host.as_ref());
        let name = shown(&found.name) + if found.is_dir { "/" } else { "" };
        let agent = removed.agent.as_ref().map(|agent| format!(" ({})", out::plain(agent)));
        let user = format!("{}{}", removed.user, agent.unwrap_or_default());
        rows.push(vec![date(found.time_ns.cast_signed()), user, host, name]);
        all.push(removed);
    }
    match all.len() {
        _ if common.json => out::json(&all),
        0 => say!("{}: the trash has no files from this directory that you can access", shown(dir)),
        _ => out::table(&["DELETED", "USER", "HOST", "NAME"], rows),
    }
    Ok(())
}
