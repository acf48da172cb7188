//! The retention schedule.

use crate::pb;
use std::collections::BTreeSet;
use time::UtcDateTime;

/// How many copies stay: the latest ones, and the last one of each of so many periods that have one. The
/// periods are those of UTC.
#[derive(Clone, Copy, Debug, Default)]
#[allow(missing_docs)]
pub struct Schedule {
    pub last: usize,
    pub hourly: usize,
    pub daily: usize,
    pub weekly: usize,
    pub monthly: usize,
    pub yearly: usize,
}

impl Schedule {
    /// The numbers of those of these copies that stay. The newest one always does, and so does the newest
    /// one of those whose sender could not read the fewest files.
    pub fn kept(&self, copies: &[pb::Copy]) -> BTreeSet<u64> {
        fn at(copy: &pb::Copy) -> UtcDateTime {
            UtcDateTime::from_unix_timestamp_nanos(copy.time_ns.into())
                .unwrap_or(UtcDateTime::UNIX_EPOCH)
        }
        type Period = fn(&pb::Copy) -> i64;
        let periods: [(usize, Period); 6] = [
            (self.last.max(1), |it| it.number.cast_signed()),
            (self.hourly, |it| at(it).unix_timestamp() / 3600),
            (self.daily, |it| at(it).to_julian_day().into()),
            // A Julian day that is a multiple of seven is a Monday.
            (self.weekly, |it| (at(it).to_julian_day() / 7).into()),
            (self.monthly, |it| i64::from(at(it).year()) * 12 + at(it).month() as i64),
            (self.yearly, |it| at(it).year().into()),
        ];
        let lasts = |(count, period): (usize, Period)| {
            let alike = copies.chunk_by(move |one, next| period(one) == period(next));
            alike.rev().take(count).filter_map(<[_]>::last)
        };
        let whole = copies.iter().rev().min_by_key(|copy| copy.lacking_files);
        periods.into_iter().flat_map(lasts).chain(whole).map(|copy| copy.number).collect()
    }
}
