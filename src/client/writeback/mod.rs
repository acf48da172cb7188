//! Write-back: stores the dirty bytes of files, and commits them.

pub mod commit;
pub mod flights;
