//! Identity: `gate` judges each caller, and `authority` keeps the cluster's root, roster and ticket
//! keys.

pub(super) mod authority;
pub(super) mod gate;
pub(super) mod reach;
