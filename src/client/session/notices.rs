//! Takes the notices in the answers to Watch, and acknowledges them when the client and the kernel
//! have dropped what they name. The kernel may need a while for that, in which the client goes on
//! watching.

use super::Session;
use crate::cache::Cache;
use crate::cache::held_locks::whole;
use crate::cache::shares::Revoked;
use futures_util::future::{BoxFuture, FutureExt, join_all};
use mooseng_core::ids::InodeId;
use mooseng_core::seam::{self, Mono};
use mooseng_core::{guard, maybe, pb};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// Longest wait for the end of a closed descriptor's locks, because later notices are acknowledged
/// only afterwards.
const CLOSED_WITHIN: Duration = Duration::from_millis(250);

/// The notices of the current generation.
#[derive(Default)]
pub(super) struct Notices {
    heard: pb::SharesHeard,
    /// What the kernel is dropping, each with the number of the last notice that it covers, in
    /// order.
    dropping: VecDeque<(u64, JoinHandle<()>)>,
}

impl Notices {
    /// What the next Watch says.
    pub fn heard(&mut self) -> pb::SharesHeard {
        while self.dropping.front().is_some_and(|(_, task)| task.is_finished()) {
            self.advance();
        }
        pb::SharesHeard { knows_busy: true, ..self.heard }
    }

    /// The first entry of `dropping` is done.
    fn advance(&mut self) {
        let done = self.dropping.pop_front().map_or(0, |(last, _)| last);
        self.heard.acknowledged = if self.dropping.is_empty() { self.heard.received } else { done };
    }

    /// Returns when there is more to acknowledge.
    pub async fn dropped(&mut self) {
        match self.dropping.front_mut() {
            Some((_, task)) => _ = task.await,
            None => std::future::pending().await,
        }
        self.advance();
    }

    /// Takes the answer to a Watch that was sent at `asked`. Returns whether it had news.
    pub fn take(&mut self, session: &Session, news: Option<pb::ShareNews>, asked: Mono) -> bool {
        let cache = &session.cache;
        let mut news = news.unwrap_or_default();
        let is_new = news.generation != self.heard.generation;
        // A successor inherits the open notices of its session.
        let is_inherited = self.heard.generation == 0 && !news.notices.is_empty();
        if is_new {
            maybe!(self.heard.generation != 0, "client lost all its shares");
            cache.shares.begin(news.generation);
            let heard = pb::SharesHeard { generation: news.generation, ..Default::default() };
            *self = Notices { heard, dropping: VecDeque::new() };
        } else if news.last <= self.heard.received {
            cache.shares.renew(relied_from(&news, asked));
            return false;
        }
        let files = news.notices.extract_if(.., |notice| notice.closes);
        let closing = files.filter_map(|notice| closing(cache, InodeId(notice.inode)));
        let mut rest: Vec<_> = closing.collect();
        let passing_on = cache.shares.passing_on.lock();
        news.notices.iter().for_each(|notice| cache.noticed(notice));
        let what = if is_new { Revoked::All } else { Revoked::Changed(&news.notices) };
        rest.extend(cache.shares.revoke(what));
        rest.extend(
            is_inherited.then(|| cache.shares.revoke(Revoked::Changed(&news.notices))).flatten(),
        );
        drop(passing_on);
        let masters = session.masters.clone();
        let rest = (!rest.is_empty()).then(|| {
            seam::spawn(async move { masters.throttle.unhindered(join_all(rest).map(drop)).await })
        });
        cache.shares.renew(relied_from(&news, asked));
        self.heard.received = news.last;
        match rest {
            Some(task) => self.dropping.push_back((news.last, task)),
            None if self.dropping.is_empty() => self.heard.acknowledged = news.last,
            None => {}
        }
        true
    }
}

/// If a close is about to end locks on the file, returns the wait for that (invariant F7).
fn closing(cache: &Arc<Cache>, inode: InodeId) -> Option<BoxFuture<'static, ()>> {
    let cache = cache.clone();
    let all = whole(inode);
    let is_closing = guard!(CLOSED_FLOCK_REFUSES_OTHERS, cache.locks.closed_soon(all).is_some());
    let closed = async move {
        if let Some(closed) = cache.locks.closed_soon(all) {
            _ = tokio::time::timeout(CLOSED_WITHIN, closed).await;
        }
    };
    is_closing.then(|| closed.boxed())
}

/// The leader gives a notice up some time after it has queued it, so the reliance on shares must
/// not begin later.
fn relied_from(news: &pb::ShareNews, asked: Mono) -> Mono {
    asked - Duration::from_millis(news.open_ms.into())
}
