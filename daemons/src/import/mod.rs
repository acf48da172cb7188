//! `mooseng import`: the command line, the plan, and the tools of MooseFS. The crate
//! `mooseng-import` makes the passes.

mod bar;
mod moosefs;
mod plan;
mod survey;

pub use moosefs::parse_as_all;

use crate::cli::wait;
use bar::Bar;
use mooseng_admin::Locator;
use mooseng_core::seam::paths::{Entered, Stat, system};
use mooseng_core::seam::real::RealDisk;
use mooseng_core::trust::{fingerprint, hex};
use mooseng_import::{Clock, Counts, Excluded, Import, Ledger, Manner, Options};
use mooseng_process::fail::Fail;
use mooseng_process::{out, say};
use mooseng_trees::hold;
use plan::Plan;
use std::io;
use std::path::{Path, PathBuf};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Source directory, on any mounted filesystem
    source: PathBuf,
    /// Directory on a MooseNG mount that receives the source's contents; created if it does not
    /// exist
    target: PathBuf,
    /// Only print the plan and the entries that --delete would remove
    #[arg(long, short = 'n')]
    dry_run: bool,
    /// Convert the exports in this mfsexports.cfg, taken from the source's MooseFS master
    #[arg(long, value_name = "FILE", conflicts_with_all = ["plain", "verify"])]
    exports: Option<PathBuf>,
    /// Do not run the MooseFS tools, and do not create storage classes, volumes, quotas or exports
    #[arg(long)]
    plain: bool,
    /// Delete entries from the target that do not exist in the source
    #[arg(long, group = "manner")]
    delete: bool,
    /// Delete each file from the source once its copy is durable and verified
    #[arg(long, group = "manner", conflicts_with = "part")]
    r#move: bool,
    /// Compare all data and attributes of the source and the target without changing anything
    #[arg(long, group = "manner")]
    verify: bool,
    /// For the last pass: also compare the contents of files with unchanged timestamps, so that
    /// exit code 0 means the source and the target are identical
    #[arg(long, conflicts_with_all = ["verify", "move"])]
    exact: bool,
    /// Also overwrite and delete entries that changed in the target, and allow --delete to remove
    /// most of the target's contents even if no earlier pass is recorded
    #[arg(long, conflicts_with = "verify")]
    force: bool,
    /// Do not copy or delete entries that match this pattern, such as '*.tmp' or /scratch; can be
    /// repeated
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<String>,
    /// Import only part K of N, such as 2/3, so that other machines can import the other parts
    #[arg(long, value_name = "K/N", default_value = "1/1", value_parser = part)]
    part: (u32, u32),
    /// Maximum number of bytes per second to read from the source, such as 100M
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| mooseng_process::units::bytes(text).filter(|it| *it > 0).ok_or("specify a rate such as 100M"))]
    limit: Option<u64>,
    /// Number of files to copy in parallel
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=256))]
    threads: u16,
    /// Directory for the state file that records the import's progress [default:
    /// ~/.local/state/mooseng]
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
}

impl Args {
    fn import<'a>(&self, source: &'a Source, target: &'a Path, ledger: &'a Ledger) -> Import<'a> {
        let manner = match self {
            Args { delete: true, .. } => Manner::Delete,
            Args { r#move: true, .. } => Manner::Move,
            Args { verify: true, .. } => Manner::Verify,
            _ => Manner::Copy,
        };
        let Args { exact, force, part, limit, .. } = *self;
        let options = Options { manner, exact, force, part, limit, threads: self.threads.into() };
        Import { options, source: &source.top, target, excluded: &source.excluded, ledger }
    }
}

fn part(text: &str) -> Result<(u32, u32), &'static str> {
    let both = text
        .split_once('/')
        .and_then(|(nth, of)| nth.trim().parse().ok().zip(of.trim().parse().ok()));
    both.filter(|(nth, of)| (1..=*of).contains(nth) && *of <= 1000)
        .ok_or("specify a part from 1/N to N/N, with N up to 1000")
}

struct Source {
    real: PathBuf,
    top: Entered,
    found: Stat,
    /// As the mount table names it.
    filesystem: String,
    /// Its path from MooseFS's root on, if that is to be asked.
    in_moosefs: Option<PathBuf>,
    excluded: Excluded,
}

impl Source {
    fn at(args: &Args, excluded: Excluded) -> io::Result<Source> {
        let real = args.source.canonicalize()?;
        let top = hold(&real)?;
        let mount = mooseng_fuse::mountinfo::containing(&real)?.ok_or(io::ErrorKind::NotFound)?;
        let is_moosefs = mount.source.starts_with("mfs#") || mount.kind == "fuse.mfs";
        let is_asked = is_moosefs && !args.plain;
        // The mount table does not show which directory of MooseFS is mounted.
        let settings = is_moosefs
            .then(|| std::fs::read_to_string(mount.point.join(".params")).ok())
            .flatten()
            .unwrap_or_default();
        let mounted = Path::new(
            settings
                .lines()
                .find_map(|it| it.strip_prefix("mfssubfolder: "))
                .unwrap_or("")
                .trim_matches('/'),
        );
        let in_moosefs =
            is_asked.then(|| mounted.join(real.strip_prefix(&mount.point).unwrap_or(&real)));
        if args.exports.is_some() && !(is_asked && mount.is_whole) {
            return Err(io::Error::other(
                "--exports requires a source on a MooseFS mount (mfsmount)",
            ));
        } else if top.path.read_dir()?.next().transpose()?.is_none() && !args.r#move {
            return Err(io::Error::other("the source is empty: check that it is mounted"));
        }
        Ok(Source {
            found: system().stat(&top.path)?,
            filesystem: format!("{} {} {}", mount.kind, mount.source, mounted.display())
                .trim()
                .to_owned(),
            real,
            top,
            in_moosefs,
            excluded,
        })
    }
}

/// The target's real path, and whether `--move` has worked on it or above it.
fn vet_target(args: &Args, source: &Source) -> io::Result<(PathBuf, bool)> {
    let real = args.target.canonicalize().unwrap_or_else(|_| system().real(&args.target));
    let dirs = Vec::from_iter(
        real.ancestors()
            .skip((!real.exists() && !args.verify).into())
            .take_while(|it| mooseng_trees::is_on_mount(it)),
    );
    let is_moved = dirs
        .iter()
        .try_fold(false, |any, dir| mooseng_import::is_moved(dir).map(|is| is || any))?;
    let why = match dirs.first() {
        None => "specify a directory on a MooseNG mount; it may be new, but its parent must exist",
        Some(dir)
            if real.starts_with(&source.real)
                || source.real.starts_with(&real)
                || cluster_of(dir).ok() == cluster_of(&source.real).ok() =>
        {
            "the source contains the target, is inside it, or is in the same cluster: choose a \
             different target, or use `mooseng clone`"
        }
        _ if is_moved && args.delete => {
            "an earlier --move moved files here, and they no longer exist in the source: omit \
             --delete"
        }
        _ => return Ok((real, is_moved)),
    };
    Err(io::Error::other(why))
}

fn cluster_of(dir: &Path) -> io::Result<String> {
    let about: serde_json::Value =
        serde_json::from_slice(&system().xattr(dir, mooseng_fuse::MOUNT.as_bytes())?)?;
    Ok(about["cluster"].to_string())
}

/// Each pair of source and target has a ledger for each part.
fn open_ledger(args: &Args, source: &Source, target: &Path) -> Result<Ledger, Fail> {
    let usual = || {
        Some(
            std::env::var_os("XDG_STATE_HOME")
                .map(PathBuf::from)
                .or(Some(std::env::home_dir()?.join(".local/state")))?
                .join("mooseng"),
        )
    };
    let dir = args.state.clone().or_else(usual).ok_or_else(|| {
        Fail::usage("this user has no home directory: specify a directory with --state")
    })?;
    let real = system().real(&dir);
    let is_in = |top| real.strip_prefix(top).is_ok_and(|rest| !source.excluded.covers(rest));
    if args.r#move && is_in(&*source.real) || args.delete && is_in(target) {
        let why = "this pass would delete its own state file: choose a different --state, or \
             --exclude it";
        return Err(Fail::at(&dir, why));
    }
    let id = || {
        io::Result::Ok(format!(
            "{:?}",
            (&source.real, cluster_of(target)?, system().stat(target)?.ino, args.part)
        ))
    };
    let id = id().map_err(|e| Fail::at(target, e))?;
    let name = format!("import-{}", hex(&fingerprint(id.as_bytes())[..8]));
    let file = dir.join(&name);
    if !file.exists() && (args.verify || args.dry_run) {
        return Ok(Ledger::in_memory());
    }
    // The parts of one import may make the directory at the same time.
    let disk = std::fs::create_dir_all(&dir).and_then(|()| RealDisk::open(&dir));
    disk.and_then(|disk| Ledger::open(&*disk, &name)).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => {
            Fail::at(target, "the same import is already running: wait for it to finish")
        }
        _ => Fail::at(&file, format!("{error}; remove this file, or choose a different --state")),
    })
}

async fn about_cluster(
    locator: &Locator,
    source: &Source,
    target: &Path,
) -> Result<survey::Cluster, Fail> {
    let dir = target.ancestors().find(|it| it.exists()).unwrap_or(target);
    let place = locator.resolve_directory(dir)?;
    let room = rustix::fs::statvfs(dir).map_err(|e| Fail::at(dir, e))?;
    let layout @ (data, parity) =
        place.class().await.map(|it| (it.class.data.max(1), it.class.parity))?;
    let free_bytes = room.f_bavail * room.f_frsize / u64::from(data) * u64::from(data + parity);
    let mut found = survey::Cluster { layout, free_bytes, servers: 0, classes: Default::default() };
    if source.in_moosefs.is_some() {
        let status = place.masters.status().await?;
        found.servers = status.servers.iter().filter(|it| it.alive).count() as u32;
        found.free_bytes = status.free_bytes;
        found.classes.extend(
            place
                .masters
                .list_classes()
                .await?
                .into_iter()
                .map(|it| (it.name, (it.data, it.parity))),
        );
    }
    Ok(found)
}

/// The plan of an earlier pass.
fn known_plan(args: &Args, source: &Source, ledger: &Ledger) -> Result<Option<Plan>, Fail> {
    match ledger.plan().and_then(|it| serde_json::from_slice::<Plan>(&it).ok()) {
        Some(old) if old.filesystem != source.filesystem => {
            let now = &source.filesystem;
            let before = old.filesystem;
            Err(Fail::at(
                &args.source,
                format!(
                    "the source is on {now}, but earlier passes read from {before}: mount that \
                     filesystem, or choose a different --state"
                ),
            ))
        }
        old => Ok(old.filter(|it| {
            it.classes.is_empty() == source.in_moosefs.is_none()
                && (args.exports.is_none() || !it.exports.is_empty())
        })),
    }
}

/// Prints what `--delete` would remove, and with `--json` the plan.
fn end_dry_run(
    args: &Args,
    json: bool,
    plan: &Plan,
    (source, target): (&Source, &Path),
) -> Result<(), Fail> {
    let of_target = |e| Fail::at(&args.target, e);
    if !args.delete || !target.exists() {
        json.then(|| out::json(&serde_json::json!({ "plan": plan })));
        return Ok(());
    }
    // A running import has locked its ledger. Without that the list has the conflicts too.
    let ledger = open_ledger(args, source, target).unwrap_or_else(|_| Ledger::in_memory());
    let import = args.import(source, target, &ledger);
    let preview = import.preview(&Bar::new(&args.target, 0, 0), true).map_err(of_target)?;
    match json {
        true => out::json(&serde_json::json!({ "plan": plan, "delete": preview })),
        false => say!("delete    {} of the target's {} entries", preview.deleted, preview.names),
    }
    Ok(())
}

pub(crate) fn run(locator: &Locator, json: bool, args: &Args) -> Result<(), Fail> {
    let of_source = |e| Fail::at(&args.source, e);
    let of_target = |e| Fail::at(&args.target, e);
    let excluded = Excluded::parse(&args.exclude, &args.source).map_err(Fail::usage)?;
    let source = Source::at(args, excluded).map_err(of_source)?;
    let clock = Clock::start();
    let (target, is_moved) = vet_target(args, &source).map_err(of_target)?;
    let ledger = (target.exists() && !args.dry_run)
        .then(|| open_ledger(args, &source, &target))
        .transpose()?;
    let known = ledger
        .as_ref()
        .map(|it| known_plan(args, &source, it))
        .transpose()?
        .flatten()
        .or_else(|| (args.verify && !args.dry_run).then(Plan::default));
    let is_new = known.is_none();
    let mut plan = known.map_or_else(
        || {
            survey::run(args, &source, &wait(about_cluster(locator, &source, &target))?, &clock)
                .map_err(Fail::new)
        },
        Ok,
    )?;
    let warning = survey::trash_warning(args, &source).map_err(of_source)?;
    match is_new {
        true => plan.warnings.extend(warning),
        false => warning.iter().for_each(|line| eprintln!("warning: {line}")),
    }
    (is_new && !json).then(|| plan.print(&args.target));
    if args.dry_run {
        return end_dry_run(args, json, &plan, (&source, &target));
    }
    std::fs::create_dir_all(&target).map_err(of_target)?;
    let ledger = ledger.map_or_else(|| open_ledger(args, &source, &target), Ok)?;
    let import = args.import(&source, &target, &ledger);
    import.begin(&Bar::new(&args.target, 0, 0)).map_err(of_target)?;
    let save = |plan: &Plan| ledger.save_plan(serde_json::to_vec(plan)?, &target);
    if is_new {
        wait(plan.prepare(locator, &target))?;
        save(&plan).map_err(of_target)?;
    }
    let bar = Bar::new(&args.source, plan.names, plan.bytes).with_target(&args.target);
    let counts = import.pass(&plan, &clock, &bar, is_moved).map_err(of_target)?;
    drop(bar);
    if !(plan.is_carried_out || args.verify) && counts.stopped.is_none() && args.part.0 == 1 {
        wait(plan.conclude(locator, &target))?;
        plan.is_carried_out = true;
        save(&plan).map_err(of_target)?;
    }
    if json {
        out::json(&serde_json::json!({ "plan": plan, "pass": counts }))
    } else {
        print(args, &counts)
    }
    verdict(args, &counts)
}

fn print(args: &Args, it: &Counts) {
    let [bytes, cloned] = [it.bytes, it.cloned_bytes].map(out::size);
    match args.verify {
        true => say!("{} entries compared", it.names),
        false => say!(
            "{} entries: {} copied ({bytes} written, {cloned} cloned), {} deleted, {} moved",
            it.names,
            it.copied,
            it.deleted,
            it.moved
        ),
    }
}

fn verdict(args: &Args, counts: &Counts) -> Result<(), Fail> {
    let Counts { failed, changed, conflicts, stopped, .. } = counts;
    Err(Fail::new(match stopped {
        Some(why) => {
            format!(
                "the import stopped: {why}; fix the problem, then run the same command to resume"
            )
        }
        None if *conflicts > 0 => format!(
            "{conflicts} entries changed in the target and were kept, and {} others need another \
             pass: move the conflicting entries elsewhere, --exclude them, or overwrite them with \
             --force",
            failed + changed
        ),
        None if failed + changed == 0 => return Ok(()),
        None if args.verify => format!(
            "{} entries differ or cannot be read: import again with --exact",
            failed + changed
        ),
        None => format!(
            "{failed} entries failed, and {changed} changed during the pass: run the same command \
             to retry them"
        ),
    }))
}
