//! What `mooseng file` and `mooseng class` ask about a path. They go through the mount, so a user
//! needs no credential and has the rights of the mount.

pub mod volumes;

use crate::Client;
use crate::cause::Cause;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::admin_call::Call;
use mooseng_core::posix::Feature;
use mooseng_core::posix::rights::{READ, WRITE};
use mooseng_core::{pb, seam};
use mooseng_wire::calls;
use prost::Message;

impl Client {
    pub(super) async fn command(&self, call: Call) -> Result<pb::AdminAnswer, Errno> {
        // Older masters would take the inode for the root.
        refuse_if(!self.session.masters_have(Feature::Access), Errno::EOPNOTSUPP)?;
        self.session.early_applied().await?;
        let call = pb::AdminCall { call: Some(call), caller: None, ..Default::default() };
        let until = seam::now() + self.limits.operation_deadline;
        Ok(self.masters.call::<calls::Admin>(&call, until).await?)
    }

    /// The storage classes of the cluster. EOPNOTSUPP, as for the other commands, while older
    /// masters are in the group.
    pub async fn list_classes(&self) -> Result<pb::AdminAnswer, Errno> {
        self.command(Call::ListClasses(pb::ListClassesRequest {})).await
    }

    /// Where a file's bytes from the offset `from` on are stored, as far as that fits into
    /// `bytes_max` encoded bytes.
    pub async fn file_info(
        &self,
        ino: InodeId,
        from: u64,
        bytes_max: usize,
    ) -> Result<pb::AdminAnswer, Errno> {
        self.permit(ino, READ).await?;
        let mut request =
            pb::FileInfoRequest { base: ino.get(), from, limit: 1024, ..Default::default() };
        loop {
            let answer = self.command(Call::FileInfo(request.clone())).await?;
            if answer.encoded_len() <= bytes_max || request.limit == 1 {
                return Ok(answer);
            }
            request.limit /= 4;
        }
    }

    /// Refuses a change of the class to users who may not write the inode. The writers of a sticky
    /// directory may not harm each other's files, so only its owner chooses how they are stored
    /// (EPERM).
    async fn permit_class(&self, ino: InodeId) -> Result<(), Errno> {
        self.permit(ino, WRITE).await?;
        let Some(uid) = self.masters.ordinary_caller().map(|it| it.uid) else { return Ok(()) };
        let attr = self.getattr(ino).await?;
        let is_sticky = attr.kind() == pb::FileKind::Directory && attr.mode & libc::S_ISVTX != 0;
        refuse_if(is_sticky && attr.uid != uid, Errno::EPERM)
    }

    /// Gives an inode the storage class with this number, and has the bytes converted that it has.
    /// EINVAL if there is no such class.
    pub async fn convert(&self, ino: InodeId, class: u32) -> Result<(), Errno> {
        self.permit_class(ino).await?;
        if !self.classes.knows(class) {
            self.classes.refresh(&self.queries).await?;
        }
        let inode = ino.get();
        let class = Some(class);
        let op = pb::SetattrOp { inode, class, converts: true, ..Default::default() };
        self.session.run(pb::op::Op::Setattr(op)).await.map(drop)
    }

    /// Gives an inode the storage class of this name. EINVAL if there is none, ERANGE if it needs
    /// more chunkservers than the cluster has.
    pub async fn set_class(&self, ino: InodeId, class: &str) -> Result<(), Errno> {
        self.permit_class(ino).await?;
        let request =
            pb::SetClassRequest { base: ino.get(), class: class.to_owned(), ..Default::default() };
        match self.command(Call::SetClass(request)).await?.code {
            pb::code::OK => self.loader.getattr_fresh(ino).await.map(drop),
            pb::code::NOT_FOUND => Err(Errno::EINVAL),
            pb::code::FAILED_PRECONDITION => Err(Errno::ERANGE),
            _ => Err(Cause::UnexpectedAnswer.into()),
        }
    }
}
