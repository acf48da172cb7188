//! The warning about a cluster that does not authenticate its callers.

use mooseng_core::trust::{Stage, Trust};

/// Logs one line if strangers can use the cluster.
pub fn warn_if_open(trust: &Trust) {
    let (state, command) = match trust.stage() {
        _ if trust.is_enforced() => return,
        Stage::Member => ("still accepts plaintext requests", "enforce"),
        _ => ("has no certificate authority yet", "create"),
    };
    tracing::warn!(
        "the cluster {state}, so any process that can reach it can read and modify everything: \
         run `mooseng ca {command}`"
    );
}
