//! Decides when to log that no master answers, or that the masters refuse this server. Short
//! outages are not logged, because an election takes about a second.

use mooseng_core::seam::Mono;
use mooseng_wire::{CallError, RefusalCode};
use std::collections::BTreeMap;
use std::time::Duration;

/// Length of an outage at which the first line is logged.
const FIRST_LINE_AFTER: Duration = Duration::from_secs(5);
/// Time between two lines of one outage.
const LINE_INTERVAL: Duration = Duration::from_secs(60);

/// A time in which no master has answered a call.
#[derive(Default)]
pub(super) struct Outage {
    since: Option<Mono>,
    /// When the next line is due.
    due: Mono,
    /// Whether a line about this outage was logged.
    logged: bool,
    /// Each master that was asked, with the reason of its last failure.
    reasons: BTreeMap<String, String>,
}

impl Outage {
    /// `master`, asked at `asked`, has not answered by `now`. Returns the line to log, if one is
    /// due.
    pub fn failed(
        &mut self,
        (asked, now): (Mono, Mono),
        master: &str,
        error: &CallError,
    ) -> Option<String> {
        if self.since.is_none() {
            self.since = Some(asked);
            self.due = asked + FIRST_LINE_AFTER;
        }
        self.reasons.insert(master.to_owned(), reason(master, error));
        if now < self.due {
            return None;
        }
        self.due = now + LINE_INTERVAL;
        self.logged = true;
        let seconds = now.since(self.since.unwrap_or(now)).as_secs();
        let reasons: Vec<&str> = self.reasons.values().map(String::as_str).collect();
        Some(format!("no master has responded for {seconds} s: {}", reasons.join("; ")))
    }

    /// Ends the outage, because a master has answered. Returns whether to log that: only if the
    /// outage was logged.
    pub fn ended(&mut self) -> bool {
        std::mem::take(self).logged
    }
}

/// The last refusal that was logged.
#[derive(Default)]
pub(super) struct LoggedRefusal {
    why: String,
    /// When the same refusal is logged again.
    due: Mono,
}

impl LoggedRefusal {
    /// The masters have refused this server for this reason. Returns whether to log that: a new
    /// reason at once, and the same one every minute.
    pub fn refused(&mut self, why: &str, now: Mono) -> bool {
        let is_due = why != self.why || now >= self.due;
        if is_due {
            *self = LoggedRefusal { why: why.to_owned(), due: now + LINE_INTERVAL };
        }
        is_due
    }
}

/// The master's address, and why it did not answer.
fn reason(master: &str, error: &CallError) -> String {
    match error {
        // The reason begins with the address already.
        CallError::NotSent(why) if why.starts_with(master) => why.clone(),
        CallError::Refused(refusal) if refusal.code == RefusalCode::NotLeader => {
            format!("{master}: no known leader; the masters may have lost quorum")
        }
        error => format!("{master}: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_wire::Refusal;

    fn at(seconds: u64) -> Mono {
        Mono(0) + Duration::from_secs(seconds)
    }

    #[test]
    fn a_line_after_five_seconds_and_then_every_minute() {
        let mut outage = Outage::default();
        let refused = CallError::NotSent("a:1: Connection refused".to_owned());
        let mut lines = Vec::new();
        for second in 100..230 {
            let times = (at(second), at(second));
            lines.extend(outage.failed(times, "a:1", &refused).map(|line| (second, line)));
        }
        let line = |seconds: u64| {
            let text = format!("no master has responded for {seconds} s: a:1: Connection refused");
            (100 + seconds, text)
        };
        assert_eq!(lines, [line(5), line(65), line(125)]);
        assert!(outage.ended(), "its end is logged too");
        assert!(!outage.ended());
        assert_eq!(outage.failed((at(300), at(302)), "a:1", &refused), None, "a new outage");
    }

    #[test]
    fn a_repeated_refusal_is_logged_once_a_minute() {
        let mut refusal = LoggedRefusal::default();
        let mut logged = Vec::new();
        for second in 100..230 {
            let why = if second < 200 { "other cluster" } else { "removed" };
            logged.extend(refusal.refused(why, at(second)).then_some(second));
        }
        assert_eq!(logged, [100, 160, 200]);
    }

    #[test]
    fn every_master_that_was_asked_is_named_with_its_reason() {
        let mut outage = Outage::default();
        assert_eq!(outage.failed((at(0), at(2)), "a:1", &CallError::Deadline), None);
        let lost = CallError::Refused(Refusal::new(RefusalCode::NotLeader, ""));
        let line = outage.failed((at(3), at(7)), "b:2", &lost).unwrap();
        assert!(line.contains("for 7 s: a:1: deadline exceeded; b:2: no known leader"), "{line}");
    }
}
