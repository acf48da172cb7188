//! Finds the masters' gRPC services, and sends a call to one after the other.

use super::channel::{self, CONNECT, Login, TOOL};
use crate::generated::admin_client::AdminClient;
use mooseng_core::backoff::Backoff;
use mooseng_core::limits::Limits;
use mooseng_core::pb;
use mooseng_core::seam::{BoxFuture, Mono, Mutex, now};
use mooseng_core::trust::Trust;
use mooseng_core::trust::credential::Place;
use mooseng_process::config::{self, Config, address};
use mooseng_process::credentials;
use mooseng_process::fail::Fail;
use mooseng_wire::{Pool, Role};
use std::any::Any;
use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

/// How often a call is tried at all masters.
const ROUNDS: usize = 5;
/// Pause after the first round. The pauses have jitter, because all gateways and CSI nodes lose the
/// leader at the same moment.
const FIRST_PAUSE: Duration = Duration::from_millis(400);
/// Longest pause between two rounds. All pauses together last at least 1.6 s, which is longer than
/// an election.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Remedy for a wrong port.
const USUAL_PORT: &str = "masters listen on port 9420 by default";

/// A connection to one master's gRPC service.
pub(super) type Client = AdminClient<Channel>;

/// A reply of any call. With one type for all calls, the search for a master is compiled only once.
type AnyReply = Box<dyn Any + Send>;
/// Sends a call over one connection.
type Sending<'a> = dyn Fn(Client) -> BoxFuture<'static, Result<AnyReply, Status>> + Sync + 'a;

fn erase<T: Send + 'static>(
    call: impl Future<Output = Result<Response<T>, Status>> + Send + 'static,
) -> BoxFuture<'static, Result<AnyReply, Status>> {
    Box::pin(async move { Ok(Box::new(call.await?.into_inner()) as AnyReply) })
}

fn restore<T: 'static>(reply: AnyReply) -> T {
    *reply.downcast().expect("the reply of the call that was sent")
}

/// What the user has said about the cluster to call. All of it may be left out.
#[derive(Clone, Default)]
pub struct Locator {
    /// Addresses of masters, as typed.
    pub masters: Vec<String>,
    /// Addresses of gRPC services to ask instead of those of `masters`, as typed.
    pub grpc: Vec<String>,
    /// The configuration file.
    pub config: Option<PathBuf>,
    /// The file of an administrator's credential.
    pub credential: Option<PathBuf>,
    /// A call that the masters refuse fails, and does not wait for an administrator.
    pub no_wait: bool,
    /// For a program that makes many calls, each of which can be repeated.
    pub kept: Option<Kept>,
}

/// The connection of the last call, and until when further calls use it. Handshakes cost several
/// times as much as a call.
pub type Kept = Arc<Mutex<Option<(Client, Mono)>>>;
/// After this time a new credential counts, and new calls avoid a master that has gone silent.
const KEPT_FOR: Duration = Duration::from_secs(2);

impl Locator {
    pub(super) fn load(&self) -> Result<Config, Fail> {
        Config::load(self.config.as_deref())
    }

    /// The masters that the user or the configuration names. Calls about a path of a mount find
    /// them with [`Locator::resolve`].
    pub fn connect(&self) -> Result<Masters, Fail> {
        let config = self.load()?;
        let mut masters = config.masters_or(&self.masters)?;
        let of_daemon =
            self.is_about_this_machine().then(|| daemon_credential(&config.node)).flatten();
        if let Some(own) = &of_daemon {
            // The daemon also knows the masters that have joined since the file was written. A master
            // of this machine comes first, because it lets this user do everything.
            let mut roster = own.roster().clone();
            roster.masters.sort_by_key(|master| master.key != own.key());
            let listed = roster.addresses();
            masters.retain(|master| !listed.contains(master));
            masters.splice(..0, listed);
        }
        // The package's configuration names 127.0.0.1, also on a machine that has no master.
        if let Some(path) = self.credential_file(&config).filter(|_| self.masters.is_empty()) {
            masters = credentials::load(&path)?.1.roster().addresses_after(masters);
        }
        let mut found = Masters { kept: self.kept.clone(), ..self.connect_to(masters)? };
        found.login.get_mut().of_daemon = of_daemon;
        Ok(found)
    }

    /// Whether the user has named no cluster, and so means the one to which this machine belongs.
    pub(super) fn is_about_this_machine(&self) -> bool {
        self.masters.is_empty()
            && self.grpc.is_empty()
            && self.credential.is_none()
            && std::env::var_os("MOOSENG_CLUSTER__MASTERS").is_none()
    }

    /// The credential of an administrator or a reader that the user or the configuration names.
    pub(super) fn credential_file(&self, config: &Config) -> Option<PathBuf> {
        // The configuration may name the credential of this machine's mounts.
        let is_own = |path: &PathBuf| {
            credentials::load(path).is_ok_and(|(_, found)| found.role() == pb::NodeRole::Tool)
        };
        self.credential.clone().or(config.cluster.credential.clone().filter(is_own))
    }

    /// These masters, or those of the credential if there are none.
    pub(super) fn connect_to(&self, mut masters: Vec<String>) -> Result<Masters, Fail> {
        let services = address::list(&self.grpc, address::GRPC_PORT)?;
        let config = self.load()?;
        let Config { cluster, node, .. } = &config;
        let Some(path) = self.credential_file(&config) else {
            let found = Masters::new(&services, &masters)?.with_survivor(&cluster.survivor);
            return Ok(Masters { local: local_service(node), no_wait: self.no_wait, ..found });
        };
        let (place, credential) = credentials::load(&path)?;
        if masters.is_empty() {
            masters = credential.roster().addresses();
        }
        Masters::new(&services, &masters)?.with_survivor(&cluster.survivor).with_credential(place)
    }
}

/// The credential of this machine's master, or else that of its chunkserver.
pub fn daemon_credential(node: &config::Node) -> Option<pb::Credential> {
    credentials::of_daemon(node.data_dir.as_slice())
        .or_else(|| credentials::of_daemon(&node.data_dirs))
}

/// Where a master with this configuration has its gRPC service.
fn local_service(node: &config::Node) -> Option<String> {
    let listen = address::parse(
        node.listen.as_deref().unwrap_or(config::MASTER_LISTEN),
        address::MASTER_PORT,
    )
    .ok()?;
    match &node.grpc {
        Some(typed) => address::parse(typed, address::port_of(&listen).saturating_add(1)).ok(),
        None => address::grpc_of(&listen).ok(),
    }
}

/// The gRPC services of a cluster's masters. Each of them can carry out every call.
pub struct Masters {
    services: Vec<Service>,
    /// The service of a master on this machine, if there is one. It may belong to another cluster.
    local: Option<String>,
    no_wait: bool,
    kept: Option<Kept>,
    login: tokio::sync::Mutex<Login>,
}

/// Why the masters refuse this user.
pub(super) struct Refused(String);

/// A master's gRPC service.
struct Service {
    /// The master's own address, if the user named that instead of the service's address.
    master: Option<String>,
    /// The service's address.
    grpc: String,
}

/// Why a master did not carry out a call.
struct Failure {
    line: String,
    /// A master answered with an error, so its address is right.
    answered: bool,
}

impl Masters {
    /// Uses the gRPC addresses in `services`. If there are none, uses the services of `masters`,
    /// and if there are no `masters` either, that of a master at the default address on this
    /// machine, then those of the cluster that this user has made or changed last.
    pub fn new(services: &[String], masters: &[String]) -> Result<Masters, Fail> {
        let mut login = Login::default();
        if !services.is_empty() {
            login.masters = masters.to_vec();
            let named = |grpc: &String| Service { master: None, grpc: grpc.clone() };
            return Ok(Masters::with_login(services.iter().map(named).collect(), login));
        }
        let mut masters = masters.to_vec();
        if masters.is_empty() {
            masters.push(config::MASTER_LISTEN.to_owned());
            masters.extend(credentials::latest_masters().unwrap_or_default());
            masters.dedup();
        }
        login.masters.clone_from(&masters);
        let of_master = |master: &String| -> Result<Service, Fail> {
            Ok(Service { master: Some(master.clone()), grpc: address::grpc_of(master)? })
        };
        Ok(Masters::with_login(masters.iter().map(of_master).collect::<Result<_, _>>()?, login))
    }

    fn with_login(services: Vec<Service>, login: Login) -> Masters {
        Masters { services, local: None, no_wait: false, kept: None, login: login.into() }
    }

    /// Follows the master with this short key if it has gone on alone.
    fn with_survivor(mut self, key: &str) -> Masters {
        key.trim().clone_into(&mut self.login.get_mut().survivor);
        self
    }

    /// Calls with this credential and no other.
    fn with_credential(mut self, place: Place) -> Result<Masters, Fail> {
        self.login.get_mut().name(place)?;
        Ok(self)
    }

    /// Brings the credential up to date after a command has changed the masters or their root.
    pub fn update_credential(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.login.lock().await.update().await;
        })
    }

    /// The addresses of the masters in the credential that the last call has used.
    pub async fn listed_masters(&self) -> Vec<String> {
        self.login.lock().await.listed_masters()
    }

    /// Also tries these masters, after the others. Does nothing if the user named gRPC services,
    /// because the masters' own addresses may then be unreachable.
    pub fn or_else(mut self, masters: &[String]) -> Masters {
        if self.services.iter().any(|service| service.master.is_none()) {
            return self;
        }
        for master in masters {
            let Ok(grpc) = address::grpc_of(master) else { continue };
            if self.services.iter().all(|service| service.grpc != grpc) {
                self.services.push(Service { master: Some(master.clone()), grpc });
                self.login.get_mut().masters.push(master.clone());
            }
        }
        self
    }

    /// Makes a call about identity, volumes or exports.
    pub async fn access(&self, kind: pb::access_request::Kind) -> Result<pb::AccessReply, Fail> {
        let request = pb::AccessRequest { kind: Some(kind) };
        self.call(request, method!(access)).await
    }

    /// All admitted keys, exports and volumes.
    pub(super) async fn list_access(&self) -> Result<pb::AccessReply, Fail> {
        use pb::access_request::Kind;
        let mut all = pb::AccessReply::default();
        loop {
            let page = match self
                .access(Kind::ListPage(pb::Page { from: all.next, ..Default::default() }))
                .await
            {
                // The masters before 0.4.0 know no pages.
                Err(fail) if fail.refusal == Some(Code::InvalidArgument) => {
                    return self.access(Kind::List(pb::EmptyRow {})).await;
                }
                page => page?,
            };
            all.parties.extend(page.parties);
            all.exports.extend(page.exports);
            all.volumes.extend(page.volumes);
            all.next = page.next;
            if all.next.is_empty() {
                return Ok(all);
            }
        }
    }

    /// Whether the user has named one of these masters.
    pub(super) fn names_any(&self, masters: &[String]) -> bool {
        self.services.iter().any(|it| {
            masters.iter().any(|one| address::grpc_of(one).is_ok_and(|grpc| grpc == it.grpc))
        })
    }

    /// [`Masters::ask`], and if the masters refuse this user, waits until an administrator admits
    /// the program.
    pub(super) async fn call<R: Clone + Sync, T: Send + 'static, F>(
        &self,
        request: R,
        send: impl Fn(Client, R) -> F + Sync,
    ) -> Result<T, Fail>
    where
        F: Future<Output = Result<Response<T>, Status>> + Send + 'static,
    {
        self.call_any(&|to| erase(send(to, request.clone()))).await.map(restore)
    }

    /// Boxed, so that the crates that await a call do not compile this code again.
    fn call_any<'a>(&'a self, send: &'a Sending<'_>) -> BoxFuture<'a, Result<AnyReply, Fail>> {
        Box::pin(async move {
            let kept = self.kept.as_ref().and_then(|it| it.lock().clone());
            if let Some((client, _)) = kept.filter(|(_, until)| now() < *until)
                && let Ok(reply) = send(client).await
            {
                return Ok(reply);
            }
            loop {
                match self.ask_any(send).await? {
                    Ok(reply) => return Ok(reply),
                    Err(Refused(why)) if self.no_wait => return Err(Fail::new(why)),
                    Err(Refused(why)) => self.login.lock().await.wait_for_admission(why).await?,
                }
            }
        })
    }

    /// Sends a request to one master after the other until one carries it out. If they refuse this
    /// user, it also tries a master of their cluster on this machine.
    pub(super) async fn ask<R: Clone + Sync, T: Send + 'static, F>(
        &self,
        request: R,
        send: impl Fn(Client, R) -> F + Sync,
    ) -> Result<Result<T, Refused>, Fail>
    where
        F: Future<Output = Result<Response<T>, Status>> + Send + 'static,
    {
        Ok(self.ask_any(&|to| erase(send(to, request.clone()))).await?.map(restore))
    }

    fn ask_any<'a>(
        &'a self,
        send: &'a Sending<'_>,
    ) -> BoxFuture<'a, Result<Result<AnyReply, Refused>, Fail>> {
        Box::pin(self.ask_in_rounds(send))
    }

    async fn ask_in_rounds(&self, send: &Sending<'_>) -> Result<Result<AnyReply, Refused>, Fail> {
        let mut last = Failure { line: String::new(), answered: true };
        let mut login = self.login.lock().await;
        let mut backoff = Backoff::new(FIRST_PAUSE, PAUSE_MAX).with_jitter();
        for round in 0..ROUNDS {
            if round > 0 {
                backoff.wait().await;
            }
            // What a master has said explains more than the silence of a later one.
            let mut said = None;
            let mut refusal = None;
            // During an upgrade a later master may know the call.
            let mut too_old = None;
            let mut has_shown = false;
            let own = login.own_master.clone().map(|grpc| Service { master: None, grpc });
            for Service { grpc, master } in own.iter().chain(&self.services) {
                let failed = |reason: &str, answered| {
                    let line = format!("the last one tried was {grpc}: {reason}");
                    Failure { line, answered }
                };
                let client = match login.connect(grpc, master.as_deref()).await {
                    Ok(channel) => Client::new(channel),
                    Err(error) => {
                        last = failed(&root_cause(&error), false);
                        continue;
                    }
                };
                match send(client.clone()).await {
                    Ok(reply) => {
                        self.kept.as_ref().map(|it| it.lock().replace((client, now() + KEPT_FOR)));
                        return Ok(Ok(reply));
                    }
                    // An error of the connection has a source. An error that the master returned
                    // has none.
                    Err(status) if status.source().is_some() => {
                        last = failed(&root_cause(&status), false);
                    }
                    Err(status) if may_succeed_later(status.code()) => {
                        said = Some(failed(status.message(), true));
                    }
                    Err(status) if status.code() == Code::Unauthenticated => {
                        said = Some(failed(status.message(), true));
                        has_shown |= login.refused()?;
                        refusal = Some((grpc, Refused(status.message().to_owned())));
                    }
                    Err(status) if status.code() == Code::Unimplemented => {
                        let line = format!(
                            "the master at {grpc} does not support this command: upgrade it"
                        );
                        too_old.get_or_insert(Status::unimplemented(line));
                    }
                    Err(status) => return Err(status.into()),
                }
            }
            if let Some((by, why)) = refusal.filter(|_| !has_shown) {
                let Some(local) = &self.local else { return Ok(Err(why)) };
                if !login.try_local(local, by).await {
                    return Ok(Err(why));
                }
            }
            if let Some(status) = too_old.filter(|_| said.is_none()) {
                return Err(status.into());
            }
            last = said.unwrap_or(last);
        }
        Err(self.failure(last).await)
    }

    async fn failure(&self, last: Failure) -> Fail {
        if last.answered {
            return Fail::new(format!(
                "no master could complete the request; {}; run `mooseng health` to see whether \
                 there is a leader",
                last.line
            ));
        }
        let wrong_port = self.wrong_port().await;
        let why =
            wrong_port.unwrap_or(format!("{}; specify a running master with --masters", last.line));
        Fail::new(format!("no master answered; {why}"))
    }

    /// Finds out whether the user named the port of another service of the cluster. That is a
    /// frequent mistake, and the error of the HTTP/2 client does not help to correct it.
    async fn wrong_port(&self) -> Option<String> {
        let unknown = Trust::fixed(pb::Credential::draw(pb::NodeRole::Tool));
        let pool = Pool::with_trust(TOOL, Arc::new(Limits::production()), unknown);
        let mut found = None;
        for Service { master, grpc } in &self.services {
            let named = master.as_ref().unwrap_or(grpc);
            if is_grpc(grpc).await {
                continue;
            } else if let Ok(peer) = pool.identify(named, CONNECT).await {
                found = wrong_service(named, master.is_some(), peer.identity.role);
            } else if master.is_some() && is_grpc(named).await {
                found = Some(format!("{named} is a master's gRPC service: specify it with --grpc"));
            } else if master.is_some() && pool.identify(grpc, CONNECT).await.is_ok() {
                // Where the gRPC service was expected, a master or chunkserver has its own port.
                found = Some(format!("{named} is not a master's main port: {USUAL_PORT}"));
            }
            if found.is_some() {
                break;
            }
        }
        pool.close();
        found
    }
}

/// Whether a master's gRPC service answers at this address.
async fn is_grpc(address: &str) -> bool {
    let Ok(mut client) = channel::clear(address).await.map(Client::new) else { return false };
    client.health(pb::HealthRequest {}).await.is_ok()
}

/// The remedy if a node of this role answers at `named`, an address that the user gave with
/// --masters (`as_master`) or with --grpc.
fn wrong_service(named: &str, as_master: bool, role: Role) -> Option<String> {
    let grpc = address::grpc_of(named).unwrap_or_default();
    match role {
        Role::Chunkserver => {
            Some(format!("{named} is a chunkserver's port, not a master's: {USUAL_PORT}"))
        }
        Role::Master if as_master => Some(format!(
            "a master is running at {named}, but there is no gRPC service at {grpc}: specify the \
             service's address with --grpc; if the master is starting or rebuilding its metadata \
             database, see its log"
        )),
        Role::Master => Some(format!(
            "{named} is a master's main port: specify it with --masters, or specify its gRPC \
             service, {grpc}, with --grpc"
        )),
        Role::Client | Role::Tool => None,
    }
}

/// Whether the call may succeed at another master, or at this one a little later.
fn may_succeed_later(code: Code) -> bool {
    matches!(code, Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown)
}

/// The innermost reason of an error. The outermost one only says "transport error".
fn root_cause(error: &dyn Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}
