//! `mooseng class`.

use super::Common;
use clap::Subcommand;
use mooseng_admin::classes::{Class, ClassOfPath, Stored, parse_layout};
use mooseng_core::pb;
use mooseng_process::fail::Fail;
use mooseng_process::out;
use std::path::{Path, PathBuf};

#[derive(Subcommand)]
pub(super) enum ClassCommand {
    /// Create or update a storage class
    ///
    /// If you change the regions of an existing class, its chunks are moved. If you specify none of
    /// --home, --survive and --copy, the class keeps its regions.
    Create {
        /// Name of the storage class
        name: String,
        /// Layout as K+M: 1+1 is 2 replicas, 4+2 is 4 data and 2 parity shards
        layout: String,
        /// Region in which to store the chunks [default: the region of the writing client]
        #[arg(long, value_name = "REGION")]
        home: Option<String>,
        /// Type of failure to tolerate; with `region`, no region stores more shards than the layout
        /// can afford to lose [default: server]
        #[arg(long, value_name = "LOSS", value_parser = ["server", "region"])]
        survive: Option<String>,
        /// Regions that get an asynchronous remote replica; fsync does not wait for it
        #[arg(long, value_name = "REGION", value_delimiter = ',')]
        copy: Vec<String>,
        /// Convert data to another layout when it reaches this age, as in --after 30d 8+3; `--after
        /// never` disables conversion
        #[arg(long, num_args = 1..=2, value_names = ["AGE", "LAYOUT"], action = clap::ArgAction::Set)]
        after: Vec<String>,
        /// Device class, such as ssd, or `any`; when placed after --after, it applies to the aged
        /// data. If omitted, the device class is left unchanged
        #[arg(long, value_name = "DEVICE_CLASS")]
        on: Vec<String>,
        /// Fail writes instead of falling back to another device class when the chosen one is full
        /// or absent; `--strict=false` allows fallback again
        #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
        strict: Option<bool>,
    },
    /// Remove a storage class that no file or directory uses
    Remove {
        /// Name of the storage class
        name: String,
    },
    /// List storage classes
    List,
    /// Set the storage class of a file or directory
    ///
    /// A directory's class applies to everything that is created in it from now on.
    Set {
        /// File or directory on a mount; with --masters or --grpc, you can also give its path from
        /// the cluster's root directory
        path: PathBuf,
        /// Name of a storage class, or a layout such as 4+2
        class: String,
        /// Also apply the class to everything under the path, and convert existing data; requires a
        /// mount
        #[arg(long)]
        existing: bool,
    },
    /// Show the storage class of a file or directory
    ///
    /// For a file, also shows how much of its data is not stored as the class specifies.
    Get {
        /// File or directory on a mount; with --masters or --grpc, you can also give its path from
        /// the cluster's root directory
        path: PathBuf,
    },
}

pub(super) async fn run(common: &Common, command: ClassCommand) -> Result<(), Fail> {
    match command {
        ClassCommand::Create { name, layout, home, survive, copy, after, on, strict } => {
            let is_given = home.is_some() || survive.is_some() || !copy.is_empty();
            let home = home.unwrap_or_default();
            let survive_region = survive.is_some_and(|loss| loss == "region");
            let policy = is_given.then_some(pb::Policy { home, survive_region, copies: copy });
            let first = parse_layout(&layout)?;
            let named = kinds(&on, &after, std::env::args())?;
            let masters = common.connect()?;
            let old = masters.list_classes().await?.into_iter().find(|class| class.name == name);
            let tiers = tiers(named, strict, old.as_ref(), ends_aging(&after));
            let later = old
                .and_then(|it| it.after)
                .map(|it| pb::Layout { data: it.data, parity: it.parity });
            let only_moves = tiers.as_ref().is_some_and(|it| it.kind != it.later_kind);
            let after = aging(&after, later.or(only_moves.then_some(first)))?;
            let new = masters.create_class(&name, first, (policy, after, tiers)).await?;
            let classes = masters.list_classes().await?;
            let class = classes.iter().find(|class| class.name == name);
            let policy = class.map(policy_text).unwrap_or_default();
            let is_kept = !is_given && class.is_some_and(|class| !regions_text(class).is_empty());
            let note = if is_kept {
                " (regions unchanged; to clear them, specify only `--survive server`)"
            } else {
                ""
            };
            common.print(&new, &format!("class {name}: {layout}{policy}{note}"));
        }
        ClassCommand::Remove { name } => {
            let removed = common.connect()?.remove_class(&name).await?;
            common.print(&removed, &format!("removed class {name}"));
        }
        ClassCommand::List => list(common, &common.connect()?.list_classes().await?),
        ClassCommand::Set { path, class, existing } => {
            let locator = common.locator();
            let target = if existing {
                locator.resolve_preferring(&path, true).await
            } else {
                locator.resolve(&path).await
            };
            let chosen = target?.set_class(&class, existing).await?;
            let converts = |files| {
                let files = out::counted(files, "file");
                format!(
                    "; converting {files} in the background (see `mooseng status` for progress)"
                )
            };
            let note = chosen.files.map(converts);
            let note = note.as_deref().unwrap_or("; to convert existing data too, add --existing");
            common.print(&chosen, &format!("{}: {}{note}", path.display(), chosen.class));
        }
        ClassCommand::Get { path } => {
            let found = common.locator().resolve(&path).await?.class().await?;
            common.print(&found, &describe(&path, &found));
        }
    }
    Ok(())
}

/// The class of a path, and how its bytes are stored if that differs.
fn describe(path: &Path, found: &ClassOfPath) -> String {
    let mark = if found.inherited { " (the cluster's default)" } else { "" };
    let Class { name, data, parity, .. } = &found.class;
    let policy = policy_text(&found.class);
    let mut text = format!("{}: {name} {data}+{parity}{mark}{policy}", path.display());
    for way in &found.stored {
        let width = (way.data + way.parity) as usize;
        let size = out::size(way.bytes);
        let later = found.class.after.as_ref().map(|after| (after.data, after.parity));
        let is_wanted = [Some((*data, *parity)), later].contains(&Some((way.data, way.parity)));
        if !is_wanted || way.alive < width {
            let Stored { data, parity, alive, .. } = way;
            text += &format!(
                "\n  but {size} is stored as {data}+{parity}, with {alive} of {width} chunkservers \
                 reachable"
            );
        }
    }
    if found.waiting_bytes > 0 {
        text += &format!("\n  {} waiting for conversion", out::size(found.waiting_bytes));
    }
    text
}

fn list(common: &Common, classes: &[Class]) {
    if common.json {
        return out::json(&classes);
    }
    let rows = classes.iter().map(|class| {
        let mark = if class.default { "default" } else { "" };
        vec![
            class.name.clone(),
            format!("{}+{}", class.data, class.parity),
            format!("{mark}{}", policy_text(class)).trim().to_owned(),
        ]
    });
    out::table(&["CLASS", "LAYOUT", "SETTINGS"], rows);
}

fn ends_aging(after: &[String]) -> bool {
    after.first().is_some_and(|age| age.eq_ignore_ascii_case("never"))
}

/// The first and the later kind that `--on` names, which depends on whether it stands behind
/// `--after` in the command's `line`.
fn kinds(
    on: &[String],
    after: &[String],
    line: impl Iterator<Item = String>,
) -> Result<[Option<String>; 2], Fail> {
    let is_flag = |word: &String, flag| word.split('=').next() == Some(flag);
    let before = line
        .take_while(|word| !is_flag(word, "--after"))
        .filter(|word| is_flag(word, "--on"))
        .count();
    let [first, later] = match (on, before, !after.is_empty() && !ends_aging(after)) {
        ([], ..) => [None, None],
        ([later], 0, true) => [None, Some(later)],
        ([first], ..) => [Some(first), None],
        ([first, later], 1, true) => [Some(first), Some(later)],
        _ => {
            return Err(Fail::usage(
                "specify --on once, or once before and once after --after, as in --on ssd --after \
                 30d 8+3 --on hdd",
            ));
        }
    };
    let read = |word: &String| {
        let bad = || {
            Fail::usage(format!(
                "--on `{word}` is not a valid device class: use one word, such as ssd"
            ))
        };
        pb::disk_kind(word)
            .map(|kind| if kind == "any" { String::new() } else { kind })
            .ok_or_else(bad)
    };
    Ok([first.map(read).transpose()?, later.map(read).transpose()?])
}

/// What the flags do not name stays as in the `old` class. A later kind that was the first one
/// follows that.
fn tiers(
    [first, later]: [Option<String>; 2],
    strict: Option<bool>,
    old: Option<&Class>,
    ends_aging: bool,
) -> Option<pb::Tiers> {
    let had_later =
        old.and_then(|old| old.after.as_ref().map(|it| &it.kind).filter(|it| **it != old.kind));
    let is_changed = first.is_some() || later.is_some() || strict.is_some();
    let kind = first.or(old.map(|it| it.kind.clone())).unwrap_or_default();
    let later_kind = later.or(had_later.cloned().filter(|_| !ends_aging)).unwrap_or(kind.clone());
    let strict = strict.unwrap_or(old.is_some_and(|it| it.strict));
    (is_changed || (ends_aging && had_later.is_some())).then_some(pb::Tiers {
        kind,
        later_kind,
        strict,
    })
}

/// Reads the values of `--after`. An age alone keeps the layout `kept`, if there is one.
fn aging(words: &[String], kept: Option<pb::Layout>) -> Result<Option<pb::Aging>, Fail> {
    let bad =
        || Fail::usage("--after takes an age and a layout, such as 30d 8+3, or the word never");
    match words {
        [] => Ok(None),
        [word] if word.eq_ignore_ascii_case("never") => Ok(Some(pb::Aging::default())),
        [age, layout @ ..] => {
            let ms = mooseng_process::units::time_ms(age).filter(|ms| *ms > 0).ok_or_else(bad)?;
            let layout = layout.first().map_or(kept.ok_or_else(bad), |it| parse_layout(it))?;
            Ok(Some(pb::Aging { ms, layout: Some(layout) }))
        }
    }
}

/// The flags that gave the class its regions, its kinds of disk and its later layout, each after a
/// space.
fn policy_text(class: &Class) -> String {
    let on = |kind: &str| if kind.is_empty() { String::new() } else { format!(" --on {kind}") };
    let after = class.after.as_ref().map(|after| {
        let units = [(86_400, 'd'), (3_600, 'h'), (60, 'm')].into_iter();
        let mut whole = units.filter(|(seconds, _)| after.seconds.is_multiple_of(*seconds));
        let (seconds, unit) = whole.next().unwrap_or((1, 's'));
        let kind =
            if after.kind.is_empty() && !class.kind.is_empty() { "any" } else { &after.kind };
        format!(
            " --after {}{unit} {}+{}{}",
            after.seconds / seconds,
            after.data,
            after.parity,
            on(kind)
        )
    });
    regions_text(class)
        + &on(&class.kind)
        + &after.unwrap_or_default()
        + if class.strict { " --strict" } else { "" }
}

fn regions_text(class: &Class) -> String {
    let home =
        if class.home.is_empty() { String::new() } else { format!(" --home {}", class.home) };
    let copies: String = class.copies.iter().map(|region| format!(" --copy {region}")).collect();
    home + if class.survive_region { " --survive region" } else { "" } + &copies
}
