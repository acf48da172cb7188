//! Tests of events, samples and maintenance.

use super::*;
use mooseng_core::ids::ServerId;

const MINUTE_NS: u64 = 60_000_000_000;
const DAY: u64 = 24 * 60;

fn rig() -> Rig {
    Rig { rules: RULES_0_3, ..Rig::production() }
}

impl Rig {
    /// Commits a sample of one operation in this minute.
    fn sample(&mut self, minute: u64) {
        self.time = minute * MINUTE_NS;
        let load = Some(pb::Load { operations: 1, ..Default::default() });
        let sample = Some(pb::SampleRow { load, ..Default::default() });
        assert_eq!(
            self.apply(Kind::Monitor(pb::MonitorCmd { sample, ..Default::default() })).errno,
            0
        );
    }

    /// The minute of each sample, and the operations until then.
    fn samples(&self) -> Vec<(u64, u64)> {
        let rows = self.ns.db().range::<Samples>(&0, None).map(Result::unwrap);
        rows.map(|(minute, row)| (minute, row.load.unwrap().operations)).collect()
    }
}

#[test]
fn only_the_latest_events_are_kept() {
    let mut rig = rig();
    for _ in 0..100 {
        let events = vec![pb::EventRow::default(); 50];
        rig.apply(Kind::Monitor(pb::MonitorCmd { events, ..Default::default() }));
    }
    let kept = Vec::from_iter(rig.ns.db().range::<Events>(&0, None).map(|row| row.unwrap().0));
    assert_eq!(kept, Vec::from_iter(5000 - EVENTS_KEPT..5000));
    rig.check();
}

#[test]
fn samples_thin_with_age_and_their_sums_stay_right() {
    let mut rig = rig();
    let last = 32 * DAY;
    (1..=last).for_each(|minute| rig.sample(minute));
    let samples = rig.samples();
    assert!(samples.iter().all(|(minute, operations)| minute == operations));
    let between = |from: u64, to: u64| samples.iter().filter(|s| (from..to).contains(&s.0)).count();
    assert_eq!(between(last - DAY, last), 1440);
    assert_eq!(between(10 * DAY, 11 * DAY), 96);
    assert_eq!(between(DAY, 2 * DAY), 4);
    rig.sample(last + 731 * DAY);
    assert_eq!(rig.samples(), [(last + 731 * DAY, last + 1)]);
}

#[test]
fn older_rules_refuse_maintenance_and_an_unknown_server_changes_nothing() {
    let mut rig = rig();
    let first = rig.servers[0];
    let maintain = |servers: Vec<u64>| Kind::Maintain(pb::MaintainCmd { servers, for_ms: 5 });
    let until = |rig: &Rig| {
        rig.ns.db().get::<Servers>(&ServerId(first)).unwrap().unwrap().maintained_until_ns
    };
    assert_eq!(rig.ask(maintain(vec![first, 99])).errno, Errno::ENOENT.get());
    assert_eq!(until(&rig), 0);
    assert_eq!(rig.ask(maintain(vec![first])).errno, 0);
    assert_eq!(until(&rig), rig.time + 5_000_000);
    let mut older = Rig { rules: RULES_0_2, ..Rig::production() };
    assert_eq!(older.ask(maintain(vec![first])).errno, Errno::EINVAL.get());
}

#[test]
fn host_names_are_kept_only_for_known_servers_and_under_the_rules_that_have_them() {
    use mooseng_core::posix::{RULES_0_5, RULES_0_6};
    for (rules, kept) in [(RULES_0_5, ""), (RULES_0_6, "store1")] {
        let mut rig = Rig::new(Limits::tiny()).upgraded(rules);
        let server_hosts = [1, 99].map(|server| (server, "store1".to_owned())).into();
        let command = pb::MonitorCmd { server_hosts, ..Default::default() };
        assert_eq!(rig.apply(Kind::Monitor(command)).errno, 0);

        let host = |id| rig.ns.db().get::<Servers>(&ServerId(id)).unwrap().map(|row| row.host);
        assert_eq!((host(1).as_deref(), host(99)), (Some(kept), None));
        rig.check();
    }
}
