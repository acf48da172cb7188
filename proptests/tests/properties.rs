//! Tests that gain nothing from the simulator, or need the real operating system. They form one
//! binary, so that the library is linked once and long tests run at the same time.
#![cfg(not(feature = "sim"))]

mod client_model;
mod cluster;
mod house;
mod keys;
mod labels;
mod library_model;
mod library_permissions;
mod local_directory;
mod namespace;
mod promises;
