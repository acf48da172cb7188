//! The call about a volume's feed: it switches the feed, describes it, or reads its changes.

use super::volumes::{WAIT_MAX, text};
use crate::Shared;
use crate::admin::failure::Failure;
use crate::admin::{files, linearizable_view, vet_rules};
use crate::jobs::feeds;
use crate::mounts::flushes::flush_mounts;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb::{self, FeedReply, feed_cmd, feed_request::Kind};
use mooseng_core::posix::Feature;
use mooseng_core::seam;
use mooseng_namespace::tables::{Counters, Volumes};
use mooseng_namespace::{FEEDS_MAX, feed_of, read_feed};
use mooseng_tables::Read;
use std::time::Duration;
use tonic::Code;

/// A reader that has found nothing looks again at the next command, but not before this time. So
/// idle readers cost a busy leader little.
const LOOKED_AT_EVERY: Duration = Duration::from_millis(5);

/// What the call does, for the list of events.
pub(super) fn describe(request: &pb::FeedRequest) -> Option<String> {
    let Some(Kind::BytesMax(bytes_max)) = request.kind else { return None };
    let state = if bytes_max == 0 { "off" } else { "on" };
    Some(format!("turned {state} the change feed for {}", text(&request.path)))
}

pub(super) async fn carry_out(
    shared: &Shared,
    request: pb::FeedRequest,
) -> Result<FeedReply, Failure> {
    vet_rules(shared, Feature::Feeds)?;
    let resolve = || files::resolve(shared, request.base, &request.path);
    if let Some(Kind::Read(asked)) = request.kind {
        // A path would recall its directory at each call, and could not name a removed one.
        let is_named = request.path.is_empty();
        let dir = if is_named { request.base.max(ROOT.get()) } else { resolve().await?.1.inode };
        return read(shared, dir, asked).await;
    }
    let volume = resolve().await?.1.volume;
    if let Some(Kind::BytesMax(bytes_max)) = request.kind {
        switch(shared, volume, bytes_max).await?;
    }
    let view = shared.raft.view();
    let broken = shared.stops();
    let Some((volume, feed)) = feed_of(&view, volume).map_err(broken)? else {
        return Ok(FeedReply::default());
    };
    let placing = view.get::<Counters>(&0).map_err(broken)?.unwrap_or_default().placing();
    let row = view.get::<Volumes>(&InodeId(volume)).map_err(broken)?;
    Ok(FeedReply {
        volume: row.map_or("/".into(), |row| row.path),
        feed: Some(feed),
        is_preparing: placing != pb::Placing::Done,
        ..Default::default()
    })
}

async fn switch(shared: &Shared, volume: u64, bytes_max: u64) -> Result<(), Failure> {
    match Errno::check(feeds::commit(shared, volume, feed_cmd::Kind::BytesMax(bytes_max)).await?) {
        Ok(()) if bytes_max == 0 => return Ok(()),
        Ok(()) => {}
        Err(Errno::ENOSPC) => {
            return Err(Failure::not_now(format!(
                "the cluster has reached its limit of {FEEDS_MAX} change feeds: turn one off, or \
                 use a single feed on a parent volume"
            )));
        }
        Err(_) => return Err(Failure::not_found("the volume was removed in the meantime")),
    }
    // In a small cluster the feed then records at once.
    feeds::step(shared).await?;
    // Each mount learns of the feed, so that it tells of the next file that is closed.
    flush_mounts(shared, volume).await?;
    Ok(())
}

/// Answers as soon as the feed has something for the reader.
async fn read(shared: &Shared, dir: u64, mut asked: pb::FeedRead) -> Result<FeedReply, Failure> {
    let until = seam::now() + Duration::from_millis(asked.wait_ms.into()).min(WAIT_MAX);
    // A leader that lacks the latest commands would take the reader's cursor for one of another history.
    linearizable_view(shared).await?;
    loop {
        let applied = shared.applied.notified();
        let view = shared.raft.view();
        let found = shared.raft.read_aside(move || read_feed(&view, dir, &asked)).await;
        let found =
            found.ok_or_else(|| Failure::new(Code::Unavailable, "this master is shutting down"))?;
        let (reply, has_more) = found.map_err(shared.stops())?;
        if reply.errno != 0 || !reply.changes.is_empty() || seam::now() >= until {
            return Ok(reply);
        }
        asked.after = reply.next;
        if !has_more {
            tokio::time::sleep(LOOKED_AT_EVERY).await;
            let _ = tokio::time::timeout(seam::now().until(until), applied).await;
        }
    }
}
