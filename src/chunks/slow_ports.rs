//! Finds chunkservers whose network port is much slower than the others.
//!
//! Appends shrink until they suit the slowest link, so such a server holds no single call up for long.
//! But if the other servers have got the same bytes quickly, the writer's own link is not the narrow one.
//!
//! That is only a suspicion. A rate limiter lets a short append pass at once, so an idle port looks fast
//! beside an equal port that carries several streams. The suspicion therefore ends as soon as all ports of
//! one append are slow.

use crate::waits::{AVOIDED_FOR, HOLDS_UP_FACTOR};
use mooseng_core::guard;
use mooseng_core::ids::ServerId;
use mooseng_core::seam::Mono;
use mooseng_wire::{CROWDED_FOR, SLOW_PIECE_BYTES};
use std::collections::BTreeMap;

/// A server has a slow port if its link is much slower than the others in so many appends in a row.
const NARROW_IN_ROW: u32 = 2;

/// The link to one server of a chunk, after an append.
#[derive(Clone, Copy)]
pub(crate) struct Link {
    pub server: ServerId,
    /// The speed in its last long call, as the piece that would have suited it.
    pub speed: usize,
    pub is_crowded: bool,
    /// The masters have another server for the writer.
    pub is_replaceable: bool,
}

/// What the appends of one mount have shown about the servers' ports.
#[derive(Debug, Default)]
pub(crate) struct SlowPorts {
    /// For each server, the appends in a row in which its link was much slower than the others.
    in_row: BTreeMap<ServerId, u32>,
    avoided_until: BTreeMap<ServerId, Mono>,
    /// Until then no port counts as slower than the others.
    alike_until: Mono,
}

impl SlowPorts {
    /// The servers that should get no new chunks.
    pub fn avoided(&mut self, now: Mono) -> Vec<ServerId> {
        self.avoided_until.retain(|_, until| now < *until);
        self.avoided_until.keys().copied().collect()
    }

    /// Ends all suspicions if each of these links is slow.
    pub fn acquit_if_alike(&mut self, now: Mono, links: &[Link]) {
        let is_slow = |link: &Link| link.is_crowded && link.speed < SLOW_PIECE_BYTES;
        if links.len() > 1 && links.iter().all(is_slow) {
            *self = SlowPorts { alike_until: now + CROWDED_FOR, ..SlowPorts::default() };
        }
    }

    /// Compares the links of a long append. Returns a server that is avoided from now on.
    pub fn compare(&mut self, now: Mono, links: &[Link]) -> Option<ServerId> {
        let slowest = links.iter().min_by_key(|link| link.speed)?;
        let others = || links.iter().filter(|link| link.server != slowest.server);
        let fast = SLOW_PIECE_BYTES.max(slowest.speed * HOLDS_UP_FACTOR as usize);
        let is_narrow = slowest.is_crowded
            && slowest.is_replaceable
            && now >= self.alike_until
            && others().map(|link| link.speed).min().is_some_and(|speed| speed >= fast);

        for link in others() {
            self.in_row.remove(&link.server);
        }
        let in_row = self.in_row.remove(&slowest.server).unwrap_or(0) + 1;
        if !guard!(SLOW_PORT_TAKEN_FOR_OWN, is_narrow) {
            return None;
        }
        if in_row < NARROW_IN_ROW {
            self.in_row.insert(slowest.server, in_row);
            return None;
        }

        self.avoided_until.insert(slowest.server, now + AVOIDED_FOR);
        Some(slowest.server)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slow(server: u64) -> Link {
        Link { server: ServerId(server), speed: 150 << 10, is_crowded: true, is_replaceable: true }
    }

    fn fast(server: u64) -> Link {
        Link { speed: 4 << 20, is_crowded: false, ..slow(server) }
    }

    fn append_twice(ports: &mut SlowPorts, now: Mono, links: &[Link]) {
        for _ in 0..NARROW_IN_ROW {
            ports.acquit_if_alike(now, links);
            ports.compare(now, links);
        }
    }

    #[test]
    fn slow_ports_are_avoided_for_a_while() {
        let mut ports = SlowPorts::default();
        append_twice(&mut ports, Mono(0), &[slow(1), fast(2)]);
        append_twice(&mut ports, Mono(0), &[fast(2), slow(3)]);

        assert_eq!(ports.avoided(Mono(0)), [ServerId(1), ServerId(3)]);
        assert_eq!(ports.avoided(Mono(0) + AVOIDED_FOR), []);
    }

    #[test]
    fn no_port_is_avoided_once_the_others_prove_as_slow() {
        let mut ports = SlowPorts::default();
        append_twice(&mut ports, Mono(0), &[slow(1), fast(2)]);
        append_twice(&mut ports, Mono(0), &[slow(2), slow(3)]);
        assert_eq!(ports.avoided(Mono(0)), []);

        append_twice(&mut ports, Mono(0), &[slow(2), fast(1)]);
        assert_eq!(ports.avoided(Mono(0)), [], "a burst of an idle port proves nothing now");
    }
}
