//! The times that operations carry.

use super::Machine;
use crate::{Draw, ModelFs};

/// An operation's time may be later than that of its command by at most this.
const AHEAD_NS_MAX: i64 = 5_000_000_000;

impl Machine {
    /// Draws the timestamp of the next operations: none, the previous one, or one close to the
    /// command's time; rarely one far in the future.
    pub(super) fn draw_time(&mut self, draw: &mut impl Draw) {
        let near = self.time.cast_signed() - 10 + draw.below(20).cast_signed();
        self.at_ns = match draw.below(2_000) {
            0..500 => 0,
            500..1_000 => self.at_ns,
            1_000 => i64::MAX,
            _ => near,
        };
    }

    /// The time that the state machine gives to the next operations under the current rules.
    pub(super) fn now(&self) -> i64 {
        let time = self.time.cast_signed();
        let names_none = self.at_ns == 0 || self.rules == 0;
        if names_none { time } else { self.at_ns.min(time + AHEAD_NS_MAX) }
    }

    /// Some writes need several commits, and each of them raises the file's mtime. In the model
    /// every write is one change, so this touches the model's file once for each further commit.
    pub(super) fn repeat_commits(&mut self, model: &mut ModelFs) {
        for inode in std::mem::take(&mut self.committed).into_iter().skip(1) {
            let ino = self.inos.iter().find(|(_, real)| **real == inode);
            model.touch(*ino.expect("a known inode").0);
        }
    }
}
