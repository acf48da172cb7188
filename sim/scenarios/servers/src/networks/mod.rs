//! Addresses change or mislead, and links are slow, drop large packets or double frames.

mod address_changes;
mod cloned_machines;
mod doubled_frames;
mod mutants;
mod slow_links;
mod slow_server;
mod wrong_addresses;
mod wrong_mtu;

use mooseng_sim_world::scenario::Subject;

/// The scenarios and planted bugs of this folder.
pub static SUBJECT: Subject = Subject {
    scenarios: &[
        doubled_frames::SCENARIO,
        address_changes::SCENARIO,
        cloned_machines::SCENARIO,
        cloned_machines::LEADER,
        wrong_addresses::SCENARIO,
        slow_links::MOUNTS,
        slow_links::SERVERS,
        slow_server::SCENARIO,
        slow_server::NEW_SERVER,
        slow_server::TWO_SERVERS,
        wrong_mtu::SCENARIO,
    ],
    planted: mutants::ALL,
    shares: &[],
};
