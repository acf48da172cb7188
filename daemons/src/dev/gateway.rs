//! `mooseng dev --s3`: a gateway for the whole filesystem. Its export and its key are made once,
//! and kept with the data.

use super::{Node, Plan, Variable};
use mooseng_admin::Locator;
use mooseng_admin::access_keys::NewAccessKey;
use mooseng_admin::exports::RightsChange;
use mooseng_core::limits::Limits;
use mooseng_core::pb::Owner;
use mooseng_process::fail::Fail;
use mooseng_s3::{Gateway, ServeArgs};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use tokio::sync::oneshot;

const EXPORT: &str = "dev-s3";

/// The gateway, and what its clients need.
pub struct Running {
    node: Node,
    pub variables: Vec<Variable>,
}

impl Running {
    pub async fn stop(self) {
        self.node.stop().await;
    }
}

pub async fn start(plan: &Plan, data: &Path, locator: &Locator) -> Result<Running, Fail> {
    let credential = data.join("s3.credential");
    let masters = locator.connect()?;
    let place = mooseng_process::credentials::place(&credential)?;
    if masters.find_export(EXPORT).await.is_err() {
        // Objects belong to the user who has the mount.
        let user = Owner {
            uid: rustix::process::geteuid().as_raw(),
            gid: rustix::process::getegid().as_raw(),
        };
        let all_as = Some(user).filter(|it| it.uid != 0 && it.gid != 0);
        let rights = RightsChange { root: Some(all_as.is_none()), all_as, ..Default::default() };
        locator.at_root(Path::new("/"))?.create_export(EXPORT, rights, Some(&place)).await?;
    } else if !place
        .load()
        .is_ok_and(|it| it.is_some_and(|it| it.roster().addresses().contains(&plan.master(0))))
    {
        masters.add_credential(EXPORT, &place).await?;
    }
    let file = data.join("s3-key.json");
    let known = masters.list_access_keys().await?;
    let kept = std::fs::read(&file)
        .ok()
        .and_then(|json| serde_json::from_slice::<NewAccessKey>(&json).ok());
    let key = match kept.filter(|key| known.iter().any(|it| it.access_key_id == key.access_key_id))
    {
        Some(key) => key,
        None => masters.create_access_key(EXPORT, Default::default()).await?,
    };
    let opened =
        std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&file);
    opened
        .and_then(|to| Ok(serde_json::to_writer(to, &key)?))
        .map_err(|error| Fail::at(&file, error))?;
    let port = u32::from(plan.port) + 2 * u32::from(plan.masters) + u32::from(plan.chunkservers);
    let args = ServeArgs {
        exports: vec![credential],
        listen: format!("127.0.0.1:{port}"),
        ..ServeArgs::default()
    };
    let mut variables = vec![
        ("AWS_ENDPOINT_URL", format!("http://{}", args.listen)),
        ("AWS_REGION", "us-east-1".to_owned()),
    ];
    variables.extend(key.variables().map(|(name, value)| (name, value.to_owned())));
    let start = async move || {
        let gateway = Gateway::open(&args, &Limits::production()).await?;
        let (running, stopped) = oneshot::channel::<()>();
        Ok((running, tokio::spawn(gateway.serve(Box::pin(async { _ = stopped.await })))))
    };
    let finish = async |(running, served): (_, tokio::task::JoinHandle<()>)| {
        drop(running);
        _ = served.await;
    };
    Ok(Running { node: Node::launch("gateway".to_owned(), start, finish).await?, variables })
}
