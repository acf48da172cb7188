//! Keys, tokens and the rights of exports, and machines that do not have them.

mod acls;
mod export_rights;
mod foreign_cluster;
mod identity_chaos;
mod invitations;
mod lost_master_key;
mod mutants;
mod old_keys;

use mooseng_sim_world::scenario::Subject;

/// The scenarios and planted bugs of this folder.
pub static SUBJECT: Subject = Subject {
    scenarios: &[
        acls::SCENARIO,
        foreign_cluster::SCENARIO,
        identity_chaos::SCENARIO,
        export_rights::SCENARIO,
        old_keys::SCENARIO,
        invitations::SCENARIO,
        lost_master_key::SCENARIO,
    ],
    planted: mutants::ALL,
    shares: &[],
};
