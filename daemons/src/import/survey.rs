//! Looks at the whole source, and draws up the plan.

use super::bar::Bar;
use super::moosefs::{self, Quota, classes, exports};
use super::plan::{Archive, Class, Export, INLINE_BYTES, Plan, Volume};
use super::{Args, Source};
use mooseng_core::seam::Mutex;
use mooseng_core::seam::paths::{Entered, system};
use mooseng_core::trust::{fingerprint, hex};
use mooseng_import::{Clock, Tally, is_kept};
use mooseng_process::units;
use mooseng_trees::walk::{self, Dir, Entry, Visitor};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

struct Survey<'a> {
    source: &'a Source,
    clock: &'a Clock,
    tally: Tally<'a>,
    /// The bytes of all files, those that they store, and the names of files with several.
    sums: Mutex<[u64; 3]>,
    quotas: Mutex<BTreeMap<PathBuf, Quota>>,
}

impl Visitor for Survey<'_> {
    type Own = ();
    type Single = Entry;

    fn batch(&self, dir: &Dir<()>, mut entries: Vec<Entry>) -> io::Result<Vec<Entry>> {
        entries.retain(|it| !self.source.excluded.has(&dir.path, &it.name, it.found.is_dir()));
        for Entry { found, .. } in &entries {
            self.clock.saw(found.ctime_ns);
            self.tally.passed(found, 0);
            let more = [
                found.size,
                found.size.min(found.blocks.saturating_mul(512)) / found.nlink.max(1),
                (found.nlink > 1).into(),
            ];
            self.sums
                .lock()
                .iter_mut()
                .zip(more)
                .filter(|_| found.is_file())
                .for_each(|(sum, more)| *sum = sum.saturating_add(more));
        }
        self.tally.show_rate();
        entries.retain(|it| it.found.is_dir() && it.found.dev == self.source.found.dev);
        let names = Vec::from_iter(
            entries
                .iter()
                .filter(|_| self.source.in_moosefs.is_some())
                .map(|it| it.name.as_os_str()),
        );
        let found = names
            .iter()
            .map(|name| dir.path.join(name))
            .zip(moosefs::quotas(&dir.source.path, &names)?);
        self.quotas.lock().extend(found.filter(|it| it.1 != Quota::default()));
        Ok(entries)
    }

    fn single(&self, _: &Dir<()>, _: Entry) -> io::Result<Option<()>> {
        Ok(Some(()))
    }

    fn failed(&self, path: &Path, error: io::Error) {
        if error.kind() != io::ErrorKind::NotFound {
            self.tally.failed(path, error);
        }
    }

    fn has_stopped(&self) -> bool {
        self.tally.has_stopped()
    }
}

/// What the plan must know of the cluster.
pub struct Cluster {
    /// The layout of the target's class.
    pub layout: (u32, u32),
    pub free_bytes: u64,
    /// Only for a source in MooseFS: the number of chunkservers, and the layouts of the classes.
    pub servers: u32,
    pub classes: BTreeMap<String, (u32, u32)>,
}

fn read_exports(file: &Path) -> io::Result<Vec<(usize, exports::Line)>> {
    let named = |why: String| io::Error::other(format!("{}: {why}", file.display()));
    let mut bytes = Vec::new();
    let read = std::fs::File::open(file)
        .and_then(|it| io::Read::read_to_end(&mut io::Read::take(it, 1 << 20), &mut bytes));
    if read.map_err(|it| named(it.to_string()))? == 1 << 20 {
        return Err(named(
            "the file is too large (1 MiB or more): specify the MooseFS master's mfsexports.cfg"
                .to_owned(),
        ));
    }
    let wrong = |number, why| {
        named(format!("cannot parse line {number}: {why}; correct it in a copy of the file"))
    };
    exports::parse(&bytes)
        .into_iter()
        .map(|(number, line)| Ok((number, line.map_err(|why| wrong(number, why))?)))
        .collect()
}

pub fn run(args: &Args, source: &Source, cluster: &Cluster, clock: &Clock) -> io::Result<Plan> {
    let lines = args.exports.as_deref().map(read_exports).transpose()?;
    let top = &source.top.path;
    let mut plan = Plan {
        filesystem: source.filesystem.clone(),
        free_bytes: cluster.free_bytes,
        ..Plan::default()
    };
    let bar = Bar::new(&args.source, 0, 0);
    let survey = Survey {
        source,
        clock,
        tally: Tally::new(&bar),
        sums: Mutex::default(),
        quotas: Mutex::default(),
    };
    if source.in_moosefs.is_some() {
        plan.add_classes(top, cluster)?;
        let own =
            moosefs::quotas(top, &[".".as_ref()])?.into_iter().filter(|it| *it != Quota::default());
        survey.quotas.lock().extend(own.map(|it| (PathBuf::new(), it)));
    }
    walk::run(&survey, top, (), args.threads.into())?;
    let counts = survey.tally.counts.lock();
    let [bytes, stored, linked] = *survey.sums.lock();
    let (data, parity) = cluster.layout;
    counts.stopped.clone().map_or(Ok(()), |why| Err(io::Error::other(why)))?;
    plan.names = counts.names;
    plan.bytes = bytes;
    plan.needed_bytes = (stored / u64::from(data)).saturating_mul((data + parity).into());
    plan.warnings.extend((counts.failed > 0).then(|| {
        format!(
            "{} entries could not be read, so the plan may not cover their contents",
            counts.failed
        )
    }));
    let foreign =
        system().xattr_names(top).unwrap_or_default().into_iter().filter(|it| !is_kept(it));
    plan.not_kept.extend(foreign.map(|name| {
        format!(
            "the extended attribute {}, which is specific to the source filesystem",
            String::from_utf8_lossy(&name)
        )
    }));
    if let Some(prefix) = &source.in_moosefs {
        plan.needed_bytes = moosefs::real_bytes(top)?;
        survey
            .quotas
            .lock()
            .iter()
            .try_for_each(|(path, quota)| plan.add_quota(&source.top, path, quota))?;
        plan.not_kept.extend(lines.is_none().then(|| {
            "the exports: specify the MooseFS master's mfsexports.cfg with --exports".to_owned()
        }));
        lines
            .into_iter()
            .flatten()
            .try_for_each(|(number, line)| plan.add_export((source, prefix), number, line))?;
        plan.add_flags(top)?;
    }
    let may_split = linked > 0 && plan.volumes.keys().any(|path| !path.is_empty());
    plan.not_kept.extend(may_split.then(|| {
        format!(
            "hard links that cross volumes, if there are \
         any among the {linked} hard-linked entries; each one will be listed"
        )
    }));
    plan.not_kept.push("ctimes, birth times and inode numbers".to_owned());
    let lacks_room = plan.needed_bytes > plan.free_bytes && !args.r#move;
    plan.warnings
        .extend(lacks_room.then(|| "the files may not fit: add disks, or see --move".to_owned()));
    Ok(plan)
}

/// For `--move`: a line if MooseFS would keep the bytes of removed files.
pub fn trash_warning(args: &Args, source: &Source) -> io::Result<Option<String>> {
    let times = (args.r#move && source.in_moosefs.is_some())
        .then(|| moosefs::count(&source.top.path, "mfsgettrashtime"))
        .transpose()?;
    let longest = times
        .into_iter()
        .flatten()
        .filter_map(|it| it.0.parse::<u64>().ok())
        .max()
        .filter(|it| *it > 0);
    Ok(longest.map(|it| {
        format!(
            "the source's trash retains moved data for up to {it} s: run \
         `mfssettrashtime -r 0` on the source"
        )
    }))
}

impl Plan {
    fn add_classes(&mut self, top: &Path, cluster: &Cluster) -> io::Result<()> {
        let all = classes::list(top)?;
        for theirs in moosefs::count(top, "mfsgetsclass")?.into_keys() {
            let unknown = || {
                io::Error::other(format!(
                    "cannot parse class {theirs} in the output of `mfslistsclass -l`; use --plain \
                     to import without the MooseFS tools"
                ))
            };
            let fields = all.get(&theirs).ok_or_else(unknown)?;
            let name = format!("mfs-{theirs}");
            let field = |name| fields.get(name).map(String::as_str);
            let mut lost = Vec::new();
            let layout = field("keep_labels").and_then(classes::layout).ok_or_else(unknown)?;
            let fitting = cluster
                .classes
                .get(&name)
                .copied()
                .unwrap_or((1, layout.1.min(cluster.servers.max(1) - 1)));
            lost.extend((fitting != layout).then(|| {
                format!(
                    "its {} replicas, because {name} already exists or there are too few \
                     chunkservers",
                    layout.1 + 1
                )
            }));
            let archive = |labels| {
                let least_bytes =
                    field("arch_min_size").map_or(Some(0), units::bytes)?.max(INLINE_BYTES + 1);
                let after_ms = field("arch_delay").map_or(Some(0), units::time_ms)?;
                let times = field("arch_mode").unwrap_or("C").to_owned();
                Some(Archive { layout: classes::layout(labels)?, after_ms, times, least_bytes })
            };
            let mut archive = field("arch_labels")
                .map(|labels| archive(labels).ok_or_else(unknown))
                .transpose()?;
            archive.iter_mut().for_each(|it| {
                it.layout = *cluster.classes.get(&format!("{name}-archive")).unwrap_or(&it.layout)
            });
            let wide = archive.take_if(|it| it.layout.0 + it.layout.1 > cluster.servers);
            lost.extend(wide.map(|it| {
                format!(
                    "its {}+{} archive layout, because there are only {} chunkservers",
                    it.layout.0, it.layout.1, cluster.servers
                )
            }));
            let is_lost = |(name, value): &(&String, &String)| match &name[..] {
                "keep_labels" | "arch_labels" => value.contains(char::is_alphabetic),
                "create_labels" | "trash_labels" => Some(&value[..]) != field("keep_labels"),
                name => name == "admin_only" && *value != "NO",
            };
            lost.extend(
                fields.iter().filter(is_lost).map(|(name, value)| format!("{name} {value}")),
            );
            self.not_kept.extend(lost.iter().map(|what| format!("class {theirs}: {what}")));
            self.classes.insert(theirs, Class { name, layout: fitting, archive });
        }
        Ok(())
    }

    /// Plans a volume. `None` if the source has no such directory, or if its path is no text.
    fn volume(&mut self, top: &Entered, path: &Path) -> io::Result<Option<(&mut Volume, Entered)>> {
        let (Some(text), Ok(dir)) = (path.to_str(), system().hold(top, path)) else {
            return Ok(None);
        };
        let has_trash = moosefs::trash_seconds(&dir.path)? > 0;
        Ok(Some((
            self.volumes
                .entry(text.to_owned())
                .or_insert(Volume { has_trash, ..Volume::default() }),
            dir,
        )))
    }

    fn add_quota(&mut self, top: &Entered, path: &Path, quota: &Quota) -> io::Result<()> {
        self.not_kept
            .extend(quota.has_soft.then(|| format!("the soft quota of ./{}", path.display())));
        let copies = BTreeMap::from_iter(
            self.classes.iter().map(|(name, it)| (name.clone(), u64::from(it.layout.1) + 1)),
        );
        let Some((volume, dir)) = self.volume(top, path)? else {
            self.not_kept
                .push(format!("the quota of ./{}, whose path is not UTF-8", path.display()));
            return Ok(());
        };
        let copies = copies.get(&moosefs::class_of(&dir.path)?).unwrap_or(&1);
        // Here 0 is no limit, and a volume's root counts.
        volume.bytes = quota
            .bytes
            .into_iter()
            .chain(quota.real_bytes.map(|all| all / copies))
            .min()
            .map(|most| most.max(1));
        volume.inodes = quota.inodes.map(|most| most.saturating_add(1));
        Ok(())
    }

    /// `prefix` is the source's path in MooseFS.
    fn add_export(
        &mut self,
        (source, prefix): (&Source, &Path),
        number: usize,
        line: exports::Line,
    ) -> io::Result<()> {
        let lost = match line.path.as_ref().map(|it| it.strip_prefix(prefix)) {
            None => {
                vec!["the whole line, because the MooseNG trash needs no separate mount".to_owned()]
            }
            Some(_) if let Some(why) = line.refusal => {
                vec![format!("the whole line, because {why}")]
            }
            Some(Ok(path)) if source.excluded.covers(path) => {
                vec!["the whole line, because its directory is excluded".to_owned()]
            }
            Some(Ok(path)) if self.volume(&source.top, path)?.is_some() => {
                // The name stays when lines are added to the file.
                let hash = hex(&fingerprint(
                    format!("{} {:?} {:?}", self.filesystem, line.path, line.rights).as_bytes(),
                )[..3]);
                let last = line
                    .path
                    .iter()
                    .flatten()
                    .last()
                    .map_or("root".into(), |it| it.to_string_lossy());
                let name = format!(
                    "mfs-{}-{hash}",
                    String::from_iter(last.chars().filter(char::is_ascii_alphanumeric).take(30))
                );
                self.exports.push(Export {
                    name,
                    volume: path.to_string_lossy().into_owned(),
                    rights: line.rights,
                });
                line.lost
            }
            Some(_) => {
                vec!["the whole line, because its path is not a directory in the source".to_owned()]
            }
        };
        self.not_kept.extend(
            (!lost.is_empty())
                .then(|| format!("line {number} of the exports: {}", lost.join(", "))),
        );
        Ok(())
    }

    fn add_flags(&mut self, top: &Path) -> io::Result<()> {
        let mut flags = moosefs::count(top, "mfsgeteattr")?;
        self.has_snapshots = flags.remove("snapshot").is_some();
        self.not_kept
            .extend(flags.iter().map(|(flag, count)| format!("the {flag} flag on {count} inodes")));
        let times = Vec::from_iter(
            moosefs::count(top, "mfsgettrashtime")?
                .iter()
                .map(|(time, count)| format!("{time} s for {count} inodes")),
        );
        self.not_kept.push(format!(
            "the trash and its retention times ({}): a volume either uses the cluster's retention \
             time or has no trash",
            times.join(", ")
        ));
        Ok(())
    }
}
