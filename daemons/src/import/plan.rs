//! What an import makes beside the files, and how it does that. Each step can be repeated.

use super::moosefs::{self, exports::Rights};
use mooseng_admin::Locator;
use mooseng_admin::exports::RightsChange;
use mooseng_core::pb::{self, snapshot_cmd::Kind};
use mooseng_core::posix::xattrs::CONVERT;
use mooseng_core::seam::paths::{Stat, system};
use mooseng_core::seam::wall_ns;
use mooseng_import::{CHUNK_BYTES, Entry, Origin};
use mooseng_process::fail::Fail;
use mooseng_process::out::{self, plain};
use mooseng_process::{credentials, say};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// The masters keep a file of so many bytes, whatever its class.
pub const INLINE_BYTES: u64 = 4096;

#[derive(Default, Serialize, Deserialize)]
pub struct Plan {
    /// The source's filesystem.
    pub filesystem: String,
    pub names: u64,
    /// Of all files, with their holes.
    pub bytes: u64,
    /// About so many bytes are needed on the chunkservers, where so many are free.
    pub needed_bytes: u64,
    pub free_bytes: u64,
    /// Files of the source may share chunks.
    pub has_snapshots: bool,
    /// By their names in MooseFS; none for another source.
    pub classes: BTreeMap<String, Class>,
    /// By their paths below the target.
    pub volumes: BTreeMap<String, Volume>,
    pub exports: Vec<Export>,
    pub not_kept: Vec<String>,
    pub warnings: Vec<String>,
    /// The quotas and exports exist too.
    pub is_carried_out: bool,
}

#[derive(Serialize, Deserialize)]
pub struct Class {
    pub name: String,
    /// Data and parity shards.
    pub layout: (u32, u32),
    pub archive: Option<Archive>,
}

#[derive(Serialize, Deserialize)]
pub struct Archive {
    pub layout: (u32, u32),
    pub after_ms: u64,
    /// The times that must be so old, as the letters C, M and A.
    pub times: String,
    pub least_bytes: u64,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Volume {
    pub bytes: Option<u64>,
    pub inodes: Option<u64>,
    pub has_trash: bool,
}

#[derive(Serialize, Deserialize)]
pub struct Export {
    pub name: String,
    pub volume: String,
    #[serde(flatten)]
    pub rights: Rights,
}

impl Origin for Plan {
    fn add_classes(&self, dir: &Path, entries: &mut [Entry]) -> io::Result<()> {
        let is_asked = |it: &Stat| self.classes.len() > 1 && (it.is_file() || it.is_dir());
        moosefs::add_classes(dir, entries.iter_mut().filter(|it| is_asked(&it.found)).collect())
    }

    fn add_chunks(&self, dir: &Path, entries: &mut [Entry]) -> io::Result<()> {
        let least = if self.has_snapshots { INLINE_BYTES } else { CHUNK_BYTES };
        let is_asked = |it: &Stat| !self.classes.is_empty() && it.is_file() && it.size > least;
        moosefs::add_chunks(dir, entries.iter_mut().filter(|it| is_asked(&it.found)).collect())
    }

    fn has_snapshots(&self) -> bool {
        self.has_snapshots
    }

    fn only_class(&self) -> Option<String> {
        self.classes.keys().next().filter(|_| self.classes.len() == 1).cloned()
    }

    /// Here age counts from the write, so an old file gets a class of its own.
    fn class_of(&self, theirs: &str, found: &Stat) -> Option<String> {
        let class = self.classes.get(theirs)?;
        let is_old = |it: &Archive| {
            let times = [('C', found.ctime_ns), ('M', found.mtime_ns), ('A', found.atime_ns)];
            let last_ns = times
                .iter()
                .filter(|time| it.times.contains(time.0))
                .map(|time| time.1)
                .max()
                .unwrap_or(found.ctime_ns);
            found.is_file()
                && found.size >= it.least_bytes
                && (wall_ns() as i64).saturating_sub(last_ns) / 1_000_000 >= it.after_ms as i64
        };
        Some(
            class.name.clone()
                + if class.archive.as_ref().is_some_and(is_old) { "-archive" } else { "" },
        )
    }

    fn convert(&self, target: &Path, class: &str) -> io::Result<()> {
        let number = mooseng_admin::class_number(target, class).map_err(io::Error::other)?;
        system().set_xattr(target, CONVERT.as_bytes(), Some(number.to_string().as_bytes()))
    }

    fn is_volume(&self, path: &Path) -> bool {
        path.to_str().is_some_and(|path| self.volumes.contains_key(path))
    }
}

impl Plan {
    pub fn print(&self, target: &Path) {
        let [bytes, needed, free] = [self.bytes, self.needed_bytes, self.free_bytes].map(out::size);
        let at = |path| plain(&target.join(path).to_string_lossy());
        say!("source    {} entries, {bytes}, on {}", self.names, plain(&self.filesystem));
        say!("space     up to about {needed} including redundancy; {free} free");
        for Class { name, layout: (data, parity), archive } in self.classes.values() {
            let later = archive.as_ref().map(|it| {
                format!(
                    ", after {} h {}+{}; older files get {name}-archive",
                    it.after_ms / 3_600_000,
                    it.layout.0,
                    it.layout.1
                )
            });
            say!("class     {name}: {data}+{parity}{}", later.unwrap_or_default());
        }
        for (path, it) in &self.volumes {
            let limits = it
                .bytes
                .map(out::size)
                .into_iter()
                .chain(it.inodes.map(|most| format!("{most} inodes")));
            let trash = if it.has_trash { "with" } else { "without" };
            say!(
                "volume    {}: {trash} trash{}",
                at(path),
                String::from_iter(limits.map(|it| format!(", at most {it}")))
            );
        }
        for Export { name, volume, rights: it } in &self.exports {
            let user = it.all_as.map_or(
                if it.root { "root not squashed" } else { "root squashed" }.to_owned(),
                |(uid, gid)| format!("all users mapped to {uid}:{gid}"),
            );
            let key = if it.has_password {
                format!("with ./{name}.credential")
            } else {
                "OPEN without a credential".to_owned()
            };
            let from =
                if it.from.is_empty() { "any address".to_owned() } else { it.from.join(",") };
            say!(
                "export    {name}: {}, {}, {user}, {key} from {from}",
                at(volume),
                if it.writes { "read-write" } else { "read-only" }
            );
        }
        self.not_kept.iter().for_each(|line| say!("not kept  {}", plain(line)));
        self.warnings.iter().for_each(|line| say!("warning   {}", plain(line)));
    }

    /// Makes the classes and the volumes, which files need beforehand. A class that exists stays as
    /// it is.
    pub async fn prepare(&self, locator: &Locator, target: &Path) -> Result<(), Fail> {
        let masters = locator.resolve_directory(target)?.masters;
        let layout = |(data, parity)| pb::Layout { data, parity };
        for class in self.classes.values() {
            let known = masters.list_classes().await?;
            let old = class.archive.as_ref();
            let after =
                old.map(|it| pb::Aging { ms: it.after_ms.max(1), layout: Some(layout(it.layout)) });
            let both = old
                .map(|it| (format!("{}-archive", class.name), it.layout, None))
                .into_iter()
                .chain([(class.name.clone(), class.layout, after)]);
            for (name, shards, after) in both.filter(|new| known.iter().all(|it| it.name != new.0))
            {
                masters.create_class(&name, layout(shards), (None, after, None)).await?;
            }
        }
        for (path, volume) in &self.volumes {
            let dir = target.join(path);
            std::fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&dir)
                .map_err(|e| Fail::at(&dir, e))?;
            mooseng_trees::sync(&dir).map_err(|e| Fail::at(&dir, e))?;
            let new = locator.resolve_directory(&dir)?;
            new.create_volume(None).await?;
            if (new.snapshots(None).await?.history != "off") != volume.has_trash {
                let history =
                    if volume.has_trash { pb::History::Removals } else { pb::History::Off };
                new.snapshots(Some(Kind::History(history.into()))).await?;
            }
        }
        Ok(())
    }

    /// Sets the quotas, which the source may exceed, and makes the exports, which are not for half
    /// a tree.
    pub async fn conclude(&self, locator: &Locator, target: &Path) -> Result<(), Fail> {
        for (path, it) in &self.volumes {
            locator.resolve_directory(&target.join(path))?.quota(it.bytes, it.inodes, None).await?;
        }
        for Export { name, volume, rights } in &self.exports {
            let volume = locator.resolve_directory(&target.join(volume))?;
            if volume.masters.list_exports().await?.iter().all(|it| it.name != *name) {
                let place = rights
                    .has_password
                    .then(|| credentials::place(Path::new(&format!("{name}.credential"))))
                    .transpose()?;
                let from = Some(rights.from.clone());
                let all_as = rights.all_as.map(|(uid, gid)| pb::Owner { uid, gid });
                let rights = RightsChange {
                    send: None,
                    read_only: Some(!rights.writes),
                    root: Some(rights.root),
                    all_as,
                    from,
                    manage: None,
                };
                volume.create_export(name, rights, place.as_ref()).await?;
            }
        }
        Ok(())
    }
}
