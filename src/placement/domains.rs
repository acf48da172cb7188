//! Failure domains (invariant A10). Each label of a server names one, such as `rack=a` or `room=2`,
//! and so does its machine. A chunk is *crowded* if moving one of its shards to another server
//! would lower the number of labels that its shards share pair by pair.
//!
//! That number falls with every move, so moves come to an end, and the shards then lie as evenly as
//! the servers allow.

use mooseng_core::guard;
use mooseng_core::ids::ServerId;
use mooseng_core::pb::{self, region_of};
use std::collections::BTreeMap;

/// What two shards on one server share. It is more than all labels that a shard can share with all
/// others.
const SAME_SERVER: usize = 1 << 16;

/// Where a server stands, in numbers, because audits compare servers for every chunk.
#[derive(Debug, PartialEq)]
struct Site {
    server: ServerId,
    /// `None` without the label `region=`.
    region: Option<usize>,
    /// The other labels. `rack=a` is another domain in each region.
    domains: Vec<usize>,
}

impl Site {
    fn shared_with(&self, other: &Site) -> usize {
        if self.server == other.server {
            return SAME_SERVER;
        }
        let domains = self.domains.iter().filter(|domain| other.domains.contains(domain));
        domains.count() + usize::from(self.region.is_some() && self.region == other.region)
    }
}

/// The labels of each of these servers, and further ones for those that share their machine with
/// some others: the same host in their address, or the same kernel.
pub fn domain_labels(rows: &[pb::ServerRow]) -> Vec<Vec<String>> {
    fn machine(row: &pb::ServerRow) -> [(&str, &str); 2] {
        [
            ("host", row.address.rsplit_once(':').map_or("", |(host, _)| host)),
            ("kernel", &row.machine),
        ]
    }
    let mut sharers = BTreeMap::<_, usize>::new();
    rows.iter().flat_map(machine).for_each(|name| *sharers.entry(name).or_default() += 1);
    let labels = |row| {
        let is_shared = |it: &(&str, &str)| {
            guard!(MACHINE_IS_NO_DOMAIN, !it.1.is_empty() && (2..rows.len()).contains(&sharers[it]))
        };
        let shared = machine(row).into_iter().filter(is_shared);
        row.labels
            .iter()
            .cloned()
            .chain(shared.map(|(name, value)| format!("({name})={value}")))
            .collect()
    };
    rows.iter().map(labels).collect()
}

/// The failure domains of all servers.
#[derive(Debug, Default, PartialEq)]
pub struct Domains(BTreeMap<ServerId, Site>);

impl Domains {
    /// The domains of servers with these labels.
    pub fn new<'a>(servers: impl Iterator<Item = (ServerId, &'a [String])>) -> Domains {
        let mut numbers = BTreeMap::new();
        let mut number = |name: [&'a str; 3]| {
            let next = numbers.len();
            *numbers.entry(name).or_insert(next)
        };
        let site = |(server, labels): (ServerId, &'a [String])| {
            let region = region_of(labels);
            let pairs = labels.iter().map(|label| label.split_once('=').unwrap_or(("", label)));
            let pairs = pairs.map(|(name, value)| [region, name.trim(), value.trim()]);
            let pairs = pairs.filter(|[_, name, value]| *name != "region" && !value.is_empty());
            let mut domains: Vec<usize> = pairs.map(&mut number).collect();
            domains.sort_unstable();
            domains.dedup();
            let region = (!region.is_empty()).then(|| number([region, "", ""]));
            (server, Site { server, region, domains })
        };
        Domains(servers.map(site).collect())
    }

    /// The domains of these servers.
    pub fn of(servers: &BTreeMap<ServerId, super::ServerView>) -> Domains {
        Domains::new(servers.iter().map(|(server, view)| (*server, &view.labels[..])))
    }

    /// How many labels `server` shares with the servers `placed`, each of them counted by itself.
    pub(super) fn shared(&self, server: ServerId, placed: &[ServerId]) -> usize {
        let Some(site) = self.0.get(&server) else { return 0 };
        let others = placed.iter().filter_map(|other| self.0.get(other));
        others.map(|other| site.shared_with(other)).sum()
    }

    /// The replica whose move to a server that passes `can_take` spreads the chunk best; `None` if
    /// no move spreads it. A shard stays in its region, which the policy of its class has chosen,
    /// unless it shares its server.
    pub(super) fn crowded<'a>(
        &self,
        chunk: &'a pb::Chunk,
        can_take: impl Fn(ServerId) -> bool,
    ) -> Option<&'a pb::Replica> {
        let site_of =
            |replica: &'a pb::Replica| Some((replica, self.0.get(&ServerId(replica.server))?));
        let placed: Vec<(&pb::Replica, &Site)> =
            chunk.replicas.iter().filter_map(site_of).collect();
        let with_all =
            |site: &Site| placed.iter().map(|(_, one)| site.shared_with(one)).sum::<usize>();
        let mut movable: Vec<_> =
            placed.iter().map(|(one, site)| (*one, *site, with_all(site) - SAME_SERVER)).collect();
        // Most chunks end here: what their shards share is their region at most.
        movable.retain(|(_, site, shared)| {
            let in_region =
                |(_, one): &&(_, &Site)| one.region.is_some() && one.region == site.region;
            *shared > placed.iter().filter(in_region).count().saturating_sub(1)
        });
        if movable.is_empty() {
            return None;
        }
        let is_free = |target: &&Site| chunk.stored().all(|one| one.server != target.server.get());
        let mut best = (0, None);
        for target in self.0.values().filter(is_free) {
            let there = with_all(target);
            for (replica, site, shared) in &movable {
                let gain = shared.saturating_sub(there - target.shared_with(site));
                let may_go = target.region == site.region || *shared >= SAME_SERVER;
                if gain > best.0 && may_go && can_take(target.server) {
                    best = (gain, Some(*replica));
                }
            }
        }
        best.1
    }
}
