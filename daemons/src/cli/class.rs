//! `mooseng class`.

use super::connect::{Client, Masters};
use super::{Common, out, target};
use crate::cli::out::say;
use crate::fail::Fail;
use clap::Subcommand;
use mooseng::erasure::Layout;
use mooseng::pb;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

#[derive(Subcommand)]
pub(super) enum ClassCommand {
    /// Create a storage class, or give one that exists other regions; its chunks then move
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
    /// Show all storage classes
    List,
    /// Choose the class of a file, or of a directory for everything created in it from now on
    Set {
        /// A file or directory on a mount
        path: PathBuf,
        /// Name of a class, or a layout such as 4+2
        class: String,
    },
    /// Show the class of a file or directory
    Get {
        /// A file or directory on a mount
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
            let id = create(&masters, &name, parse(&layout)?, policy).await?;
            if common.json {
                out::json(&json!({ "id": id, "name": name }));
            } else {
                say!("class {name}: {layout}");
            }
        }
        ClassCommand::List => list(common).await?,
        ClassCommand::Set { path, class } => set(common, &path, &class).await?,
        ClassCommand::Get { path } => get(common, &path).await?,
    }
    Ok(())
}

async fn list(common: &Common) -> Result<(), Fail> {
    let known = classes(&common.connect()?).await?;
    let default = known.default_class.as_ref().map(|class| class.id);
    if common.json {
        let class = |class: &pb::StorageClass| class_json(class, Some(class.id) == default);
        out::json(&known.classes.iter().map(class).collect());
        return Ok(());
    }
    let rows = known.classes.iter().map(|class| {
        let mark = if Some(class.id) == default { "default" } else { "" };
        vec![
            class.name.clone(),
            layout_text(class.layout.as_ref()),
            format!("{mark}{}", policy_text(class)).trim().to_owned(),
        ]
    });
    out::table(&["CLASS", "LAYOUT", ""], rows);
    Ok(())
}

async fn set(common: &Common, path: &Path, class: &str) -> Result<(), Fail> {
    let target = target::resolve(common, path)?;
    let known = target.classes().await?;
    let (name, layout) = match known.classes.iter().find(|one| one.name == class) {
        Some(named) => (named.name.clone(), named.layout.unwrap_or_default()),
        // No class has that name, so the text must be a layout. If no class has the layout, one is created and named
        // after it.
        None => {
            let layout = parse(class)?;
            let has_layout =
                |one: &&pb::StorageClass| one.layout == Some(layout) && one.policy.is_none();
            match known.classes.iter().find(has_layout) {
                Some(fitting) => (fitting.name.clone(), layout),
                None => {
                    create(&target.masters, class, layout, None).await?;
                    (class.to_owned(), layout)
                }
            }
        }
    };
    target.set_class(&name, layout).await?;
    if common.json {
        out::json(&json!({ "path": path, "class": name }));
    } else {
        say!("{}: {name}", path.display());
    }
    Ok(())
}

async fn get(common: &Common, path: &Path) -> Result<(), Fail> {
    let target = target::resolve(common, path)?;
    let info = target.info().await?;
    let known = target.classes().await?;
    let id = info.attr.map(|attr| attr.class).unwrap_or_default();
    let own = known.classes.iter().find(|class| class.id == id);
    // Class 0 is the cluster's default.
    let inherited = own.is_none() || id == 0;
    let Some(class) = own.or(known.default_class.as_ref()) else {
        return Err(Fail::new(format!("{}: the cluster has no class {id}", path.display())));
    };
    if common.json {
        let mut value = class_json(class, inherited);
        value["inherited"] = inherited.into();
        out::json(&value);
    } else {
        let mark = if inherited { " (the cluster's default)" } else { "" };
        say!(
            "{}: {} {}{mark}{}",
            path.display(),
            class.name,
            layout_text(class.layout.as_ref()),
            policy_text(class)
        );
    }
    Ok(())
}

async fn create(
    masters: &Masters,
    name: &str,
    layout: pb::Layout,
    policy: Option<pb::Policy>,
) -> Result<u64, Fail> {
    let ask = |mut client: Client| {
        let request = pb::CreateClassRequest {
            name: name.to_owned(),
            layout: Some(layout),
            policy: policy.clone(),
        };
        async move { client.create_class(request).await }
    };
    let id = masters.call(ask).await?.id;
    // A master of an older version ignores the field.
    let has_policy = |class: &pb::StorageClass| class.name == name && class.policy == policy;
    if policy.clone().unwrap_or_default() != pb::Policy::default()
        && !classes(masters).await?.classes.iter().any(has_policy)
    {
        return Err(Fail::new(format!(
            "class {name} has no regions: upgrade all masters, and repeat the command"
        )));
    }
    Ok(id)
}

pub(super) async fn classes(masters: &Masters) -> Result<pb::ListClassesReply, Fail> {
    let ask =
        |mut client: Client| async move { client.list_classes(pb::ListClassesRequest {}).await };
    masters.call(ask).await
}

fn class_json(class: &pb::StorageClass, default: bool) -> Value {
    let (layout, policy) =
        (class.layout.unwrap_or_default(), class.policy.clone().unwrap_or_default());
    json!({
        "id": class.id,
        "name": class.name,
        "data": layout.data,
        "parity": layout.parity,
        "default": default,
        "home": policy.home,
        "survive_region": policy.survive_region,
        "copies": policy.copies,
    })
}

/// The flags that gave the class its policy, each after a space.
fn policy_text(class: &pb::StorageClass) -> String {
    let pb::Policy { home, survive_region, copies } = class.policy.clone().unwrap_or_default();
    let home = if home.is_empty() { home } else { format!(" --home {home}") };
    let copies: String = copies.iter().map(|region| format!(" --copy {region}")).collect();
    home + if survive_region { " --survive region" } else { "" } + &copies
}

fn layout_text(layout: Option<&pb::Layout>) -> String {
    layout.map(|layout| format!("{}+{}", layout.data, layout.parity)).unwrap_or_default()
}

/// Reads a layout such as `4+2`.
pub(super) fn parse(text: &str) -> Result<pb::Layout, Fail> {
    let bad = || {
        Fail::usage(format!("`{text}` is neither a storage class nor a layout such as 1+1 or 4+2"))
    };
    let (data, parity) = text.split_once('+').ok_or_else(bad)?;
    let data: u32 = data.trim().parse().map_err(|_| bad())?;
    let parity: u32 = parity.trim().parse().map_err(|_| bad())?;
    Layout::new(data, parity).map_err(|e| Fail::usage(format!("{text}: {e}")))?;
    Ok(pb::Layout { data, parity })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layouts_are_two_numbers_that_fit() {
        assert_eq!(parse("4+2").unwrap(), pb::Layout { data: 4, parity: 2 });
        for bad in ["", "4", "4+", "+2", "a+b", "0+1", "200+100"] {
            assert_eq!(parse(bad).unwrap_err().code(), 2, "{bad}");
        }
    }
}
