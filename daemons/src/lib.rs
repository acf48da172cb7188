//! The programs `mooseng`, `mooseng-master` and `mooseng-chunkserver`. The code of the fourth
//! binary of this package is in [`mooseng_mount`].
#![cfg(not(feature = "sim"))]
// Programs use files, processes and threads of the operating system directly.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod alone;
pub mod chunkserver;
pub mod cli;
pub mod dev;
pub mod import;
pub mod master;
pub mod nodes;
#[cfg(test)]
mod reference;
mod setup;
mod ui;
