//! Creates and lists storage classes, and shows and chooses the class of a path.

use super::files::{FileInfo, Source};
use super::{Masters, Target};
use mooseng_core::erasure::Layout;
use mooseng_core::pb;
use mooseng_process::fail::Fail;
use serde::Serialize;
use std::collections::BTreeMap;

/// A storage class. [`pb::Policy`] explains the fields about regions.
#[derive(Serialize)]
pub struct Class {
    pub id: u32,
    pub name: String,
    pub data: u32,
    pub parity: u32,
    /// Files without a class are stored in this way.
    pub default: bool,
    pub home: String,
    pub survive_region: bool,
    pub copies: Vec<String>,
    pub after: Option<After>,
    /// The kind of disk for its new chunks; empty for any.
    pub kind: String,
    pub strict: bool,
}

/// The layout that old chunks of a class get.
#[derive(Serialize)]
pub struct After {
    pub seconds: u64,
    pub data: u32,
    pub parity: u32,
    pub kind: String,
}

impl Class {
    fn new(class: &pb::StorageClass, default: bool) -> Class {
        let pb::Layout { data, parity } = class.layout.unwrap_or_default();
        let pb::Policy { home, survive_region, copies } = class.policy.clone().unwrap_or_default();
        let pb::Tiers { kind, later_kind, strict } = class.tiers.clone().unwrap_or_default();
        Class {
            kind,
            strict,
            id: class.id,
            name: class.name.clone(),
            data,
            parity,
            default,
            home,
            survive_region,
            copies,
            after: class.after.map(|after| {
                let pb::Layout { data, parity } = after.layout.unwrap_or_default();
                After { seconds: after.ms.div_ceil(1000), data, parity, kind: later_kind }
            }),
        }
    }
}

/// The class that a call has created, changed or removed.
#[derive(Serialize)]
pub struct NewClass {
    pub id: u64,
    pub name: String,
}

/// The class of a file or directory.
#[derive(Serialize)]
pub struct ClassOfPath {
    #[serde(flatten)]
    pub class: Class,
    /// The path has no class of its own, and so that of the cluster.
    pub inherited: bool,
    /// How the bytes of a file are stored now. A class applies only to later writes, unless they
    /// are converted.
    pub stored: Vec<Stored>,
    /// Bytes of the file that wait for conversion.
    pub waiting_bytes: u64,
}

/// Bytes of a file that are stored in one way.
#[derive(Serialize)]
pub struct Stored {
    pub data: u32,
    pub parity: u32,
    /// How many of the shards are on servers that answer.
    pub alive: usize,
    pub bytes: u64,
}

/// The ways in which the extents in chunks are stored.
fn stored(info: &FileInfo) -> Vec<Stored> {
    let chunks: BTreeMap<u64, _> = info.chunks.iter().map(|chunk| (chunk.id, chunk)).collect();
    let mut ways: BTreeMap<_, u64> = BTreeMap::new();
    for extent in &info.extents {
        if let Source::Chunk { chunk, .. } = extent.source
            && let Some(chunk) = chunks.get(&chunk)
        {
            let alive = chunk.replicas.iter().filter(|replica| replica.alive).count();
            *ways.entry((chunk.data, chunk.parity, alive)).or_default() += extent.len;
        }
    }
    ways.into_iter()
        .map(|((data, parity, alive), bytes)| Stored { data, parity, alive, bytes })
        .collect()
}

/// The class that a call has chosen for a path.
#[derive(Serialize)]
pub struct ChosenClass {
    pub path: String,
    pub class: String,
    /// With `--existing`: the files whose bytes are converted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<u64>,
}

impl Masters {
    /// Creates a class, or gives one that exists another policy.
    pub async fn create_class(
        &self,
        name: &str,
        layout: pb::Layout,
        (policy, after, tiers): (Option<pb::Policy>, Option<pb::Aging>, Option<pb::Tiers>),
    ) -> Result<NewClass, Fail> {
        let request = pb::CreateClassRequest {
            name: name.to_owned(),
            layout: Some(layout),
            policy: policy.clone(),
            after,
            tiers: tiers.clone(),
        };
        let reply = self.call(request, method!(create_class)).await?;
        // A master of an older version ignores the field.
        let has_policy = |class: &pb::StorageClass| class.name == name && class.policy == policy;
        if policy.clone().unwrap_or_default() != pb::Policy::default()
            && !self.read_classes().await?.classes.iter().any(has_policy)
        {
            return Err(Fail::new(format!(
                "the masters ignored the region settings of class {name}: upgrade all masters and \
                 run the command again"
            )));
        }
        let ages = |class: &pb::StorageClass| class.name == name && class.after == after;
        if after.is_some_and(|after| after.ms > 0)
            && !self.read_classes().await?.classes.iter().any(ages)
        {
            return Err(Fail::new(format!(
                "the masters ignored the age-based layout of class {name}: upgrade all masters \
                 and run the command again"
            )));
        }
        let has_kinds = |class: &pb::StorageClass| class.name == name && class.tiers.is_some();
        if tiers.is_some_and(|it| !(it.kind.is_empty() && it.later_kind.is_empty()))
            && !self.read_classes().await?.classes.iter().any(has_kinds)
        {
            return Err(Fail::new(format!(
                "the masters ignored the device class setting of class {name}: upgrade all \
                 masters and run the command again"
            )));
        }
        Ok(NewClass { id: reply.id, name: name.to_owned() })
    }

    /// Removes a class that no file or directory has.
    pub async fn remove_class(&self, name: &str) -> Result<NewClass, Fail> {
        let request = pb::RemoveClassRequest { name: name.to_owned() };
        let reply = self.call(request, method!(remove_class));
        Ok(NewClass { id: reply.await?.id, name: name.to_owned() })
    }

    /// All storage classes.
    pub async fn list_classes(&self) -> Result<Vec<Class>, Fail> {
        let known = self.read_classes().await?;
        let default = known.default_class.as_ref().map(|class| class.id);
        Ok(known.classes.iter().map(|class| Class::new(class, Some(class.id) == default)).collect())
    }

    /// The same as the masters have them.
    pub async fn read_classes(&self) -> Result<pb::ListClassesReply, Fail> {
        let request = pb::ListClassesRequest {};
        self.call(request, method!(list_classes)).await
    }
}

impl Target {
    /// The class of the file or directory.
    pub async fn class(&self) -> Result<ClassOfPath, Fail> {
        let info = self.read_info().await?;
        let known = self.read_classes().await?;
        let id = info.attr.map(|attr| attr.class).unwrap_or_default();
        let own = known.classes.iter().find(|class| class.id == id);
        // Class 0 is the cluster's default.
        let inherited = own.is_none() || id == 0;
        let Some(class) = own.or(known.default_class.as_ref()) else {
            return Err(Fail::new(format!(
                "{}: the cluster has no class {id}",
                self.typed.display()
            )));
        };
        Ok(ClassOfPath {
            class: Class::new(class, inherited),
            inherited,
            waiting_bytes: info.waiting_bytes,
            stored: stored(&FileInfo::from(&info)),
        })
    }

    /// Chooses the class of the file or directory. `class` is the name of one, or a layout. With
    /// `existing` also for everything below it, and the bytes that the files have are converted.
    pub async fn set_class(&self, class: &str, existing: bool) -> Result<ChosenClass, Fail> {
        let tree = existing.then(|| self.on_mount()).transpose()?;
        let known = self.read_classes().await?;
        let (name, layout) = match known.classes.iter().find(|one| one.name == class) {
            Some(named) => (named.name.clone(), named.layout.unwrap_or_default()),
            // No class has that name, so the text must be a layout. If no class has the layout, one
            // is created and named after it.
            None => {
                let layout = parse_layout(class)?;
                let has_layout = |one: &&pb::StorageClass| {
                    one.layout == Some(layout)
                        && one.policy.is_none()
                        && one.after.is_none()
                        && one.tiers.is_none()
                };
                match known.classes.iter().find(has_layout) {
                    Some(fitting) => (fitting.name.clone(), layout),
                    None => {
                        self.masters.create_class(class, layout, (None, None, None)).await?;
                        (class.to_owned(), layout)
                    }
                }
            }
        };
        self.write_class(&name, layout).await?;
        let mut files = None;
        if let Some(tree) = tree {
            let known = self.read_classes().await?.classes.into_iter().find(|one| one.name == name);
            let gone =
                || Fail::new(format!("class {name} was removed while the command was running"));
            files = Some(super::convert::tree(tree, known.ok_or_else(gone)?.id)?);
        }
        Ok(ChosenClass { path: self.typed.display().to_string(), class: name, files })
    }
}

/// Reads a layout such as `4+2`.
pub fn parse_layout(text: &str) -> Result<pb::Layout, Fail> {
    let bad = || {
        Fail::usage(format!(
            "`{text}` is neither a storage class nor a layout such as 1+1 (2 replicas), \
             1+2 (3 replicas) or 4+2 (erasure coding)"
        ))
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
        assert_eq!(parse_layout("4+2").unwrap(), pb::Layout { data: 4, parity: 2 });
        for bad in ["", "4", "4+", "+2", "a+b", "0+1", "200+100"] {
            assert_eq!(parse_layout(bad).unwrap_err().code(), 2, "{bad}");
        }
    }
}
