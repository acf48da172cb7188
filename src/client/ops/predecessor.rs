//! Ends the session of a mount process that has died. Other mounts wait 10 s or more for that
//! session's leases and locks, unless the next mount process on the same machine ends the session.

use crate::Client;
use crate::masters::MasterError;
use mooseng_core::errno::Errno;
use mooseng_core::pb;
use mooseng_core::seam::{self, Mono};
use mooseng_wire::calls;
use std::time::Duration;

impl Client {
    /// How long a new mount waits until the masters have ended the sessions of dead ones.
    pub const DEAD_SESSION_WAIT: Duration = Duration::from_secs(10);

    /// The nonce with which a later process can end this client's session. Each session has its
    /// own.
    pub fn session_nonce(&self) -> u64 {
        self.session.nonce()
    }

    /// Waits until the client has a session whose nonce differs from `known`, and returns that
    /// nonce.
    pub async fn next_session_nonce(&self, known: u64) -> u64 {
        self.session.next_nonce(known).await
    }

    /// Ends the session of a client whose process is dead. That client's uncommitted changes are
    /// lost anyway. Fails with EIO if the masters do not answer within 10 s.
    pub async fn end_dead_session(&self, nonce: u64) -> Result<(), Errno> {
        self.end_session_of(nonce, seam::now() + Client::DEAD_SESSION_WAIT).await
    }

    /// [`Client::end_dead_session`] for a background task: it waits for the masters until this
    /// client is shut down. A cut between regions can last longer than a new mount should wait.
    pub async fn end_dead_session_eventually(&self, nonce: u64) -> Result<(), Errno> {
        self.end_session_of(nonce, Mono(u64::MAX)).await
    }

    async fn end_session_of(&self, nonce: u64, until: Mono) -> Result<(), Errno> {
        let failed = |error: MasterError| {
            tracing::debug!(%error, "cannot end the session of a dead mount");
            Errno::EIO
        };
        // The masters find the session by its nonce. If they have forgotten the session, they open
        // a new one, and this function closes that instead.
        let host = "a dead mount".to_owned();
        let request = pb::OpenSessionRequest {
            client_nonce: nonce,
            host,
            leases: true,
            acls: true,
            epoch: self.masters.epoch(),
            resumes: None,
        };
        let found = self.masters.call::<calls::OpenSession>(&request, until).await;
        let found = found.map_err(failed)?;
        if found.errno != 0 {
            return Ok(());
        }
        let request = pb::CloseSessionRequest { session: found.session };
        let ended = self.masters.call::<calls::CloseSession>(&request, until).await;
        ended.map(drop).map_err(failed)
    }
}
