//! The machines of clients, and how their processes mount the cluster.

use super::{CLUSTER, client_ip, master_addresses};
use crate::failure::{Oracle, stuck};
use crate::world::{NodeContext, NodeSpec, Role, World};
use mooseng_admission::Admission;
use mooseng_client::{Client, ClientConfig};
use mooseng_core::{pb, seam};
use std::future::pending;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::mpsc;

/// How often the session of a mount is remembered for the next process.
const REMEMBERED_EVERY: Duration = Duration::from_millis(50);

/// Adds a client's machine. Its process runs `main`, which is given the configuration with which to
/// mount the cluster.
pub fn mount(
    world: &Arc<World>,
    number: u32,
    main: impl Fn(NodeContext, ClientConfig) -> Pin<Box<dyn Future<Output = ()>>>
    + Send
    + Sync
    + 'static,
) {
    let config = ClientConfig {
        masters: master_addresses(world.options.masters),
        cluster: Some(CLUSTER),
        host: format!("c{number}"),
        limits: world.limits(),
    };
    world.add_node(NodeSpec {
        name: config.host.clone(),
        role: Role::Client,
        ip: client_ip(number),
        disks: vec![],
        start: Arc::new(move |context| main(context, config.clone())),
    });
}

/// A task of a client's machine. The machine keeps running when the task has ended.
pub struct Errand(mpsc::Receiver<()>);

/// Adds a client's machine that carries out the task `main` once. The machine keeps the value that
/// `main` returns, so a mount in this value stays mounted.
pub fn errand<F: Future + 'static>(
    world: &Arc<World>,
    number: u32,
    main: impl Fn(NodeContext, ClientConfig) -> F + Send + Sync + 'static,
) -> Errand {
    let (done, finished) = mpsc::channel(1);
    mount(world, number, move |context, config| {
        let work = main(context, config);
        let done = done.clone();
        Box::pin(async move {
            let _mount = work.await;
            let _ = done.send(()).await;
            pending().await
        })
    });
    Errand(finished)
}

impl Errand {
    /// O7: the task ends within `bound`. If it does not, the failure's message begins with `what`.
    pub async fn ends(mut self, bound: Duration, what: &str) {
        if tokio::time::timeout(bound, self.0.recv()).await.is_err() {
            stuck(Oracle::Availability, format!("{what} within {bound:?}"));
        }
    }
}

/// Mounts the cluster, and tries again until that succeeds. Then ends the sessions of mounts that
/// have died on this machine.
pub async fn connect(context: &NodeContext, config: &ClientConfig) -> Arc<Client> {
    connect_to(context, config, "").await
}

/// The same for the open export with this name.
pub async fn connect_to(context: &NodeContext, config: &ClientConfig, export: &str) -> Arc<Client> {
    loop {
        let admission = context.admission().map(|it| Admission { export: export.to_owned(), ..it });
        match Client::connect_with(config.clone(), admission).await {
            Ok(client) => {
                let ending = seam::spawn(end_predecessors(context.clone(), client.clone()));
                let _ = tokio::time::timeout(Client::DEAD_SESSION_WAIT, ending).await;
                seam::spawn(remember(context.clone(), Arc::downgrade(&client)));
                return client;
            }
            Err(error) => context.say(&format!("no session: {error}")),
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Starts a new process for the mount of this kernel, which `prepare` gives its settings. One that
/// `fails` ends after the handover, and the old process notices that after this time.
/// Returns whether the mount has a new client.
pub async fn upgrade(
    (context, config, export): (&NodeContext, &ClientConfig, &str),
    kernel: &crate::kernel::Kernel,
    prepare: impl Fn(&Client),
    fails: Option<Duration>,
) -> bool {
    let admission = context.admission().map(|it| Admission { export: export.to_owned(), ..it });
    let nonce = kernel.client().session_nonce();
    let root = kernel.client().root().get();
    let began_ns = crate::trace::now_ns();
    let connect = |takes_back| {
        let greeting = pb::Greeting { nonce, root, takes_back, ..Default::default() };
        Client::connect_after(config.clone(), admission.clone(), Some(greeting))
    };
    let Ok(client) = connect(false).await else { return false };
    prepare(&client);
    let way_back = async |pause: Duration| {
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        loop {
            if let Ok(own) = connect(true).await {
                prepare(&own);
                return own;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    let outcome = kernel.hand_over(client, fails.map(way_back)).await;
    let client = kernel.client();
    context.did(began_ns, "takeover", &format!("{outcome:?}"));
    outcome.map(|()| seam::spawn(remember(context.clone(), Arc::downgrade(&client)))).is_ok()
}

/// Goes on after a long cut, or other mounts would wait for the dead one's leases.
async fn end_predecessors(context: NodeContext, client: Arc<Client>) {
    let Some(world) = context.world.upgrade() else { return };
    for (mount, nonce) in world.mounts.dead(&context.name, context.incarnation) {
        if client.end_dead_session_eventually(nonce).await.is_ok() {
            world.mounts.forget(&mount);
        }
    }
}

/// Keeps the session of a mount in the world's memory, as long as the mount exists.
async fn remember(context: NodeContext, mount: Weak<Client>) {
    let mut known = None;
    loop {
        let Some((world, client)) = context.world.upgrade().zip(mount.upgrade()) else { return };
        let nonce = client.session_nonce();
        let first = *known.get_or_insert(nonce);
        world.mounts.remember(&context.name, context.incarnation, first, nonce);
        drop((world, client));
        tokio::time::sleep(REMEMBERED_EVERY).await;
    }
}
