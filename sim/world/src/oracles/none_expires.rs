//! O7: the masters give up no machine that goes on sending.

use super::Applies;
use crate::failure::{Oracle, violation};
use crate::world::Frames;
use mooseng_core::pb::{ServerState, proposal::Kind};
use mooseng_raft::{Applied, Taken};
use std::sync::Arc;

/// An oracle for runs in which every client and chunkserver goes on sending. O7: the masters expire
/// no session and declare no server dead.
pub struct NoneExpires(pub Arc<Frames>);

impl Applies for NoneExpires {
    fn applied(&self, node: &str, applied: &Applied<'_>) {
        let Taken::Command(command, _) = applied.what else { return };
        if self.0.is_quiet() {
            return;
        }
        for proposal in &command.proposals {
            match &proposal.kind {
                Some(Kind::EndSession(end)) if end.expired => {
                    let session = end.session;
                    violation(
                        Oracle::Availability,
                        format!("{node}: session {session} expires, although its client sends"),
                    );
                }
                Some(Kind::ServerState(row)) if row.state() == ServerState::Dead => {
                    let server = row.server;
                    violation(
                        Oracle::Availability,
                        format!("{node}: server {server} is declared dead, although it sends"),
                    );
                }
                _ => {}
            }
        }
    }
}
