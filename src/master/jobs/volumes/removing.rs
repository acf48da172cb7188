//! Removes the files of a volume as `rm -r` would, and the volume itself when no snapshot needs its
//! directory (invariant Y6).

use super::{Entries, PAGE, row_of, set_stage, user_of};
use crate::jobs::snapshots;
use crate::mounts::own_session::{OwnSession, Stop};
use bytes::Bytes;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{
    self, FileKind, Period, VolumeRow, VolumeStage, op::Op, snapshot_cmd::Kind,
};
use mooseng_core::{guard, shrunk};
use mooseng_namespace::snapshots_of;
use mooseng_namespace::tables::{Dentries, Inodes};
use mooseng_tables::{Read, TableError, View};

/// The names of the snapshots that go with the volume, and whether others stay: those that an
/// administrator has taken, and those that other volumes use.
fn snapshots_to_go(view: &View, volume: u64) -> Result<(Vec<Bytes>, bool), TableError> {
    let mut names = Vec::new();
    let mut others_stay = false;
    for one in snapshots_of(view, volume)? {
        let is_named = guard!(SNAPSHOTS_GO_WITH_VOLUME, one.period() == Period::Unspecified);
        // A lock may have overtaken the removal.
        if is_named || one.locked_until_ns != 0 || user_of(view, one.id)?.is_some() {
            others_stay = true
        } else {
            names.push(one.name)
        }
    }
    Ok((names, others_stay))
}

pub(super) fn has_work(view: &View, volume: u64) -> Result<bool, TableError> {
    let has_files = view.get::<Inodes>(&InodeId(volume))?.is_some_and(|root| root.entries > 0);
    Ok(has_files || snapshots_to_go(view, volume)? != (Vec::new(), true))
}

pub(super) async fn remove(session: &mut OwnSession<'_>, row: VolumeRow) -> Result<(), Stop> {
    let shared = session.shared;
    empty(session, row.volume).await?;
    let (names, others_stay) =
        snapshots_to_go(&shared.raft.view(), row.volume).map_err(shared.stops())?;
    for name in names {
        snapshots::commit(shared, row.volume, Kind::Delete(name)).await??;
    }
    if !others_stay {
        let view = shared.raft.view();
        let rmdir = shared.aside(move || last_step(&view, &row)).await?;
        session.run(rmdir.as_slice()).await?;
    }
    Ok(())
}

async fn empty(session: &mut OwnSession<'_>, volume: u64) -> Result<(), Stop> {
    let mut open = vec![(Entries::of(None, volume), None)];
    let mut ops = Vec::new();
    while let Some((entries, _)) = open.last_mut() {
        let parent = entries.dir;
        match entries.next(session).await? {
            None => ops.extend(open.pop().and_then(|(_, rmdir)| rmdir)),
            Some(entry) if entry.kind() != FileKind::Directory => {
                ops.push(Op::Unlink(pb::UnlinkOp {
                    parent,
                    name: entry.name,
                    ..Default::default()
                }));
            }
            Some(pb::DirEntry { inode, name, .. }) => match row_of(session.shared, inode)? {
                None => open.push((
                    Entries::of(None, inode),
                    Some(Op::Rmdir(pb::RmdirOp { parent, name, writer: 0 })),
                )),
                Some(inner) => {
                    // It gets a task of its own, and the directories above it wait for a later
                    // pass.
                    open.iter_mut().for_each(|(_, rmdir)| *rmdir = None);
                    if inner.stage() != VolumeStage::Removing {
                        set_stage(session.shared, inode, VolumeStage::Removing, None).await?;
                    }
                }
            },
        }
        if ops.len() >= shrunk!(PAGE) || open.is_empty() {
            session.run(&std::mem::take(&mut ops)).await?;
        }
    }
    Ok(())
}

/// The removal of the volume's directory, which may have been renamed.
fn last_step(view: &View, row: &VolumeRow) -> Result<Option<Op>, TableError> {
    let parent = view.get::<Inodes>(&InodeId(row.volume))?.unwrap_or_default().parent;
    let usual = row.path.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    let from = |name: &[u8]| {
        view.range::<Dentries>(
            &(InodeId(parent), name.to_vec()),
            Some(&(InodeId(parent + 1), Vec::new())),
        )
    };
    let mut names = from(usual).take(1).chain(from(b""));
    let own = names
        .find(|it| it.as_ref().map_or(true, |(_, entry)| entry.inode == row.volume))
        .transpose()?;
    Ok(own.map(|((_, name), _)| Op::Rmdir(pb::RmdirOp { parent, name: name.into(), writer: 0 })))
}
