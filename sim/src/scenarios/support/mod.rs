//! The parts that scenarios share. Many scenarios begin with a calm day (`calm_day`), and use the
//! calls of `files`.

pub(super) mod calm_day;
pub(super) mod files;
pub(super) mod region_steps;
pub(super) mod strikes;
