//! Tells how old a timestamp is at least, although the clock may have jumped since (invariant W6).

use mooseng_core::guard;
use mooseng_core::pb::{CountersRow, EarlierSkew};
use mooseng_core::posix::Feature;

/// Most earlier skews that the counters keep.
const SKEWS_MAX: usize = 16;

/// Keeps the present skew if it is about to rise to `new_ns` at the steady time `now_ns`.
pub(crate) fn note_skew(counters: &mut CountersRow, now_ns: u64, new_ns: i64) {
    let skew_ns = counters.skew_ns;
    let is_kept = counters.has_objects && Feature::BucketSettings.is_in(counters.rules);
    if !is_kept || new_ns <= skew_ns {
        return;
    }
    let all = &mut counters.earlier_skews;
    all.retain(|earlier| earlier.skew_ns < skew_ns);
    all.push(EarlierSkew { until_ns: now_ns, skew_ns });
    // Two skews become the lower one, which can only delay an expiry.
    let gap = |at: &usize| all[*at].skew_ns.abs_diff(all[at - 1].skew_ns);
    if let Some(at) = (1..all.len()).min_by_key(gap).filter(|_| all.len() > SKEWS_MAX) {
        all[at - 1].until_ns = all.remove(at).until_ns;
    }
}

/// The lowest value that the wall clock can have shown in the last `age_s` seconds.
pub(super) fn horizon_ns(counters: &CountersRow, age_s: u64) -> i64 {
    let then_ns = counters.steady_ns().saturating_sub(age_s.saturating_mul(1_000_000_000));
    let since = counters.earlier_skews.iter().filter(|earlier| earlier.until_ns >= then_ns);
    let lowest = since.map(|earlier| earlier.skew_ns).fold(counters.skew_ns, i64::min);
    let has_jumped = guard!(JUMP_EXPIRES_OBJECTS, lowest < counters.skew_ns);
    let skew_ns = if has_jumped { lowest } else { counters.skew_ns };
    if then_ns == 0 { i64::MIN } else { then_ns.cast_signed().saturating_add(skew_ns) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::limits::RULES;

    const SECOND: i64 = 1_000_000_000;

    #[test]
    fn no_timestamp_seems_older_than_it_is_and_jumps_are_forgotten() {
        let time_ns = 1 << 60;
        let mut counters =
            CountersRow { time_ns, rules: RULES, has_objects: true, ..Default::default() };
        let mut stamps = Vec::new();
        for second in 0..600_i64 {
            stamps.push(counters.time_ns.cast_signed());
            let jump_ns = if second < 400 { (second * second % 23 - 8) * 100 * SECOND } else { 0 };
            let steady_ns = counters.steady_ns() + SECOND.cast_unsigned();
            let skew_ns = counters.skew_ns + jump_ns;
            note_skew(&mut counters, steady_ns, skew_ns);
            counters.skew_ns = skew_ns;
            counters.time_ns = steady_ns.saturating_add_signed(skew_ns);
            for age_s in [1, 7, 100] {
                let horizon_ns = horizon_ns(&counters, age_s as u64);
                assert!(stamps.iter().rev().take(age_s).all(|stamp| *stamp >= horizon_ns));
            }
            assert!(counters.earlier_skews.len() <= SKEWS_MAX);
        }
        assert_eq!(horizon_ns(&counters, 100), counters.time_ns.cast_signed() - 100 * SECOND);
    }
}
