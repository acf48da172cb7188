//! Divides the limits of each volume's load among the mounts whose export lies in it (invariant Q7).
//!
//! Each mount that wants more than an equal part gets the same, and the others get what they want.
//! All amounts here are thousandths for each second, so that many mounts can share a low limit.

use mooseng_core::guard;
use mooseng_core::ids::SessionId;
use mooseng_core::pb::Rates;
use mooseng_core::seam::Mono;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The limits are divided anew after this time.
const DIVIDED_EVERY: Duration = Duration::from_millis(200);
/// This part of a limit is spread over all mounts, so that an idle one can begin at once.
const SPREAD: u64 = 20;
/// A busy mount calls four times a second. After this silence its part goes to the others.
const BUSY_SILENCE_MAX: Duration = Duration::from_secs(2);

/// The limits of a session, each with its volume, from the inside out.
pub(crate) type Bounds = Arc<[(u64, Rates)]>;

/// What a session wants of calls, read bytes and written bytes, and what it was told last.
struct Claim {
    bounds: Bounds,
    wanted: [u64; 3],
    told: [u64; 3],
    heard: Mono,
    /// Older mounts do not say what they want, and ignore their parts.
    obeys: bool,
}

/// One limit of one volume.
#[derive(Clone, Copy, Default)]
struct Division {
    /// 0 if there is no limit.
    whole: u64,
    /// No mount gets more than this for its demand.
    level: u64,
    /// Each busy mount gets this besides, which no mount has asked for.
    unwanted: u64,
    /// Each mount gets this besides.
    spread: u64,
    /// The sum of the parts that the mounts were told.
    told: u64,
}

impl Division {
    fn new(limit: u64, mut wanted: Vec<u64>, told: u64) -> Division {
        let whole = limit.saturating_mul(1000);
        // One share is for a mount that the leader has not heard of yet.
        let spread = whole / SPREAD / (wanted.len() as u64 + 1);
        wanted.retain(|amount| *amount > 0);
        wanted.sort_unstable();
        let mut left = whole - whole / SPREAD;
        for (nth, amount) in wanted.iter().enumerate() {
            let level = left / (wanted.len() - nth) as u64;
            if *amount > level {
                return Division { whole, level, unwanted: 0, spread, told };
            }
            left -= amount;
        }
        let unwanted = left / wanted.len().max(1) as u64;
        Division { whole, level: whole - whole / SPREAD, unwanted, spread, told }
    }

    /// The part of a mount that wants so much.
    fn fair(&self, wanted: u64) -> u64 {
        let busy =
            if wanted == 0 { 0 } else { wanted.min(self.level).saturating_add(self.unwanted) };
        if self.whole == 0 { u64::MAX } else { busy.min(self.level).saturating_add(self.spread) }
    }
}

/// The parts that this leader has given out.
#[derive(Default)]
pub(crate) struct Parts {
    claims: BTreeMap<SessionId, Claim>,
    volumes: BTreeMap<u64, (Rates, [Division; 3])>,
    divided: Mono,
}

impl Parts {
    /// The part of a session that wants so much; `None` if no limit binds it. A part grows only into
    /// what the other mounts have given up. An idle mount calls again within `idle_max`.
    pub(crate) fn tell(
        &mut self,
        session: SessionId,
        bounds: Bounds,
        wanted: Option<Rates>,
        (now, idle_max): (Mono, Duration),
    ) -> Option<Rates> {
        self.forget(session);
        if bounds.is_empty() {
            return None;
        }
        let is_known =
            |(volume, rates): &_| self.volumes.get(volume).is_some_and(|it| it.0 == *rates);
        let is_due = now.since(self.divided) >= DIVIDED_EVERY || !bounds.iter().all(is_known);
        let obeys = wanted.is_some();
        let wanted = wanted.unwrap_or_default().parts();
        let claim = Claim { bounds: bounds.clone(), wanted, told: [0; 3], heard: now, obeys };
        self.claims.insert(session, claim);
        if is_due {
            self.divide(now, idle_max);
        }
        let told = [0, 1, 2].map(|kind| {
            let divisions = bounds.iter().map(|(volume, _)| self.volumes[volume].1[kind]);
            let part = |it: Division| {
                let is_scarce = guard!(PARTS_EXCEED_LIMIT, true);
                let free = if is_scarce { it.whole.saturating_sub(it.told) } else { it.whole };
                // A part of 0 would stand for no limit.
                it.fair(wanted[kind]).min(free).max(1)
            };
            divisions.filter(|it| it.whole > 0).map(part).min().unwrap_or(0)
        });
        self.claims.entry(session).and_modify(|claim| claim.told = told);
        self.book(&bounds, told, u64::saturating_add);
        Some(Rates::of(told))
    }

    /// Frees the part of a session.
    pub(crate) fn forget(&mut self, session: SessionId) {
        if let Some(claim) = self.claims.remove(&session) {
            self.book(&claim.bounds, claim.told, u64::saturating_sub);
        }
    }

    /// By volume, the number of mounts that obey its limits.
    pub(crate) fn obeying(&self) -> BTreeMap<u64, u64> {
        let mut all = BTreeMap::new();
        for (volume, _) in self.claims.values().filter(|it| it.obeys).flat_map(|it| &it.bounds[..])
        {
            *all.entry(*volume).or_default() += 1;
        }
        all
    }

    fn book(&mut self, bounds: &Bounds, told: [u64; 3], both: fn(u64, u64) -> u64) {
        for (volume, _) in &bounds[..] {
            let divisions = self.volumes.get_mut(volume).into_iter().flat_map(|it| &mut it.1);
            divisions.zip(told).for_each(|(it, part)| it.told = both(it.told, part));
        }
    }

    fn divide(&mut self, now: Mono, idle_max: Duration) {
        self.divided = now;
        self.claims.retain(|_, claim| {
            let is_idle = claim.wanted == [0; 3];
            now.since(claim.heard) < if is_idle { idle_max } else { BUSY_SILENCE_MAX }
        });
        let mut claims = Vec::from_iter(self.claims.values());
        // The mount that has called last knows the present limits.
        claims.sort_by_key(|claim| (claim.heard, claim.told == [0; 3]));
        let mut volumes = BTreeMap::<u64, (usize, Rates, Vec<usize>)>::new();
        for (nth, claim) in claims.iter().enumerate() {
            for (depth, (volume, rates)) in claim.bounds.iter().rev().enumerate() {
                let known = volumes.entry(*volume).or_default();
                (known.0, known.1) = (depth, *rates);
                known.2.push(nth);
            }
        }
        // Inner volumes come first: a mount wants no more of an outer limit than an inner one allows.
        let mut volumes = Vec::from_iter(volumes);
        volumes.sort_by_key(|(_, (depth, ..))| std::cmp::Reverse(*depth));
        let mut wanted = Vec::from_iter(claims.iter().map(|claim| claim.wanted));
        self.volumes.clear();
        for (volume, (_, rates, members)) in volumes {
            let divisions = [0, 1, 2].map(|kind| {
                let told = members.iter().map(|nth| claims[*nth].told[kind]);
                let demands = members.iter().map(|nth| wanted[*nth][kind]).collect();
                let new =
                    Division::new(rates.parts()[kind], demands, told.fold(0, u64::saturating_add));
                for nth in &members {
                    wanted[*nth][kind] = new.fair(wanted[*nth][kind]).min(wanted[*nth][kind]);
                }
                new
            });
            self.volumes.insert(volume, (rates, divisions));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GREEDY: u64 = u64::MAX;

    /// The calls that mounts with these limits and demands get each second, after some rounds.
    fn settled(mounts: &[(&[(u64, u64)], u64)]) -> Vec<u64> {
        let mut parts = Parts::default();
        let mut told = vec![0; mounts.len()];
        for round in 1..8 {
            for (nth, (limits, wanted)) in mounts.iter().enumerate() {
                let bounds =
                    limits.iter().map(|(volume, calls)| (*volume, Rates::of([*calls, 0, 0])));
                let wanted = Some(Rates::of([wanted.saturating_mul(1000), 0, 0]));
                let time = (Mono(round * 250_000_000), Duration::from_secs(10));
                let part =
                    parts.tell(SessionId(nth as u64), bounds.collect(), wanted, time).unwrap();
                assert_eq!((part.read_bytes, part.written_bytes), (0, 0), "these have no limit");
                told[nth] = part.calls / 1000;
            }
        }
        told
    }

    #[test]
    fn greedy_mounts_share_what_the_others_leave() {
        let limit = &[(7, 1000)][..];
        assert_eq!(settled(&[(limit, GREEDY)]), [975]);
        assert_eq!(
            settled(&[(limit, 0), (limit, 150), (limit, GREEDY), (limit, GREEDY)]),
            [10, 160, 410, 410]
        );
        assert_eq!(settled(&[(limit, 10)]), [975], "a modest mount may burst while it is alone");
    }

    #[test]
    fn an_inner_limit_leaves_the_rest_to_the_outer_volume() {
        let outer = &[(7, 1000)][..];
        let inner = &[(8, 100), (7, 1000)][..];
        assert_eq!(settled(&[(inner, GREEDY), (outer, GREEDY)]), [97, 869]);
    }
}
