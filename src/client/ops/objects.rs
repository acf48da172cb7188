//! The calls of a gateway of S3. Each asks the leader, which follows whole paths and checks the
//! permissions.

use crate::cache::inode::Inode;
use crate::cause::Cause;
use crate::chunks::writers::{Placed, Writers};
use crate::operations::create_op;
use crate::ops::attributes::data;
use crate::session::Operation;
use crate::{Actor, Client, Handle, NewNode, Use};
use bytes::Bytes;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, Attr, op::Op, query::Query, query_result::Result as Found};
use mooseng_core::posix::Feature;
use mooseng_core::{fault, mark, seam, shrunk};
use prost::Message;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// See [`commit_window`].
const COMMIT_WINDOW: Duration = Duration::from_secs(5);

/// The masters refuse a change of an object that takes longer to reach them (invariant W5).
pub fn commit_window() -> Duration {
    shrunk!(COMMIT_WINDOW, Duration::from_secs(1))
}

/// The result of [`Client::ensure_dir`].
pub struct EnsuredDir {
    /// Those of the directory.
    pub attr: Attr,
    /// Whether this call has made it.
    pub is_new: bool,
}

/// The stored bytes of a small object. Their chunks stay open until this is dropped.
struct Placements(Vec<Placed>, Arc<Writers>);

impl Drop for Placements {
    fn drop(&mut self) {
        self.0.iter().for_each(|part| self.1.release(part));
    }
}

impl Client {
    /// Makes this the client of the gateway at this URL. Returns whether the masters know objects.
    pub fn serve_objects(&self, url: &str) -> bool {
        self.masters.is_gateway.store(true, Ordering::Relaxed);
        self.set_mount_point(url);
        self.set_exact();
        self.session.masters_have(Feature::Objects)
    }

    /// The leader's time as this client estimates it, nanoseconds since 1970.
    pub fn time_ns(&self) -> i64 {
        self.masters.clock.now_ns()
    }

    /// The secret and the limit of a key of this client's export; ENOENT if that has no such key.
    pub async fn access_key(&self, id: &str) -> Result<pb::AccessKeyRow, Errno> {
        if self.has_bucket_settings() {
            let row = data(self.queries.ask(Query::SigningKey(id.to_owned())).await?)?;
            return pb::AccessKeyRow::decode(row).map_err(|_| Cause::UnexpectedAnswer.into());
        }
        let secret = data(self.queries.ask(Query::AccessKey(id.to_owned())).await?)?;
        let secret = String::from_utf8(secret.into()).map_err(|_| Cause::UnexpectedAnswer)?;
        Ok(pb::AccessKeyRow { secret, ..Default::default() })
    }

    /// Whether the masters have [`Feature::BucketSettings`].
    pub fn has_bucket_settings(&self) -> bool {
        self.session.masters_have(Feature::BucketSettings)
    }

    /// Whether ENOSPC means at present that chunkservers are missing.
    pub fn lacks_chunkservers(&self) -> bool {
        self.writers.lacks_servers.load(Ordering::Relaxed)
    }

    /// Whether the masters have [`Feature::GuardedSettings`].
    pub fn guards_settings(&self) -> bool {
        self.session.masters_have(Feature::GuardedSettings)
            || mooseng_core::guard!(
                GATEWAY_KEEPS_OLD_RULES,
                self.masters.guards_settings.load(Ordering::Relaxed)
            )
    }

    /// Changes a setting of a bucket or object. If the future is dropped, the change happens within
    /// [`commit_window`] or never.
    pub async fn configure(&self, op: pb::ConfigureOp) -> Result<(), Errno> {
        let op =
            || Op::Configure(pb::ConfigureOp { deadline_ns: self.deadline_ns(), ..op.clone() });
        self.run_with_deadline(op).await.map(drop)
    }

    /// Replaces or removes the whole extended attribute that stores a setting, for masters that lack
    /// [`Feature::GuardedSettings`]. With `is_initial` it fails with EEXIST if the attribute exists.
    pub async fn replace_setting(
        &self,
        inode: InodeId,
        setting: pb::S3Setting,
        content: Option<Bytes>,
        is_initial: bool,
    ) -> Result<(), Errno> {
        let inode = inode.get();
        let name = setting.stored_xattr().into();
        let flags = if is_initial { libc::XATTR_CREATE.cast_unsigned() } else { 0 };
        let op = match content {
            Some(value) => Op::Setxattr(pb::SetxattrOp { inode, name, value, flags }),
            None => Op::Removexattr(pb::RemovexattrOp { inode, name }),
        };
        self.session.run(op).await.map(drop)
    }

    /// Follows a path. With `opens` a readable file at its end is opened, and no read shows an
    /// older content.
    pub async fn find_object(
        &self,
        query: pb::ObjectQuery,
        opens: bool,
    ) -> Result<(Box<pb::ObjectResult>, Option<Handle>), Errno> {
        let answer = self.queries.ask(Query::Object(query)).await?;
        let Some(Found::Object(found)) = answer.result.result else {
            return Err(Cause::UnexpectedAnswer.into());
        };
        if let Some(dir) = found.dir.filter(|_| !opens) {
            self.cache.learn(&dir, answer.basis.unshared());
        }
        let file = found
            .attr
            .filter(|attr| opens && found.is_readable && attr.kind() == pb::FileKind::Regular);
        let inode = file.map(|attr| self.cache.learn(&attr, answer.basis.unshared()));
        Ok((found, inode.map(|inode| self.handles.open(inode, libc::O_RDONLY, seam::now()))))
    }

    /// One page of keys.
    pub async fn list_keys(&self, query: pb::KeysQuery) -> Result<pb::KeysResult, Errno> {
        match self.queries.ask(Query::Keys(Box::new(query))).await?.result.result {
            Some(Found::Keys(page)) => Ok(page),
            _ => Err(Cause::UnexpectedAnswer.into()),
        }
    }

    /// Makes a directory unless there is one. ENOTDIR if another kind of inode has the name.
    /// With `upload_for` the caller needs the permission to write only that
    /// directory, where the masters allow it.
    pub async fn ensure_dir(
        &self,
        parent: InodeId,
        name: &str,
        mode: u32,
        origin: pb::Origin,
        upload_for: Option<InodeId>,
    ) -> Result<EnsuredDir, Errno> {
        let new =
            self.owned(NewNode { kind: pb::FileKind::Directory, mode, uid: 0, gid: 0, rdev: 0 });
        let op = pb::CreateOp {
            origin: origin.into(),
            upload_for: upload_for.filter(|_| self.has_bucket_settings()).map_or(0, InodeId::get),
            ..create_op(parent, name.as_bytes(), new, &[], false)
        };
        let result = self.session.execute(Op::Create(op)).await?;
        let attr = result.attr.ok_or(Errno::new(result.errno))?;
        refuse_if(attr.kind() != new.kind, Errno::ENOTDIR)?;
        Ok(EnsuredDir { attr, is_new: result.errno == 0 })
    }

    /// Gives a new inode a class.
    pub async fn choose_class(&self, ino: InodeId, class: u32) -> Result<(), Errno> {
        let op = pb::SetattrOp { inode: ino.get(), class: Some(class), ..Default::default() };
        self.session.run(Op::Setattr(op)).await.map(drop)
    }

    /// Makes a file with these bytes, and the object of it, in two durable steps instead of four.
    /// The directory must just have been found, and the bytes paid for by [`Client::pay`]. Except
    /// after EIO no object has changed if this fails, and the error may hide that of an earlier step.
    pub async fn put_object(
        &self,
        op: pb::ObjectOp,
        mode: u32,
        bytes: Bytes,
    ) -> Result<pb::OpResult, Errno> {
        let session = self.session.writing();
        let size = Some(bytes.len() as u64);
        let knows_class =
            |dir: &Arc<Inode>| dir.lock().attr.is_some_and(|attr| self.classes.knows(attr.class));
        let dir =
            self.cache.table.get(InodeId(op.parent)).filter(knows_class).ok_or(Errno::EAGAIN)?;
        self.count_bytes_of(Actor::current(), &dir, Use::Write, bytes.len());
        let (mut commit, _placements) = self.store_small(dir.clone(), bytes).await?;
        if fault!("client: commit of a small object refused") {
            commit.epochs.clear();
        }
        let inode = self.session.take_id(session).ok_or(Errno::EAGAIN)?;
        let new =
            self.owned(NewNode { kind: pb::FileKind::Regular, mode, uid: 0, gid: 0, rdev: 0 });
        // No caller hears of the pin, so the session gives it back.
        let create =
            pb::CreateOp { inode, nameless: true, ..create_op(dir.id, &[], new, &[], true) };
        self.session.submit_lazy(Operation::of(session, Op::Create(create)));
        self.session
            .submit_lazy(Operation::of(session, Op::Commit(pb::CommitOp { inode, ..commit })));
        let op = self.with_deadline(pb::ObjectOp { inode, size, ..op });
        self.session.run(Operation::of(session, op)).await
    }

    /// Stores the bytes of a file that will be made in `dir`; EAGAIN if too many are on their way.
    async fn store_small(
        &self,
        dir: Arc<Inode>,
        bytes: Bytes,
    ) -> Result<(pb::CommitOp, Placements), Errno> {
        let turn = self.small_objects.clone().try_acquire_owned().map_err(|_| Errno::EAGAIN)?;
        let writeback = self.writeback.clone();
        let writers = self.writers.clone();
        self.detached(async move {
            let (commit, placed) = writeback.store_ahead(&dir, bytes).await?;
            drop(turn);
            Ok((commit, Placements(placed, writers)))
        })
        .await
    }

    fn deadline_ns(&self) -> i64 {
        self.time_ns().saturating_add(commit_window().as_nanos() as i64)
    }

    fn with_deadline(&self, op: pb::ObjectOp) -> Op {
        Op::Object(pb::ObjectOp { deadline_ns: self.deadline_ns(), ..op })
    }

    /// Changes an object. The bytes of a new one are committed first (invariant B5). If the future
    /// is dropped, the change happens within [`commit_window`] or never.
    pub async fn change_object(&self, op: pb::ObjectOp) -> Result<pb::OpResult, Errno> {
        if let Some(inode) = self.cache.table.get(InodeId(op.inode)) {
            self.writeback.commit_to_name(&inode).await?;
        }
        self.run_with_deadline(|| self.with_deadline(op.clone())).await
    }

    /// Runs an operation, and makes it anew whenever the masters get it after its deadline.
    async fn run_with_deadline(&self, op: impl Fn() -> Op) -> Result<pb::OpResult, Errno> {
        let until = seam::now() + self.limits.operation_deadline;
        loop {
            match self.session.run(op()).await {
                Err(Errno::ETIMEDOUT) if seam::now() < until => {
                    mark!("late change of an object repeated");
                }
                outcome => return outcome,
            }
        }
    }

    /// Whether the masters can replace the description of an object.
    pub fn describes_objects(&self) -> bool {
        self.session.masters_have(Feature::ObjectDeadlines)
    }
}
