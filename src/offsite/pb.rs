//! The messages of `proto/store.proto`.

#![allow(missing_docs, clippy::all)]

include!("generated/messages.rs");
