//! Reads the feed of a directory's volume, for `mooseng watch` and the libraries.

use crate::Client;
use crate::cause::{Cause, Wait};
use bytes::Bytes;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, admin_answer::Answer, admin_call::Call, feed_request::Kind};
use mooseng_core::posix::Feature;
use mooseng_core::posix::feed::Start;
use prost::Message;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// So long a call waits at the leader for a change, milliseconds. A longer one would make the client
/// search for another leader.
const WAIT_MS: u32 = 300;

impl Client {
    /// The next changes below a directory, which may be none. A cursor lets the call wait for some.
    ///
    /// - EPERM: the caller is not root, or the export does not let root see all names.
    /// - ENODATA: no feed records the directory.
    /// - EBUSY: the feed does not record yet.
    /// - ENOENT: the directory is gone, and the reader has had all its changes.
    /// - EOPNOTSUPP: older masters are in the group.
    pub async fn read_feed(&self, dir: InodeId, start: Start) -> Result<pb::FeedReply, Errno> {
        let is_bound = self.grant().caller(false).is_some();
        refuse_if(is_bound || self.masters.ordinary_caller().is_some(), Errno::EPERM)?;
        refuse_if(dir.is_past(), Errno::ENODATA)?;
        // The session may be older than the masters' upgrade.
        let is_known =
            self.session.masters_have(Feature::Feeds) || self.masters.has_feed.load(Relaxed);
        refuse_if(!is_known, Errno::EOPNOTSUPP)?;
        let read = pb::FeedRead { within: self.grant().volume, ..start.read(WAIT_MS) };
        let request =
            pb::FeedRequest { base: dir.get(), kind: Some(Kind::Read(read)), ..Default::default() };
        let mut backoff = self.limits.backoff().within(self.limits.operation_deadline);
        backoff.most = Duration::from_millis(WAIT_MS.into());
        loop {
            match self.command(Call::Feed(request.clone())).await?.answer {
                Some(Answer::Feed(reply)) => return Errno::check(reply.errno).map(|()| reply),
                // The master has lost the lead meanwhile.
                _ if backoff.wait().await => {}
                _ => return Err(Cause::Timeout(Wait::Masters).into()),
            }
        }
    }

    /// The value of [`XATTR`](mooseng_core::posix::feed::XATTR) with this text behind it.
    pub(super) async fn feed_xattr(&self, dir: InodeId, start: &[u8]) -> Result<Bytes, Errno> {
        let start = str::from_utf8(start).ok().and_then(Start::parse).ok_or(Errno::EINVAL)?;
        Ok(self.read_feed(dir, start).await?.encode_to_vec().into())
    }
}
