//! This master as a member of its group: its data directory, its addresses, and what it does when
//! it has lost its files or its majority.

pub(super) mod alone;
pub(super) mod export;
pub(super) mod moves;
pub(super) mod probe;
pub(super) mod rejoin;
pub(super) mod restore;
pub(super) mod succession;
pub(super) mod superblock;
pub(super) mod survey;
