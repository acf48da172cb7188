//! `mooseng class`.

use super::{Common, out};
use crate::api::classes::{Class, Stored, parse_layout};
use crate::fail::Fail;
use clap::Subcommand;
use mooseng::pb;
use std::path::PathBuf;

#[derive(Subcommand)]
pub(super) enum ClassCommand {
    /// Create a storage class, or give one that exists other regions; its chunks then move. Without a flag its regions stay
    Create {
        /// Name of the new class
        name: String,
        /// 1+1 is two copies, 4+2 is four data and two parity shards
        layout: String,
        /// The region of its chunks [default: that of the writer]
        #[arg(long, value_name = "REGION")]
        home: Option<String>,
        /// With `region`, no region gets more shards than may be lost [default: server]
        #[arg(long, value_name = "LOSS", value_parser = ["server", "region"])]
        survive: Option<String>,
        /// Regions that get a copy of the data within about a minute; fsync does not wait for it
        #[arg(long, value_name = "REGION", value_delimiter = ',')]
        copy: Vec<String>,
    },
    /// Remove a storage class that no file or directory has
    Remove {
        /// Name of the class
        name: String,
    },
    /// Show all storage classes
    List,
    /// Choose the class of a file, or of a directory for everything created in it from now on
    Set {
        /// A file or directory on a mount; with --masters or --grpc, its path from the root of the cluster's filesystem
        path: PathBuf,
        /// Name of a class, or a layout such as 4+2
        class: String,
    },
    /// Show the class of a file or directory, and the bytes of a file that are stored otherwise
    Get {
        /// A file or directory on a mount; with --masters or --grpc, its path from the root of the cluster's filesystem
        path: PathBuf,
    },
}

pub(super) async fn run(common: &Common, command: ClassCommand) -> Result<(), Fail> {
    match command {
        ClassCommand::Create { name, layout, home, survive, copy } => {
            let is_given = home.is_some() || survive.is_some() || !copy.is_empty();
            let (home, survive_region) =
                (home.unwrap_or_default(), survive.is_some_and(|loss| loss == "region"));
            let policy = is_given.then_some(pb::Policy { home, survive_region, copies: copy });
            let masters = common.connect()?;
            let new = masters.create_class(&name, parse_layout(&layout)?, policy).await?;
            let classes = masters.list_classes().await?;
            let policy = classes
                .iter()
                .find(|class| class.name == name)
                .map(policy_text)
                .unwrap_or_default();
            let is_kept = !is_given && !policy.is_empty();
            let note = if is_kept {
                " (kept as it was; `--survive server` alone removes that)"
            } else {
                ""
            };
            out::result(common.json, &new, &format!("class {name}: {layout}{policy}{note}"));
        }
        ClassCommand::Remove { name } => {
            let removed = common.connect()?.remove_class(&name).await?;
            out::result(common.json, &removed, &format!("class {name} is removed"));
        }
        ClassCommand::List => list(common, &common.connect()?.list_classes().await?),
        ClassCommand::Set { path, class } => {
            let chosen = common.locator().resolve(&path)?.set_class(&class).await?;
            out::result(common.json, &chosen, &format!("{}: {}", path.display(), chosen.class));
        }
        ClassCommand::Get { path } => {
            let found = common.locator().resolve(&path)?.class().await?;
            let mark = if found.inherited { " (the cluster's default)" } else { "" };
            let (Class { name, data, parity, .. }, policy) =
                (&found.class, policy_text(&found.class));
            let mut text = format!("{}: {name} {data}+{parity}{mark}{policy}", path.display());
            for way in &found.stored {
                let (width, size) = ((way.data + way.parity) as usize, out::size(way.bytes));
                if (way.data, way.parity) != (*data, *parity) || way.alive < width {
                    let Stored { data, parity, alive, .. } = way;
                    text += &format!(
                        "\n  but {size} are stored as {data}+{parity}, on {alive} of {width} servers that answer"
                    );
                }
            }
            out::result(common.json, &found, &text);
        }
    }
    Ok(())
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
    out::table(&["CLASS", "LAYOUT", ""], rows);
}

/// The flags that gave the class its policy, each after a space.
fn policy_text(class: &Class) -> String {
    let home =
        if class.home.is_empty() { String::new() } else { format!(" --home {}", class.home) };
    let copies: String = class.copies.iter().map(|region| format!(" --copy {region}")).collect();
    home + if class.survive_region { " --survive region" } else { "" } + &copies
}
