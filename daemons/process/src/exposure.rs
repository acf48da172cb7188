//! The warning about a cluster that does not authenticate its callers.

use mooseng_core::trust::{Stage, Trust};

/// Logs one line if strangers can use the cluster.
pub fn warn_if_open(trust: &Trust) {
    let (state, command) = match trust.stage() {
        _ if trust.is_enforced() => return,
        Stage::Member => ("still takes calls in clear", "enforce"),
        _ => ("has no identity yet", "create"),
    };
    tracing::warn!(
        "the cluster {state}, so every process that reaches it can read and change everything: \
         run `mooseng ca {command}`"
    );
}
