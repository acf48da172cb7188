//! The calls of a mount: the methods of [`Client`](super::Client), by subject.

pub mod acls;
pub mod appends;
pub mod attributes;
pub mod cloning;
pub mod closing;
pub mod commands;
pub mod creating;
pub(super) mod far_shares;
pub mod listing;
pub mod locks;
pub mod moving;
pub mod names;
pub mod opening;
pub mod page_reads;
pub mod predecessor;
pub mod reach;
pub mod read;
pub mod resize;
pub mod return_leases;
pub mod rights;
pub mod successors;
pub mod syncing;
pub mod write;
pub mod xattrs;
