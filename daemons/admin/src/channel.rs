//! Connects to a master's gRPC service: with TLS if this user has an administrator's credential or
//! can read that of a daemon on this machine, otherwise in clear.

use crate::generated::admin_client::AdminClient;
use hyper_util::rt::TokioIo;
use mooseng_admission::{Admission, Keeper, Process, Shelf, master_credential};
use mooseng_core::limits::Limits;
use mooseng_core::pb::DIRECTORY_HEADER;
use mooseng_core::pb::{Credential, HealthRequest, NodeRole};
use mooseng_core::trust::Proof;
use mooseng_core::trust::credential::Place;
use mooseng_process::credentials;
use mooseng_process::fail::Fail;
use mooseng_wire::{Identity, Role, tls};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};

/// Longest wait for the connection to one master, and again for its handshake.
pub(super) const CONNECT: Duration = Duration::from_secs(2);
/// Longest wait for the answer to one call.
const CALL: Duration = Duration::from_secs(30);
/// How this program introduces itself.
pub(super) const TOOL: Identity =
    Identity { cluster: None, role: Role::Tool, node: 0, incarnation: 0 };

/// The credential with which this program calls.
#[derive(Default)]
pub(super) struct Login {
    /// The masters' own addresses.
    pub masters: Vec<String>,
    /// `[cluster] survivor`
    pub survivor: String,
    /// The service of a master on this machine whose credential this user can read, once another
    /// master has refused it.
    pub own_master: Option<String>,
    /// The credential of a daemon on this machine, until the masters refuse it for a call.
    pub of_daemon: Option<Credential>,
    keeper: Option<Keeper>,
    /// The user has named the credential, so the program uses no other and never talks in clear.
    is_named: bool,
    /// The masters have refused the credential that the program found by itself.
    is_refused: bool,
}

impl Login {
    fn keeper(&self, admission: Admission) -> Result<Keeper, String> {
        // The masters decide what the key of an export may administer.
        let given = admission.credential.as_ref().and_then(|place| place.load().ok().flatten());
        let role = if given.is_some_and(|it| it.role() == NodeRole::Client) {
            Role::Client
        } else {
            Role::Tool
        };
        Keeper::load(
            admission,
            Process::new(
                Identity { role, ..TOOL },
                self.masters.clone(),
                Arc::new(Limits::production()),
            ),
        )
    }

    fn take(&mut self, place: Place) -> Result<(), String> {
        self.keeper = Some(self.keeper(Admission {
            credential: Some(place),
            survivor: mooseng_admission::Survivor::new(&self.survivor),
            ..Admission::default()
        })?);
        Ok(())
    }

    /// Uses this credential and no other.
    pub fn name(&mut self, place: Place) -> Result<(), Fail> {
        self.is_named = true;
        self.take(place).map_err(Fail::new)
    }

    /// Brings the credential up to date after the masters or their root have changed.
    pub async fn update(&mut self) {
        if let Some(keeper) = &mut self.keeper {
            keeper.pool().trust().heard(u64::MAX);
            let _ = keeper.step().await;
        }
    }

    /// The addresses of the masters that the credential lists.
    pub fn listed_masters(&self) -> Vec<String> {
        let listed = |keeper: &Keeper| keeper.pool().trust().credential().roster().addresses();
        self.keeper.as_ref().map(listed).unwrap_or_default()
    }

    /// The masters want another credential than the program has shown. Returns whether it has shown
    /// one; then it goes on without.
    pub fn refused(&mut self) -> Result<bool, Fail> {
        if self
            .keeper
            .as_ref()
            .is_some_and(|it| it.pool().trust().credential().role() == NodeRole::Client)
        {
            return Err(Fail::new(
                "this is a client credential, or it was revoked: use an administrator's \
                 credential, or the credential of an export with --manage",
            ));
        } else if self.is_named {
            return Err(Fail::new("this credential was revoked: use a different one"));
        }
        self.is_refused = true;
        Ok(self.keeper.take().is_some() || self.of_daemon.take().is_some())
    }

    /// Takes the service `local` as the [`Login::own_master`] if it belongs to the cluster of the
    /// service `refusing`. Returns whether there is now a master that was not tried yet.
    pub async fn try_local(&mut self, local: &str, refusing: &str) -> bool {
        let Ok((_, Some(own))) = clear_with_credential(local).await else { return false };
        let is_ours = identify(local).await.is_some_and(|shown| shown.key == own.key())
            && identify(refusing).await.is_some_and(|shown| own.roster().has_key(&shown.key));
        is_ours && self.own_master.replace(local.to_owned()).is_none()
    }

    /// Prints a code, and waits until an administrator admits the program.
    pub async fn wait_for_admission(&mut self, why: String) -> Result<(), Fail> {
        if self.masters.is_empty() {
            return Err(Fail::new(why));
        }
        let usual = credentials::admission("mooseng", &self.survivor);
        let announce = Arc::new(move |code: &str| {
            eprintln!("note: {why}");
            (usual.announce)(code);
        });
        let mut keeper = self.keeper(Admission { announce, ..usual }).map_err(Fail::new)?;
        keeper.enter(CONNECT).await.map_err(Fail::new)?;
        self.keeper = Some(keeper);
        self.is_named = true;
        Ok(())
    }

    /// Connects to the service at `grpc`, which belongs to the master at `master` if that is known.
    pub async fn connect(&mut self, grpc: &str, master: Option<&str>) -> io::Result<Channel> {
        if self.keeper.is_none() && !self.is_refused {
            self.look_for_credential(grpc, master).await?;
        }
        let Some(keeper) = &mut self.keeper else {
            return match &self.of_daemon {
                Some(own) => as_daemon(grpc, own).await,
                None => without_credential(grpc).await,
            };
        };
        if !keeper.pool().trust().is_usable() {
            // `mooseng status` must also work while no majority of the masters answers.
            let _ = keeper.step().await;
        }
        let own = keeper.pool().trust().credential();
        let stream = dial(grpc).await?;
        let may_be_clear =
            !self.is_named && (tls::is_one_machine(&stream) || !own.roster().enforced);
        match tokio::time::timeout(CONNECT, tls::connect(stream, &own, tls::GRPC)).await? {
            Ok((stream, proof)) if own.roster().has_key(&proof.key) => {
                channel(grpc, Box::new(stream)).await
            }
            _ if may_be_clear => without_credential(grpc).await,
            Ok(_) => Err(io::Error::other(
                "the master's identity key is not listed in the credential; if the cluster was \
                 recreated, remove the old credential",
            )),
            Err(error) => Err(error),
        }
    }

    /// Asks the master for its certificate, to find this user's credential for its cluster.
    async fn look_for_credential(&mut self, grpc: &str, master: Option<&str>) -> io::Result<()> {
        let stream = dial(grpc).await?;
        let unknown = Credential::draw(NodeRole::Tool);
        let master = master.filter(|_| !tls::is_one_machine(&stream));
        let shown =
            tokio::time::timeout(CONNECT, tls::connect(stream, &unknown, tls::GRPC)).await?;
        let proof = shown.ok().map(|(_, proof)| proof);
        match Shelf::of_user().and_then(|shelf| shelf.find(NodeRole::Tool, proof.as_ref(), master))
        {
            Some((place, _)) => self.take(place).map_err(io::Error::other),
            None => Ok(()),
        }
    }
}

async fn dial(address: &str) -> io::Result<TcpStream> {
    let stream = tokio::time::timeout(CONNECT, TcpStream::connect(address)).await??;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// What the service at this address proves about itself.
async fn identify(address: &str) -> Option<Proof> {
    let stream = dial(address).await.ok()?;
    let unknown = Credential::draw(NodeRole::Tool);
    let shake = tokio::time::timeout(CONNECT, tls::connect(stream, &unknown, tls::GRPC));
    Some(shake.await.ok()?.ok()?.1)
}

/// Connects in clear. Also returns the master's own credential if this user can read it.
async fn clear_with_credential(address: &str) -> io::Result<(Channel, Option<Credential>)> {
    let stream = dial(address).await?;
    let is_here = tls::is_one_machine(&stream);
    let clear = channel(address, Box::new(stream)).await?;
    if !is_here {
        return Ok((clear, None));
    }
    let health = AdminClient::new(clear.clone()).health(HealthRequest {}).await;
    let directory =
        health.ok().and_then(|reply| reply.metadata().get_bin(DIRECTORY_HEADER)?.to_bytes().ok());
    Ok((clear, directory.and_then(|directory| master_credential(&directory))))
}

/// Connects with the master's own credential if this user can read it, otherwise in clear.
async fn without_credential(address: &str) -> io::Result<Channel> {
    let (clear, own) = clear_with_credential(address).await?;
    let Some(own) = own else { return Ok(clear) };
    let shake = tls::connect(dial(address).await?, &own, tls::GRPC);
    match tokio::time::timeout(CONNECT, shake).await? {
        Ok((stream, proof)) if proof.key == own.key() => channel(address, Box::new(stream)).await,
        // The listener has named the directory of another master. The handshake's signature is of
        // no use to it.
        _ => Ok(clear),
    }
}

/// Connects with a daemon's credential. The daemon keeps that file up to date, so this program never
/// writes it.
async fn as_daemon(address: &str, own: &Credential) -> io::Result<Channel> {
    let shake = tls::connect(dial(address).await?, own, tls::GRPC);
    match tokio::time::timeout(CONNECT, shake).await? {
        Ok((stream, proof)) if own.roster().has_key(&proof.key) => {
            channel(address, Box::new(stream)).await
        }
        _ => without_credential(address).await,
    }
}

/// Connects without TLS.
pub(super) async fn clear(address: &str) -> io::Result<Channel> {
    channel(address, Box::new(dial(address).await?)).await
}

async fn channel(address: &str, stream: Box<dyn tls::Io>) -> io::Result<Channel> {
    let mut stream = Some(TokioIo::new(stream));
    let once = tower::service_fn(move |_| {
        std::future::ready(
            stream.take().ok_or_else(|| io::Error::other("the connection was closed")),
        )
    });
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(io::Error::other)?;
    endpoint.timeout(CALL).connect_with_connector(once).await.map_err(io::Error::other)
}
