//! Takes a snapshot, and sends its changes to a store (invariants X13 and X14).

mod content;
mod reader;
mod run;
mod settings;
mod survey;

use crate::ballots::{self, Slot};
use crate::damage::{Damage, Suspect};
use crate::objects::COPIES;
use crate::rows::NO_PACK;
use crate::tree::Tree;
use crate::verify::next_harmed;
use crate::walk::Walk;
use crate::writer::Writer;
use crate::{Archive, Error, bearable, pb, reserve};
use mooseng_client::Client;
use mooseng_core::pb::{SendMark, SnapshotReply, SnapshotRow, SnapshotSent, snapshot_cmd::Kind};
use mooseng_core::seam::rng::random_u64;
use mooseng_core::{guard, mark};
use reader::Reader;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use survey::Survey;

/// What the user has asked for.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The store's URL or path, by which `mooseng status` names the copy.
    pub place: String,
    /// `mooseng health` warns of an older copy.
    pub age_max_ms: u64,
    /// Of compressed bytes; above 0.
    pub bytes_per_second: Option<u64>,
    /// All bytes are sent again, and nothing in the store is relied on.
    pub is_full: bool,
    /// The volume goes on with a store that has the copies of another one, as after its cluster was rebuilt.
    pub takes_over: bool,
}

/// How far a sender has come.
#[derive(Debug, Default)]
pub struct Progress {
    /// Inodes that were sent.
    pub inodes: AtomicU64,
    /// Bytes of files that were sent, or that the store had already.
    pub bytes: AtomicU64,
    /// What these will add up to; 0 if that is not known.
    pub bytes_expected: AtomicU64,
}

/// What a sender has done.
#[derive(Debug, Default)]
pub struct Report {
    /// The volume's path.
    pub volume: bytes::Bytes,
    /// The new copy.
    pub copy: pb::Copy,
    /// The snapshot or the tree of the last copy was gone, so the sender has compared all files.
    pub has_walked: bool,
    /// The damaged objects that the last copy needs. The new copy needs none of them.
    pub repaired: Vec<Error>,
    /// The masters know of a later copy than the newest one that the store had.
    pub is_rolled_back: bool,
    /// The lengths of the new packs.
    pub stored_bytes: u64,
    /// The files of which the copy lacks bytes, because they could not be read.
    pub lacking: Vec<PathBuf>,
    /// Hosts of mounts whose latest changes the snapshot may lack.
    pub silent: Vec<String>,
}

/// The state of a sender between its copies.
struct Sender<'a> {
    client: &'a Arc<Client>,
    archive: &'a Archive,
    progress: &'a Progress,
    /// The newest manifest in the store.
    manifest: pb::Manifest,
    writer: Writer,
    reader: Arc<Reader>,
    /// The damage to the copies of `manifest`, until a copy without it is finished.
    survey: Arc<Survey>,
}

/// Finishes an interrupted copy, and then makes one of the present. It may stop at any point: the next
/// call goes on behind its last manifest.
pub async fn send(
    client: &Arc<Client>,
    archive: &Archive,
    options: &Options,
    progress: &Progress,
) -> Result<Report, Error> {
    let held = client.about_snapshots(None).await.map_err(Error::Refused)?;
    let archive = &archive.settled().await?;
    let known = newest_manifest(archive, options).await?;
    let source = |it: &pb::Manifest| (it.cluster.clone(), it.source_top);
    let old_source = known.as_ref().map(source);
    let manifest = manifest_for(client, &held, known, options)?;
    let is_new = old_source != Some(source(&manifest));
    let survey = Arc::new(Survey::make(archive, &manifest, options).await?);

    let writer = Writer::new(archive.packs.clone(), archive.newest + 1, options.bytes_per_second);
    let reader = Arc::new(Reader::new(client.clone()));
    let mut sender = Sender { client, archive, progress, manifest, writer, reader, survey };
    if is_new {
        // The store must have its id before the masters hold a snapshot for it.
        sender.write_manifest(sender.manifest.clone()).await?;
    }
    reserve::keep(&archive.packs.objects).await?;

    match sender.send_copies(held, options).await {
        Err(Error::Full(why)) => Err(sender.stall(&why).await),
        Err(loss @ Error::Lost { .. }) => Err(sender.report_loss(&loss).await),
        other => other,
    }
}

/// `None` if the store is empty.
async fn newest_manifest(
    archive: &Archive,
    options: &Options,
) -> Result<Option<pb::Manifest>, Error> {
    if archive.newest == 0 {
        return Ok(None);
    }
    let loss = match bearable(archive.manifest(archive.newest).await)? {
        Ok(manifest) => return Ok(Some(manifest)),
        Err(loss) => loss,
    };
    // `prune` drops a manifest only after a later one was written.
    if loss.is_missing()
        && archive.has_later(Slot { folder: COPIES, number: archive.newest }).await?
    {
        return Err(rival());
    }

    let latest = archive.copies().await?.latest;
    if !options.is_full {
        return Err(Error::Refused(format!(
            "{loss}: restore the object, or send a full backup with --full"
        )));
    }
    Ok(latest.map(|(_, manifest)| pb::Manifest { unfinished: None, ..manifest }))
}

/// The manifest from which this volume goes on.
fn manifest_for(
    client: &Client,
    held: &SnapshotReply,
    known: Option<pb::Manifest>,
    options: &Options,
) -> Result<pb::Manifest, Error> {
    let cluster = client.cluster().bytes();
    let top = client.root().get();
    let volume = held.volume.clone();
    let mut marks = held.snapshots.iter().filter_map(|one| one.send.as_ref());
    match known {
        Some(known) if (&known.cluster, source_top(&known)) == (&cluster, top) => {
            Ok(pb::Manifest { volume, ..known })
        }
        Some(other) if options.takes_over => {
            mark!("store taken over");
            // No snapshot of this volume has the time of the last copy, so the sender walks all files.
            Ok(pb::Manifest { cluster, source_top: top, volume, unfinished: None, ..other })
        }
        Some(other) => Err(Error::Refused(format!(
            "the repository holds backups of volume {} in {} cluster: specify a different \
             directory or prefix, or add --take-over if this volume replaces that one",
            String::from_utf8_lossy(&other.volume),
            if other.cluster == cluster { "this" } else { "another" },
        ))),
        None if !options.is_full && marks.any(|it| it.is_sent && it.place == options.place) => {
            let text = "the repository is empty, but it previously held a backup of this volume: \
                mount its disk, or start over with --full";
            Err(Error::Refused(text.to_owned()))
        }
        None => {
            let store = format!("{:016x}", random_u64());
            Ok(pb::Manifest { store, cluster, top, volume, ..Default::default() })
        }
    }
}

/// The inode of the volume's root in its cluster.
fn source_top(manifest: &pb::Manifest) -> u64 {
    if manifest.source_top == 0 { manifest.top } else { manifest.source_top }
}

fn rival() -> Error {
    Error::Refused(
        "another `mooseng send` wrote to the repository in the meantime, or `mooseng prune` \
         discarded the unfinished backup: run the command again, and run only one backup job at a \
         time"
            .to_owned(),
    )
}

impl Sender<'_> {
    async fn send_copies(
        &mut self,
        held: SnapshotReply,
        options: &Options,
    ) -> Result<Report, Error> {
        let last = self.manifest.finished.map_or(0, |copy| copy.snapshot);
        let mut later =
            held.snapshots.iter().filter(|one| one.id > last).filter_map(|one| one.send.as_ref());
        let is_rolled_back = later.any(|mark| mark.is_sent && mark.store == self.manifest.store);

        let row = |id| held.snapshots.iter().find(|one| one.id == id);
        // A restored cluster may give a number again.
        let is_held =
            |copy: &pb::Copy| row(copy.snapshot).is_some_and(|it| it.time_ns == copy.time_ns);
        let is_untold = |copy: &pb::Copy| {
            row(copy.snapshot).and_then(|it| it.send.as_ref()).is_some_and(|it| !it.is_sent)
        };
        let mut base = self.manifest.finished.filter(is_held);
        if let Some(copy) = base.filter(is_untold) {
            mark!("masters hear late of a finished copy");
            self.tell_masters(&copy).await?;
        }

        let survey = self.survey.clone();
        let can_go_on = |copy: &pb::Copy| {
            let has_base = copy.from == 0 || base.is_some();
            is_held(copy) && survey.has_tree(copy) && has_base && (copy.is_full || !options.is_full)
        };
        let mut is_full = options.is_full;
        if let Some(copy) = self.manifest.unfinished.filter(can_go_on) {
            mark!("interrupted copy goes on");
            is_full &= !copy.is_full;
            base = Some(self.finish(copy, row(copy.snapshot).map_or(0, |it| it.used_bytes)).await?);
        }

        let (new, silent) = self.take_snapshot(options).await?;
        let base = base.filter(|copy| !is_full && survey.has_tree(copy));
        let has_walked = base.is_none() && self.manifest.finished.is_some() && !is_full;
        let copy = pb::Copy {
            snapshot: new.id,
            time_ns: new.time_ns,
            root: base.and_then(|base| base.root),
            from: base.map_or(0, |base| base.snapshot),
            is_full,
            has_classes: base.is_none_or(|base| base.has_classes),
            ..Default::default()
        };
        let copy = self.finish(copy, new.used_bytes).await?;
        Ok(Report {
            volume: held.volume,
            copy,
            has_walked,
            repaired: survey.losses.clone(),
            is_rolled_back,
            stored_bytes: self.writer.stored,
            lacking: self.lacking_paths(&copy).await?,
            silent,
        })
    }

    /// Stores a manifest under the next number, after all packs that it needs.
    async fn write_manifest(&mut self, manifest: pb::Manifest) -> Result<Slot, Error> {
        if guard!(MANIFEST_BEFORE_PACKS, true) {
            self.writer.flush().await?;
        }

        let inventory = self.archive.inventory().0.wrapping_add(self.writer.inventory.0);
        let inventory = self.survey.is_sound().then_some(inventory);
        let manifest = pb::Manifest { inventory, ..manifest };
        let slot = Slot { folder: COPIES, number: self.writer.manifest };
        if !ballots::propose(&self.archive.packs.objects, slot, &manifest).await? {
            mark!("sender meets another one");
            return Err(rival());
        }

        self.manifest = manifest;
        self.writer.manifest += 1;
        Ok(slot)
    }

    /// Records that the store is full. Returns the error for the user.
    async fn stall(&mut self, why: &str) -> Error {
        mark!("sender finds the store full");
        // An upload that is about to fail may hold the last room.
        self.writer.drain().await;
        // If not even this fits, `prune` finds the store full by itself.
        let _ = reserve::report_full(&self.archive.packs.objects, self.writer.manifest).await;
        Error::Full(format!(
            "{why}, or run `mooseng prune`, which also discards the unfinished backup"
        ))
    }

    /// Makes the next sender look for damage. Returns the error for the user.
    async fn report_loss(&self, loss: &Error) -> Error {
        match Suspect::report(&self.archive.packs.objects, NO_PACK).await {
            Ok(()) => Error::Refused(format!(
                "{loss}: run the command again; the next run does not need that object"
            )),
            Err(error) => error,
        }
    }

    /// Also returns the hosts of silent mounts.
    async fn take_snapshot(&self, options: &Options) -> Result<(SnapshotRow, Vec<String>), Error> {
        let store = self.manifest.store.clone();
        let nonce = random_u64() | 1;
        let name = format!("send-{store:.8}-{:08x}", nonce >> 32).into();
        let place = options.place.clone();
        let send =
            Some(SendMark { store, place, age_max_ms: options.age_max_ms, ..Default::default() });
        let take = Kind::Take(SnapshotRow { name, nonce, send, ..Default::default() });
        let mut reply = self.client.about_snapshots(Some(take)).await.map_err(Error::Refused)?;
        Ok((reply.snapshots.pop().ok_or_else(rival)?, reply.silent))
    }

    /// Sends the rest of a copy, whose snapshot has so many bytes.
    async fn finish(&mut self, copy: pb::Copy, used_bytes: u64) -> Result<pb::Copy, Error> {
        let expected =
            if copy.from == 0 { self.progress.bytes.load(Relaxed) + used_bytes } else { 0 };
        self.progress.bytes_expected.store(expected, Relaxed);
        let copy = run::Run::new(self, copy).finish().await?;

        self.survey = Arc::default();
        let manifest =
            pb::Manifest { finished: Some(copy), unfinished: None, ..self.manifest.clone() };
        let slot = self.write_manifest(manifest).await?;
        // The number may have been free only because `prune` has deleted another sender's manifest.
        if self.archive.has_later(slot).await? {
            return Err(rival());
        }
        self.tell_masters(&copy).await?;
        Ok(copy)
    }

    /// The masters then delete the snapshot of the copy before.
    async fn tell_masters(&self, copy: &pb::Copy) -> Result<(), Error> {
        let sent =
            Kind::Sent(SnapshotSent { id: copy.snapshot, lacking_files: copy.lacking_files });
        self.client.about_snapshots(Some(sent)).await.map(drop).map_err(Error::Refused)
    }

    async fn lacking_paths(&self, copy: &pb::Copy) -> Result<Vec<PathBuf>, Error> {
        let mut paths = Vec::new();
        if copy.lacking_files > 0 {
            let tree = Tree::new(self.archive.packs.clone(), copy.root);
            let mut walk = Walk::new(tree, self.manifest.top, Path::new(""));
            while let Some((path, _)) = next_harmed(&mut walk, &Damage::default()).await? {
                paths.push(path);
            }
        }
        Ok(paths)
    }
}
