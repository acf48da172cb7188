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
    /// A directory of any mounted filesystem
    source: PathBuf,
    /// A directory on a MooseNG mount that gets the source's entries; made if it is missing
    target: PathBuf,
    /// Only print the plan, and the names that --delete would remove
    #[arg(long, short = 'n')]
    dry_run: bool,
    /// The mfsexports.cfg of the source's master
    #[arg(long, value_name = "FILE", conflicts_with_all = ["plain", "verify"])]
    exports: Option<PathBuf>,
    /// Ask no tool of MooseFS, and make no class, volume, quota or export
    #[arg(long)]
    plain: bool,
    /// Remove from the target what the source lacks
    #[arg(long, group = "manner")]
    delete: bool,
    /// Remove each file from the source when its copy is durable and compared
    #[arg(long, group = "manner", conflicts_with = "part")]
    r#move: bool,
    /// Change nothing, but compare all bytes and attributes of both sides
    #[arg(long, group = "manner")]
    verify: bool,
    /// For the last pass: also compare the bytes of files whose times have not changed, so that
    /// exit code 0 means that both sides are equal
    #[arg(long, conflicts_with_all = ["verify", "move"])]
    exact: bool,
    /// Also replace and remove what has changed in the target, and let --delete remove most of a
    /// target that no earlier pass is on record for
    #[arg(long, conflicts_with = "verify")]
    force: bool,
    /// Neither copy nor remove the names that match, such as '*.tmp' or /scratch; can be repeated
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<String>,
    /// Do one of several parts, such as 2/3; other machines do the others
    #[arg(long, value_name = "K/N", default_value = "1/1", value_parser = part)]
    part: (u32, u32),
    /// Most bytes that are read from the source in a second, such as 100M
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| mooseng_process::units::bytes(text).filter(|it| *it > 0).ok_or("give a rate such as 100M"))]
    limit: Option<u64>,
    /// How many files are copied at once
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=256))]
    threads: u16,
    /// Directory for the record of what is done [default: ~/.local/state/mooseng]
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
        .ok_or("give a part from 1/N to N/N, with N up to 1000")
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
            return Err(io::Error::other("--exports needs a source on a mount of mfsmount"));
        } else if top.path.read_dir()?.next().transpose()?.is_none() && !args.r#move {
            return Err(io::Error::other("the source is empty: mount it"));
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
        None => "name a directory on a MooseNG mount, or a new one in such a directory",
        Some(dir)
            if real.starts_with(&source.real)
                || source.real.starts_with(&real)
                || cluster_of(dir).ok() == cluster_of(&source.real).ok() =>
        {
            "the source lies around it, in it or in its cluster: choose another target, or use `mooseng clone`"
        }
        _ if is_moved && args.delete => {
            "--move has moved files there, which the source lacks now: leave out --delete"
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
    let dir = args
        .state
        .clone()
        .or_else(usual)
        .ok_or_else(|| Fail::usage("this user has no home: name a directory with --state"))?;
    let real = system().real(&dir);
    let is_in = |top| real.strip_prefix(top).is_ok_and(|rest| !source.excluded.covers(rest));
    if args.r#move && is_in(&*source.real) || args.delete && is_in(target) {
        let why = "this pass would remove its own record: choose another --state, or --exclude it";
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
            Fail::at(target, "the same import is running: wait for its end")
        }
        _ => Fail::at(&file, format!("{error}; remove this file, or choose another --state")),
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
                    "it lies on {now}, but earlier passes have read {before}: mount that, or choose another --state"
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
        false => say!("delete    {} of the target's {} names", preview.deleted, preview.names),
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
        true => say!("{} names compared", it.names),
        false => say!(
            "{} names: {} copied with {bytes} written and {cloned} cloned, {} deleted, {} moved",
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
            format!("the import has stopped: {why}; the same command goes on when that is mended")
        }
        None if *conflicts > 0 => format!(
            "{conflicts} names have changed in the target and stay, and {} others need another pass: \
             move the conflicts away or --exclude them, or let --force replace them",
            failed + changed
        ),
        None if failed + changed == 0 => return Ok(()),
        None if args.verify => format!(
            "{} names differ or cannot be read: import again with --exact",
            failed + changed
        ),
        None => format!(
            "{failed} names have failed, and {changed} have changed meanwhile: the same command tries them again"
        ),
    }))
}
