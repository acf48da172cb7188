//! Makes the tree of a snapshot again in a new volume, whose files refer to the same bytes
//! (invariant Y4).
//!
//! The walk through a snapshot always has the same steps. After an interruption it begins anew,
//! only looks up what the recorded steps have made, and repeats the others.
//!
//! The source can also be a removed volume in the trash (invariant Y7). Names may leave the trash
//! between two walks, so there each walk repeats all steps.

use super::{Entries, PAGE, ask, row_of, set_stage, step_aside};
use crate::Shared;
use crate::jobs::snapshots;
use crate::leadership::refusal;
use crate::mounts::flushes::flush_mounts_patiently;
use crate::mounts::own_session::{OwnSession, Stop};
use crate::mounts::space;
use bytes::Bytes;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{
    self, Attr, FileKind, S3Setting, VolumeRow, VolumeStage, op::Op, query::Query,
    query_result::Result as Found,
};
use mooseng_core::posix::{Feature, acl, trash};
use mooseng_core::{fault, guard, maybe, shrunk};
use mooseng_namespace::tables::Trash;
use mooseng_tables::Read;
use prost::Message;
use std::collections::BTreeMap;

/// The mode of an inode until it is complete. Such a directory passes nothing on, and keeps users
/// out.
const CLOSED: u32 = 0o700;

/// A directory on the way to the present entry.
struct Level {
    entries: Entries,
    source: Attr,
    has_xattrs: bool,
    target: u64,
    /// This walk has made the target.
    is_new: bool,
    /// In the trash: the mtime of the directory before the removal of its volume took a name.
    old_mtime_ns: Option<i64>,
}

struct Walk<'a, 'b> {
    session: &'a mut OwnSession<'b>,
    volume: u64,
    /// As in the tables.
    filling: pb::Filling,
    steps: u64,
    /// How many inodes of the source this walk has met.
    inodes: u64,
    /// Only if the source is in the trash.
    removed: Option<pb::RemovedVolume>,
    /// The classes of the two roots. Files with the first one get the second.
    classes: (u32, u32),
    /// The targets of the files that have further names, and how many of these are left.
    linked: BTreeMap<u64, (u64, u32)>,
    /// The targets of the directories on the way to the present entry, by their sources.
    open_dirs: BTreeMap<u64, u64>,
    /// The operations that wait: those for names and bytes, and those for attributes, which the
    /// former would change.
    making: Vec<Op>,
    finishing: Vec<Op>,
}

pub(super) async fn fill(session: &mut OwnSession<'_>, row: VolumeRow) -> Result<(), Stop> {
    let shared = session.shared;
    let volume = row.volume;
    let filling = row.filling.unwrap_or_default();
    let pb::Descent { volume: source, removed, .. } = row.descent.unwrap_or_default();
    let (steps, inodes, classes, linked, making, finishing) = Default::default();
    let mut walk = Walk {
        session,
        volume,
        filling,
        steps,
        inodes,
        removed,
        classes,
        linked,
        open_dirs: BTreeMap::new(),
        making,
        finishing,
    };
    match walk.run(source).await {
        Ok(()) => set_stage(shared, volume, VolumeStage::Ready, None).await,
        // EAGAIN: a mount has not given an inode back yet.
        Err(Stop::Failed(errno)) if errno != Errno::EAGAIN => walk.record(errno.get()).await,
        stopped => stopped,
    }
}

/// Takes the snapshot for a clone. No caller would hear of a mount that has not flushed, so this waits
/// as long as the mount's session lives, and then records an event.
async fn take_snapshot(shared: &Shared, source: u64, clone: u64) -> Result<u64, Stop> {
    let silent = flush_mounts_patiently(shared, source, || step_aside(shared, clone)).await?;

    let name = mooseng_namespace::snapshot_for(clone);
    let new = pb::SnapshotRow { name, nonce: clone, ..Default::default() };
    let id = snapshots::commit(shared, source, pb::snapshot_cmd::Kind::Take(new)).await??;

    if !silent.is_empty() {
        let path = row_of(shared, clone)?.unwrap_or_default().path;
        let text = format!(
            "the clone {} may be missing the latest changes from the clients on {}",
            String::from_utf8_lossy(&path),
            silent.join(", ")
        );
        shared.monitor.happened("clone_lacks_changes", pb::Severity::Warning, &text);
    }
    Ok(id)
}

/// Runs operations of a walk, which may stop before any of them.
async fn carry_out(session: &mut OwnSession<'_>, ops: &[Op]) -> Result<Vec<pb::OpResult>, Stop> {
    refuse_if(fault!("master: clone of a volume interrupted"), Errno::EAGAIN)?;
    session.run(ops).await
}

impl Walk<'_, '_> {
    async fn record(&mut self, errno: i32) -> Result<(), Stop> {
        self.session.go_on()?;
        set_stage(
            self.session.shared,
            self.volume,
            VolumeStage::Filling,
            Some(pb::Filling { errno, ..self.filling }),
        )
        .await
    }

    async fn attr(&self, snapshot: Option<u64>, query: Query) -> Result<Attr, Stop> {
        let Found::Attr(attr) = ask(self.session, snapshot, query).await? else {
            return Err(Errno::EIO.into());
        };
        Ok(attr)
    }

    async fn data(&self, query: Query) -> Result<Bytes, Stop> {
        let Found::Data(data) = ask(self.session, Some(self.filling.snapshot), query).await? else {
            return Err(Errno::EIO.into());
        };
        Ok(data)
    }

    /// Makes sure of the snapshot, and prepares the root.
    async fn begin(&mut self, source: u64) -> Result<Level, Stop> {
        let shared = self.session.shared;
        let inode = self.volume;
        if self.filling.snapshot == 0 {
            let id = take_snapshot(shared, source, inode).await?;
            // The snapshot of a volume that is being removed lacks files.
            refuse_if(row_of(shared, source)?.is_none_or(|row| row.stage != 0), Errno::ESTALE)?;
            self.filling.snapshot = id;
            self.record(0).await?;
        }
        let had_acls = self.removed.as_ref().is_some_and(|it| it.allows_acls);
        if had_acls || row_of(shared, source)?.is_some_and(|row| row.acls != 0) {
            shared.propose(pb::proposal::Kind::AllowAcls(inode)).await.map_err(refusal)?;
        }
        let snapshot = Some(self.filling.snapshot);
        let of = |inode| Query::Getattr(pb::GetattrQuery { inode });
        let source = self.attr(snapshot, of(source)).await?;
        self.classes = (source.class, self.attr(None, of(inode)).await?.class);
        if self.filling.done == 0 {
            // The root has inherited from the directory around it.
            let uid = Some(source.uid);
            let gid = Some(source.gid);
            self.making.extend(
                [false, true].map(|default| {
                    Op::SetAcl(pb::SetAclOp { inode, default, ..Default::default() })
                }),
            );
            self.making.push(Op::Setattr(pb::SetattrOp {
                inode,
                mode: Some(CLOSED),
                uid,
                gid,
                ..Default::default()
            }));
        }
        Ok(Level {
            entries: Entries::of(snapshot, source.inode),
            source,
            has_xattrs: true,
            target: inode,
            is_new: false,
            old_mtime_ns: None,
        })
    }

    /// Whether the new volume gets this entry. A name in the trash stays there unless the removal of
    /// its volume has taken it.
    fn wants(&self, dir: &mut Level, entry: &pb::DirEntry) -> Result<bool, Stop> {
        let Some(removed) = &self.removed else { return Ok(true) };
        let shared = self.session.shared;
        let row = shared.raft.view().get::<Trash>(&(InodeId(dir.source.inode), entry.cookie));
        let row = row.map_err(shared.stops())?.filter(|row| row.inode == entry.inode);
        let Some(row) = row else { return Ok(false) };
        if guard!(VOLUME_RETURNS_WITH_OLDER_TRASH, row.index < removed.index) {
            return Ok(false);
        }
        dir.old_mtime_ns.get_or_insert(row.dir_mtime_ns);
        Ok(true)
    }

    /// Fails if an earlier walk has made an inode whose source has left the trash. That inode may
    /// lack its bytes.
    fn vet_leftovers(&self) -> Result<(), Stop> {
        let shared = self.session.shared;
        let account = mooseng_namespace::account(&shared.raft.view(), self.volume);
        let inodes = account.map_err(shared.stops())?.used.unwrap_or_default().inodes;
        Ok(refuse_if(self.removed.is_some() && inodes > self.inodes, Errno::ESTALE)?)
    }

    async fn run(&mut self, source: u64) -> Result<(), Stop> {
        let mut open = vec![self.begin(source).await?];
        while let Some(level) = open.last_mut() {
            self.open_dirs.insert(level.source.inode, level.target);
            if self.session.ids.is_empty() {
                self.flush().await?;
                let more = self
                    .session
                    .run(&[Op::AllocInodes(pb::AllocInodesOp { count: u32::MAX })])
                    .await?[0];
                self.session.ids = more.first_inode..more.first_inode + u64::from(more.inode_count);
            }
            match level.entries.next(self.session).await? {
                Some(entry) if !self.wants(level, &entry)? => {}
                Some(entry) => {
                    let below = self.visit(level, entry).await?;
                    open.extend(below);
                }
                None => {
                    let level = open.pop().expect("the loop has a level");
                    let source = level.source.inode;
                    self.finish(level).await?;
                    self.open_dirs.remove(&source);
                }
            }
            self.steps += 1;
            if self.making.len().max(self.finishing.len()) >= shrunk!(PAGE) {
                self.flush().await?;
            }
        }
        self.flush().await?;
        self.vet_leftovers()
    }

    /// Gives the target the name of an entry. Returns the directory to go on in, if it is one.
    async fn visit(&mut self, dir: &Level, entry: pb::DirEntry) -> Result<Option<Level>, Stop> {
        let source = entry.attr.ok_or(Errno::EIO)?;
        let parent = dir.target;
        let name = match self.removed {
            Some(_) => trash::Entry::parse(&entry.name).ok_or(Errno::EIO)?.name.to_vec().into(),
            None => entry.name,
        };
        let mut found = None;
        if !dir.is_new {
            match self
                .attr(None, Query::Lookup(pb::LookupQuery { parent, name: name.clone() }))
                .await
            {
                Err(Stop::Failed(Errno::ENOENT)) => {}
                attr => found = Some(attr?),
            }
            refuse_if(found.is_some_and(|it| it.kind != source.kind), Errno::EEXIST)?;
            maybe!(found.is_some(), "clone of a volume goes on after an interruption");
        }
        if let Some((inode, left)) = self.linked.remove(&source.inode) {
            self.linked.extend((left > 1).then_some((source.inode, (inode, left - 1))));
            self.making.extend(found.is_none().then_some(Op::Link(pb::LinkOp {
                inode,
                parent,
                name,
                ..Default::default()
            })));
            return Ok(None);
        }
        let target = match found {
            Some(found) => found.inode,
            None => self.create(&source, parent, name).await?,
        };
        let entries = Entries::of(dir.entries.snapshot, source.inode);
        let new = Level {
            entries,
            source,
            has_xattrs: !entry.no_xattrs,
            target,
            is_new: found.is_none(),
            old_mtime_ns: None,
        };
        if source.kind() == FileKind::Directory {
            return Ok(Some(new));
        }
        self.linked
            .extend((source.nlink > 1).then_some((source.inode, (target, source.nlink - 1))));
        self.finish(new).await.map(|()| None)
    }

    async fn create(&mut self, source: &Attr, parent: u64, name: Bytes) -> Result<u64, Stop> {
        let inode = self.session.ids.next().ok_or(Errno::EIO)?;
        let Attr { kind, uid, gid, rdev, .. } = *source;
        let mut op = pb::CreateOp {
            parent,
            name,
            inode,
            kind,
            mode: CLOSED,
            uid,
            gid,
            rdev,
            ..Default::default()
        };
        if source.kind() == FileKind::Symlink {
            op.target =
                self.data(Query::Readlink(pb::ReadlinkQuery { inode: source.inode })).await?;
        }
        self.making.push(Op::Create(op));
        Ok(inode)
    }

    /// Gives an inode its bytes and its attributes, unless a recorded step has.
    async fn finish(
        &mut self,
        Level { source, has_xattrs, target: inode, is_new, old_mtime_ns, .. }: Level,
    ) -> Result<(), Stop> {
        self.inodes += 1;
        let is_open = self.steps >= self.filling.done || self.removed.is_some();
        if !is_new && !guard!(HALF_CLONED_FILE_COUNTS, is_open) {
            return Ok(());
        }
        let snapshot = self.filling.snapshot;
        let mut names = Vec::new();
        if source.kind() == FileKind::Regular && source.size > 0 {
            self.making.push(Op::Clone(pb::CloneOp {
                inode,
                len: source.size,
                source: source.inode,
                snapshot,
                across: true,
                ..Default::default()
            }));
        }
        let list = Query::Listxattr(pb::ListxattrQuery { inode: source.inode });
        if has_xattrs && let Found::Names(found) = ask(self.session, Some(snapshot), list).await? {
            names.extend(found.names.into_iter().filter(|name| !acl::is_acl(name)));
        }
        names.extend(source.has_acl().then_some(acl::ACCESS.into()));
        names.extend(source.default_acl.map(|_| acl::DEFAULT.into()));
        for name in names {
            let value = self
                .data(Query::Getxattr(pb::GetxattrQuery {
                    inode: source.inode,
                    name: name.clone(),
                }))
                .await?;
            self.finishing.push(match acl::is_acl(&name) {
                true => Op::SetAcl(pb::SetAclOp {
                    inode,
                    default: name == acl::DEFAULT,
                    value,
                    kill_setgid: false,
                }),
                false => Op::Setxattr(pb::SetxattrOp { inode, name, value, flags: 0 }),
            });
        }
        if self.removed.is_some() && (has_xattrs || source.kind() == FileKind::Directory) {
            self.restore_s3_settings(&source, inode).await?;
        }
        self.finishing.push(Op::Setattr(pb::SetattrOp {
            inode,
            mode: Some(source.mode),
            atime_ns: Some(source.atime_ns),
            mtime_ns: Some(old_mtime_ns.unwrap_or(source.mtime_ns)),
            class: Some(if source.class == self.classes.0 { self.classes.1 } else { source.class }),
            ..Default::default()
        }));
        Ok(())
    }

    /// A removed volume comes back as it was, so its buckets and objects get their settings, unlike
    /// those of a clone (invariant W7).
    async fn restore_s3_settings(&mut self, source: &Attr, inode: u64) -> Result<(), Stop> {
        let has_rules = self.session.shared.raft.has(Feature::GuardedSettings);
        if !guard!(VOLUME_RETURNS_WITHOUT_SETTINGS, has_rules) {
            return Ok(());
        }

        let is_dir = source.kind() == FileKind::Directory;
        let all = [S3Setting::PrivateKeys].into_iter().chain(S3Setting::STORED);
        for setting in all.filter(|it| is_dir || *it == S3Setting::Acl) {
            let name = setting.explicit_xattr().into();
            let query = Query::Getxattr(pb::GetxattrQuery { inode: source.inode, name });
            let mut value = match self.data(query).await {
                Err(Stop::Failed(Errno::ENODATA)) => continue,
                found => found?,
            };
            if setting == S3Setting::Acl {
                let mut acl = pb::CannedAcl::decode(value).map_err(|_| Errno::EIO)?;
                acl.public = self.open_dirs.get(&acl.public).copied().unwrap_or(acl.public);
                value = acl.encode_to_vec().into();
            }
            self.finishing.push(Op::Configure(pb::ConfigureOp {
                inode,
                setting: setting.into(),
                value: Some(value),
                ..Default::default()
            }));
        }
        Ok(())
    }

    /// Carries out the steps so far, and records them.
    async fn flush(&mut self) -> Result<(), Stop> {
        refuse_if(space::vet_growth(self.session.shared).is_err(), Errno::ENOSPC)?;
        while !self.making.is_empty() {
            let results = carry_out(self.session, &self.making).await?;
            let rest = |(op, result): (Op, pb::OpResult)| match op {
                Op::Clone(op) if result.covered < op.len => {
                    let off = op.off + result.covered;
                    Some(Op::Clone(pb::CloneOp {
                        off,
                        source_off: off,
                        len: op.len - result.covered,
                        ..op
                    }))
                }
                _ => None,
            };
            self.making = self.making.drain(..).zip(results).filter_map(rest).collect();
        }
        carry_out(self.session, &std::mem::take(&mut self.finishing)).await?;
        self.filling.done = self.filling.done.max(self.steps);
        self.record(0).await
    }
}
