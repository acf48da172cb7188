//! The simulator: all scenarios, for the program `mooseng-sim` and the test suite.
#![cfg(feature = "sim")]

pub mod scenarios;
