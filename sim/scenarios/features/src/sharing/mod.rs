//! Many tenants share a cluster: feeds tell what they change, and limits what they may use.

mod feed_readers;
mod limits;
mod mutants;
pub(super) mod watchers;

use mooseng_core::pb::{self, admin_call::Call};
use mooseng_sim_world::scenario::Subject;

/// The scenarios and planted bugs of this folder.
pub static SUBJECT: Subject = Subject {
    scenarios: &[feed_readers::SCENARIO, limits::SHARED, limits::NOTICES],
    planted: mutants::ALL,
    shares: &[],
};

/// The command that gives the feed of the volume with this path a size; 0 switches it off.
pub(super) fn switch_feed(volume: &str, bytes_max: u64) -> Call {
    let kind = Some(pb::feed_request::Kind::BytesMax(bytes_max));
    Call::Feed(pb::FeedRequest { path: volume.to_owned().into(), kind, base: 0 })
}

/// The command that limits the calls, read bytes and written bytes of a volume; 0 lifts a limit.
pub(super) fn limit(volume: &str, rates: [u64; 3]) -> Call {
    let [calls, read_bytes, written_bytes] = rates.map(Some);
    let rates = Some(pb::RatesChange { calls, read_bytes, written_bytes });
    Call::Quota(pb::QuotaRequest { path: volume.to_owned().into(), rates, ..Default::default() })
}
