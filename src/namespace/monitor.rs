//! What the tables keep for administrators: the latest events, samples of space and load, and times
//! of maintenance.

use super::state::{Outcome, State};
use super::tables::{Counters, Events, Masters, Samples, ServerSamples, Servers};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{NodeId, ServerId};
use mooseng_core::pb;
use mooseng_tables::{Read, TableError};

/// Number of events that are kept.
pub const EVENTS_KEPT: u64 = 4096;
const MINUTE_NS: u64 = 60_000_000_000;
const DAY: u64 = 24 * 60;
/// Samples that are older than the first number of minutes are thinned to one in the second number
/// of minutes.
const THINNED: [(u64, u64); 2] = [(DAY, 15), (30 * DAY, 360)];
/// Samples are kept for this many minutes.
const SAMPLES_KEPT: u64 = 730 * DAY;

/// The samples of a chunkserver, the oldest first.
pub fn server_samples(
    read: &impl Read,
    server: ServerId,
) -> Result<Vec<pb::SampleRow>, TableError> {
    let last = read.get::<Counters>(&0)?.unwrap_or_default().sampled_minute;
    let minutes = last.saturating_sub(DAY)..=last;
    minutes.filter_map(|minute| read.get::<ServerSamples>(&(minute, server)).transpose()).collect()
}

impl State<'_> {
    /// Appends events and a sample, at the time of the command.
    pub fn monitor(&mut self, cmd: &pb::MonitorCmd) -> Outcome<()> {
        let time_ns = self.now.max(0).cast_unsigned();
        for event in &cmd.events {
            let number = self.counters.events;
            self.counters.events += 1;
            self.db.put::<Events>(&number, &pb::EventRow { time_ns, ..event.clone() })?;
            if let Some(oldest) = number.checked_sub(EVENTS_KEPT) {
                self.db.delete::<Events>(&oldest)?;
            }
        }
        cmd.sample.map_or(Ok(()), |sample| self.add_sample(pb::SampleRow { time_ns, ..sample }))?;
        let minute = self.counters.sampled_minute;
        for (server, sample) in &cmd.servers {
            let sample = pb::SampleRow { time_ns, ..*sample };
            self.db.put::<ServerSamples>(&(minute, ServerId(*server)), &sample)?;
        }
        if !cmd.servers.is_empty() {
            let [from, to] = [0, minute.saturating_sub(DAY)].map(|minute| (minute, ServerId(0)));
            for (key, _) in
                self.db.first_rows::<ServerSamples>(&from, Some(&to), cmd.servers.len() * 4)?
            {
                self.db.delete::<ServerSamples>(&key)?;
            }
        }
        self.record_hosts(cmd)
    }

    /// Keeps the host names, so that a later leader can name a server that it has never heard from.
    fn record_hosts(&mut self, cmd: &pb::MonitorCmd) -> Outcome<()> {
        for (server, host) in &cmd.server_hosts {
            if let Some(row) = self.db.get::<Servers>(&ServerId(*server))? {
                let row = pb::ServerRow { host: host.clone(), ..row };
                self.db.put::<Servers>(&ServerId(*server), &row)?;
            }
        }
        for (node, host) in &cmd.master_hosts {
            if let Some(row) = self.db.get::<Masters>(&NodeId(*node))? {
                let row = pb::MasterRow { host: host.clone(), ..row };
                self.db.put::<Masters>(&NodeId(*node), &row)?;
            }
        }
        Ok(())
    }

    /// The key is the minute of steady time, so that a jump of the clock thins out no samples.
    fn add_sample(&mut self, mut sample: pb::SampleRow) -> Outcome<()> {
        let last = self.counters.sampled_minute;
        let minute = last.max(self.counters.steady_ns() / MINUTE_NS);
        let before = self.db.get::<Samples>(&last)?.and_then(|row| row.load);
        sample.load.get_or_insert_default().add(&before.unwrap_or_default());
        self.db.put::<Samples>(&minute, &sample)?;
        self.counters.sampled_minute = minute;
        for (age, step) in THINNED {
            let from = last.saturating_sub(age) / step * step;
            let old = self.minutes(from, minute.saturating_sub(age))?;
            for pair in old.windows(2).filter(|pair| pair[0] / step == pair[1] / step) {
                self.db.delete::<Samples>(&pair[1])?;
            }
        }
        for old in self.minutes(0, minute.saturating_sub(SAMPLES_KEPT))? {
            self.db.delete::<Samples>(&old)?;
        }
        Ok(())
    }

    fn minutes(&self, from: u64, to: u64) -> Outcome<Vec<u64>> {
        let rows = self.db.range::<Samples>(&from, Some(&to));
        Ok(rows.map(|row| row.map(|(minute, _)| minute)).collect::<Result<_, _>>()?)
    }

    /// Begins or ends the maintenance of servers. ENOENT if one of them is unknown.
    pub fn maintain(&mut self, cmd: &pb::MaintainCmd) -> Outcome<()> {
        let mut rows = Vec::new();
        for server in &cmd.servers {
            rows.push(self.db.get::<Servers>(&ServerId(*server))?.ok_or(Errno::ENOENT)?);
        }
        let until = self.counters.steady_ns().saturating_add(cmd.for_ms.saturating_mul(1_000_000));
        for mut row in rows {
            row.maintained_until_ns = if cmd.for_ms == 0 { 0 } else { until };
            self.db.put::<Servers>(&ServerId(row.id), &row)?;
        }
        Ok(())
    }
}
