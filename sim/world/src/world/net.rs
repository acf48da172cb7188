//! The network between machines: links that are cut, lose every frame or are slow, and the latency
//! of messages.

use super::absence::Why;
use super::{Role, World};
use crate::trace::{self, Kind};
use madsim::net::NetSim;
use std::time::Duration;

impl World {
    /// Cuts every link from a machine of `from` to one of `to`. Frames on it wait until the link is
    /// mended.
    pub fn cut_one_way(&self, from: &[String], to: &[String]) {
        trace::say(Kind::Cut, "net", &format!("cut {} -> {}", from.join(","), to.join(",")));
        self.set_links(from, to, true);
        self.record_absences(from, to, Why::Cut, true);
    }

    /// Cuts every link between the two groups.
    pub fn cut(&self, a: &[String], b: &[String]) {
        trace::say(Kind::Cut, "net", &format!("cut {} <> {}", a.join(","), b.join(",")));
        self.set_links(a, b, true);
        self.set_links(b, a, true);
        self.record_absences(a, b, Why::Cut, true);
    }

    /// Mends every link between the two groups.
    pub fn join(&self, a: &[String], b: &[String]) {
        trace::say(Kind::Mended, "net", &format!("mended {} <> {}", a.join(","), b.join(",")));
        self.set_links(a, b, false);
        self.set_links(b, a, false);
        self.record_absences(a, b, Why::Cut, false);
    }

    /// Records that the chunkservers of one group are away from the masters of the other for the
    /// reason `why`, or that this reason has ended.
    pub(super) fn record_absences(
        &self,
        a: &[String],
        b: &[String],
        why: fn(String) -> Why,
        begins: bool,
    ) {
        let servers = self.names(Role::Chunkserver);
        let masters = self.names(Role::Master);
        for (here, there) in [(a, b), (b, a)] {
            for server in here.iter().filter(|name| servers.contains(name)) {
                for master in there.iter().filter(|name| masters.contains(name)) {
                    let why = why(master.clone());
                    if begins {
                        self.absences.begin(server, why);
                    } else {
                        self.absences.end(server, &why);
                    }
                }
            }
        }
    }

    /// Frames from machines of `from` to those of `to` vanish; neither side gets an error.
    pub fn hole(&self, from: &[String], to: &[String]) {
        self.record_absences(from, to, Why::Hole, true);
        let to: Vec<String> = to.iter().map(|name| self.node(name).ip().to_string()).collect();
        let pairs = from.iter().flat_map(|a| to.iter().map(move |b| (a.clone(), b.clone())));
        self.frames.set_holes(|holes| holes.extend(pairs));
    }

    /// From now on frames between two machines are this many milliseconds late, in both directions;
    /// 0 makes the link quick again.
    pub fn slow_link(&self, a: &str, b: &str, late_ms: u64) {
        for (from, to) in [(a, b), (b, a)] {
            let link = (from.to_owned(), self.node(to).ip().to_string());
            self.frames.set_late(link, Duration::from_millis(late_ms));
        }
    }

    /// Ends the effect of every [`World::hole`].
    pub fn no_holes(&self) {
        let all = self.all_names();
        self.record_absences(&all, &all, Why::Hole, false);
        self.frames.set_holes(std::collections::BTreeSet::clear);
    }

    /// Mends every link.
    pub fn join_all(&self) {
        let all = self.all_names();
        self.set_links(&all, &all, false);
        self.record_absences(&all, &all, Why::Cut, false);
    }

    fn set_links(&self, from: &[String], to: &[String], is_cut: bool) {
        let net = NetSim::current();
        for a in from {
            for b in to.iter().filter(|b| *b != a) {
                let one = self.node(a);
                let other = self.node(b);
                if is_cut {
                    net.clog_link(one.id(), other.id());
                } else {
                    net.unclog_link(one.id(), other.id());
                }
                // A handshake needs both directions, so it fails if either is cut. It works again
                // as soon as one is mended here, because callers always mend both.
                self.frames.set_cut((a.clone(), other.ip().to_string()), is_cut);
                self.frames.set_cut((b.clone(), one.ip().to_string()), is_cut);
            }
        }
    }

    /// From now on each message takes a time between these two.
    pub fn latency(&self, least: Duration, most: Duration) {
        NetSim::current().update_config(|config| config.send_latency = least..most);
    }

    /// From now on messages take the time that the run's options set.
    pub fn usual_latency(&self) {
        trace::say(Kind::Lag, "net", "messages take what is usual");
        let net = &self.options.net;
        let least = net.latency_us_min;
        let most = net.latency_us_max.max(net.latency_us_min + 1);
        self.latency(Duration::from_micros(least), Duration::from_micros(most));
    }
}
