//! `mooseng mounts`, `locks` and `stats`.

use super::Common;
use super::status::known;
use clap::{Args, Subcommand};
use mooseng_admin::monitor::Mount;
use mooseng_admin::names::Role;
use mooseng_process::fail::Fail;
use mooseng_process::{out, say};
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

/// Longest wait of `stats` for the mount.
const ANSWERED_WITHIN: Duration = Duration::from_secs(5);

#[derive(Args)]
pub(super) struct MountsArgs {
    #[command(subcommand)]
    command: Option<MountsCommand>,
}

#[derive(Subcommand)]
enum MountsCommand {
    /// List connected clients and their load (the default)
    List,
    /// Evict a client by closing its session
    ///
    /// The client's locks are released, and its unsynced data goes to a rescue directory. A client
    /// that is still running opens a new session.
    Evict {
        /// Client ID, HOST or HOST:PID, as shown by `mooseng mounts`
        #[arg(value_name = "CLIENT")]
        mount: String,
    },
}

pub(super) async fn mounts(common: &Common, args: MountsArgs) -> Result<(), Fail> {
    if let Some(MountsCommand::Evict { mount }) = args.command {
        let masters = common.connect()?;
        let client = masters.status().await?.find(Role::Client, &mount)?;
        let evicted = masters.evict(client.id).await?;
        let text = format!(
            "evicted client {client}; it can reconnect unless you run `mooseng export remove` or \
             `mooseng ca revoke`"
        );
        common.print(&evicted, &text);
        return Ok(());
    }
    let mut mounts = common.connect()?.status_with_mounts().await?.mounts;
    mounts.sort_by_key(|mount| mount.mount);
    if common.json {
        out::json(&mounts)
    } else {
        table(&mounts)
    }
    Ok(())
}

pub(super) fn table(mounts: &[Mount]) {
    let rows = mounts.iter().map(|mount| {
        let load = mount.per_second;
        let silent = match mount.silent_seconds {
            0 => String::new(),
            seconds => format!(" (unreachable for {seconds} s)"),
        };
        // The driver for Kubernetes and the kubelet name export and directory by hashes.
        let [dir, export] = match &mount.staged {
            Some(name) => [name.clone(), "csi".to_owned()],
            None if mount.export.is_empty() => [known(mount.dir.as_ref()), "-".to_owned()],
            None => [known(mount.dir.as_ref()), mount.export.clone()],
        };
        vec![
            format!("x{}", mount.mount),
            format!("{}{silent}", mount.host),
            dir,
            export,
            known(mount.version.as_ref()),
            known(load.map(|load| load.operations.saturating_add(load.queries))),
            known(load.map(|load| out::size(load.read_bytes))),
            known(load.map(|load| out::size(load.written_bytes))),
            known(mount.open_files),
            mount.locked_files.to_string(),
        ]
    });
    let header = [
        "CLIENT",
        "HOST:PID",
        "DIR",
        "EXPORT",
        "VERSION",
        "OPS/S",
        "READ/S",
        "WRITTEN/S",
        "OPEN",
        "LOCKED",
    ];
    out::table(&header, rows);
}

pub(super) async fn locks(common: &Common, path: &Path) -> Result<(), Fail> {
    let locks = common.locator().resolve(path).await?.locks().await?;
    if common.json {
        out::json(&locks);
    } else if locks.is_empty() {
        say!("{}: no locks", out::plain(&path.to_string_lossy()));
    } else {
        let rows = locks.iter().map(|lock| {
            let last = lock.last.map_or("end".to_owned(), |last| last.to_string());
            vec![
                format!("x{}", lock.mount),
                lock.host.clone(),
                known((lock.pid != 0).then_some(lock.pid)),
                lock.family.to_owned(),
                if lock.exclusive { "exclusive" } else { "shared" }.to_owned(),
                format!("{} to {last}", lock.start),
                if lock.waits { "waiting" } else { "held" }.to_owned(),
            ]
        });
        out::table(&["CLIENT", "HOST:PID", "PROCESS", "TYPE", "MODE", "RANGE", "STATE"], rows);
    }
    Ok(())
}

/// The kernel asks for the directory's attributes first, for which the mount may need the masters.
fn counters(path: &Path) -> Result<Value, Fail> {
    let (sender, answer) = std::sync::mpsc::channel();
    let own = path.to_owned();
    std::thread::spawn(move || sender.send(mooseng_admin::stats_of_mount(&own)));
    answer.recv_timeout(ANSWERED_WITHIN).unwrap_or_else(|_| {
        Err(Fail::new(format!(
            "{}: the mount is not responding; run `mooseng health` to see whether it is waiting \
             for the masters",
            path.display()
        )))
    })
}

/// Prints the counters of the mount that has this path, and by how much they change in a second.
pub(super) fn stats(common: &Common, path: &Path) -> Result<(), Fail> {
    let before = counters(path)?;
    if common.json {
        out::json(&before);
        return Ok(());
    }
    std::thread::sleep(Duration::from_secs(1));
    let after = counters(path)?;
    for (part, title) in [("client", "COUNTER"), ("requests", "KERNEL REQUEST")] {
        let number = |all: &Value, name: &str| all[part][name].as_i64().unwrap_or(0);
        let row = |name: &String| {
            let old = number(&before, name);
            let new = number(&after, name);
            vec![name.clone(), new.to_string(), format!("{:+}", new - old)]
        };
        out::table(
            &[title, "NOW", "IN THE LAST SECOND"],
            after[part].as_object().into_iter().flat_map(|all| all.keys()).map(row),
        );
        say!("");
    }
    Ok(())
}

pub(super) fn warm(common: &Common, paths: &[std::path::PathBuf]) -> Result<(), Fail> {
    let all = paths.iter().map(|path| mooseng_admin::warm::warm(path));
    let all = all.collect::<Result<Vec<_>, _>>()?;
    if common.json {
        out::json(&all);
    } else {
        let row = |it: &mooseng_admin::warm::Warmed| {
            vec![
                it.files.to_string(),
                out::size(it.bytes),
                out::size(it.cache_size),
                it.path.clone(),
            ]
        };
        out::table(&["FILES", "READ", "CACHE", "PATH"], all.iter().map(row));
    }
    if let Some(it) = all.iter().find(|it| it.bytes > it.cache_size) {
        let path = out::plain(&it.path);
        return Err(Fail::new(format!(
            "{path} is larger than the cache, so it is only partly cached: increase cache_size"
        )));
    }
    if let Some(it) = all.iter().find(|it| it.dropped > 0) {
        let path = out::plain(&it.path);
        let size = out::size(it.dropped);
        return Err(Fail::new(format!(
            "could not cache {size} of {path}: free up space on the cache disk, or check the \
             mount's log"
        )));
    }
    let unreadable: u64 = all.iter().map(|it| it.unreadable).sum();
    match all.iter().find_map(|it| it.first_error.as_deref()).map(out::plain) {
        Some(first) => {
            Err(Fail::new(format!("{first}; {unreadable} entries in total could not be read")))
        }
        None => Ok(()),
    }
}
