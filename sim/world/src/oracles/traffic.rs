//! O18: the bytes that a machine sends or receives stay in proportion to the bytes that programs
//! write or read, and they keep a slow link busy.
//!
//! Source: the counters of the machine's port, which include headers, heartbeats and all that is
//! sent again. Not checked: runs with faults that make a process send bytes again.

use crate::failure::{Oracle, violation};
use crate::world::World;
use crate::{stats, trace};
use mooseng_wire::Direction;

/// Counter of the checks.
pub const CHECKED: &str = "O18 transfers checked";
/// Most bytes on the link, per cent of the necessary ones.
const BYTES_PERCENT_MAX: u64 = 120;
/// Least speed of the necessary bytes, per cent of the link's.
const SPEED_PERCENT_MIN: u64 = 70;

/// A transfer from or to one machine.
pub struct Transfer {
    machine: String,
    direction: Direction,
    began_ns: u64,
    carried: u64,
}

impl Transfer {
    /// The transfer begins now.
    pub fn begin(world: &World, machine: &str, direction: Direction) -> Transfer {
        let carried = world.carried(machine)[direction as usize];
        Transfer { machine: machine.to_owned(), direction, began_ns: trace::now_ns(), carried }
    }

    /// The transfer has ended. It needed so many bytes, copies and parity included, on a link of
    /// `mbits` Mbit/s.
    pub fn check(self, world: &World, necessary: u64, mbits: u64) {
        let Transfer { machine, direction, .. } = &self;
        let bytes = (world.carried(machine)[*direction as usize] - self.carried) * 100 / necessary;
        let speed = necessary * 8_000 / mbits * 100 / (trace::now_ns() - self.began_ns);
        let seen = format!(
            "{direction:?}: {necessary} bytes at {mbits} Mbit/s take {bytes} % of their number, at \
             {speed} % of the link's speed"
        );
        trace::line(machine, &seen);
        if bytes > BYTES_PERCENT_MAX || speed < SPEED_PERCENT_MIN {
            violation(Oracle::TransferEfficiency, format!("{machine}: {seen}"));
        }
        stats::count(CHECKED);
    }
}
