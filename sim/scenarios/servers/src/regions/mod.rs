//! A cluster spans regions that are far apart, are cut off, or burn.

mod far_masters;
mod master_goes_alone;
mod mutants;
mod nearest_master;
mod region_burns;
pub mod region_chaos;
mod region_copies;
mod region_order;

use mooseng_sim_world::scenario::Subject;

/// The scenarios and planted bugs of this folder.
pub static SUBJECT: Subject = Subject {
    scenarios: &[
        far_masters::SCENARIO,
        region_chaos::SCENARIO,
        region_burns::SCENARIO,
        region_chaos::NAMES,
        region_copies::SCENARIO,
        region_copies::SLOW,
        region_order::SCENARIO,
        nearest_master::SCENARIO,
        master_goes_alone::SCENARIO,
    ],
    planted: mutants::ALL,
    shares: &[far_masters::PAUSES],
};
