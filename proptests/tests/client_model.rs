//! Runs random operations on a client and on the model. Every call must have the same result on
//! both. Now and then a server restarts.

use crate::cluster::{Cluster, holding, limits, seeds};
use mooseng_client::Client;
use mooseng_core::erasure::Layout;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::limits::{Limits, RULES};
use mooseng_core::pb::FileKind;
use mooseng_proptests::{
    App, Draw, FsOp, FsOut, ModelFs, OpGen, SplitMix, Weights, kernel_answers,
};
use std::time::Duration;

/// Runs `steps` operations on one mount. Now and then a server restarts, a new mount replaces the
/// old one, or all files as a second mount sees them are compared with the model.
async fn run(name: &str, seed: u64, layout: Layout, steps: u32, limits: Limits) {
    let mut draw = SplitMix(seed);
    let mut cluster = Cluster::start(name, layout, layout.shards().max(3), limits).await;
    let mut app = App::new(cluster.client().await);
    let mut generator =
        OpGen { weights: Weights::swarm(&mut draw), clients: 1, ..OpGen::default() };
    // A new cluster soon follows the newest rules. The model has no lingering inodes, because they
    // are not compared (see below).
    let mut model = ModelFs::new(0);
    model.rules = RULES;
    model.frugal = true;
    for step in 0..steps {
        let op = generator.next(&model, &mut draw);
        if kernel_answers(&model, &op) {
            continue;
        }
        let expected = model.apply(&op).map(FsOut::timeless);
        let found = app.run(&op).await;
        // The operation is about a removed inode, to which no path leads. The masters still answer
        // for such an inode until they purge it. For a lookup in a removed directory, the client
        // uses the directory that has its name now. So these operations may succeed, except for
        // changes of names.
        if expected == Err(Errno::ESTALE) {
            let wrong = found.is_ok() && changes_names(&op);
            assert!(!wrong, "seed {seed} step {step}: a removed inode accepted {op:?}");
            continue;
        }
        let failures = cluster.failures.lock().clone();
        assert!(failures.is_empty(), "seed {seed} step {step}: {failures:?}");
        assert_eq!(found, expected, "seed {seed} step {step}: {op:?}");
        if step % 8 == 0 {
            let listed = listings_agree(&app.client).await;
            listed.unwrap_or_else(|what| panic!("seed {seed} step {step}: {what}"));
        }
        match draw.below(120) {
            0 => cluster.restart_master().await,
            1 => {
                let at = draw.below(cluster.servers.len() as u64) as usize;
                cluster.restart_server(at).await;
            }
            2 => {
                app.client.shutdown().await.expect("everything written back");
                model.end_client(0);
                app.remount(cluster.client().await);
                app.compare(&model).await.unwrap_or_else(|what| panic!("seed {seed}: {what}"));
            }
            3 => {
                app.sync().await.expect("fsync");
                // The other mount finds inodes by their numbers, and so may overtake changes of
                // their names.
                app.client.fsync_dir(ROOT).await.expect("fsync of the root");
                let mut other = app.through(cluster.client().await);
                other.compare(&model).await.unwrap_or_else(|what| panic!("seed {seed}: {what}"));
                other.client.shutdown().await.expect("nothing to write");
            }
            _ => {}
        }
    }
    app.client.shutdown().await.expect("everything written back");
    model.end_client(0);
    app.remount(cluster.client().await);
    app.compare(&model).await.unwrap_or_else(|what| panic!("seed {seed}: {what}"));
    app.client.shutdown().await.expect("nothing to write");
    cluster.stop().await;
}

/// Whether an operation creates, moves or removes a name.
fn changes_names(op: &FsOp) -> bool {
    matches!(
        op,
        FsOp::Create { .. }
            | FsOp::Link { .. }
            | FsOp::Unlink { .. }
            | FsOp::Rmdir { .. }
            | FsOp::Rename { .. }
    )
}

/// Compares two listings of every directory: the one that applications get, in small parts and
/// partly from the cache, and the one of the masters.
async fn listings_agree(client: &Client) -> Result<(), String> {
    let mut dirs = vec![(ROOT, ROOT)];
    while let Some((dir, parent)) = dirs.pop() {
        let text = |errno: Errno| format!("{dir} cannot be listed: {errno:?}");
        let mut expected = Vec::new();
        let mut cookie = 0;
        loop {
            let (page, end) = client.readdir(dir, cookie, 5).await.map_err(text)?;
            cookie = page.last().map_or(cookie, |entry| entry.cookie);
            expected.extend(page.into_iter().map(|entry| (entry.name, InodeId(entry.inode))));
            if end {
                break;
            }
        }
        let open = client.open_dir(dir).await.map_err(text)?;
        let mut found = Vec::new();
        let mut offset = 0;
        loop {
            let known = client.list_cached(&open, offset, 3, offset % 2 == 0);
            let entries = match known {
                Some(entries) => entries,
                None => client.list(&open, offset, 3, offset % 2 == 0).await.map_err(text)?,
            };
            let Some(last) = entries.last() else { break };
            offset = last.offset;
            let subdirs = entries.iter().filter(|entry| entry.kind == FileKind::Directory);
            dirs.extend(subdirs.filter(|e| !e.name.starts_with(b".")).map(|e| (e.inode, dir)));
            found.extend(entries.into_iter().map(|entry| (entry.name, entry.inode)));
        }
        expected.splice(0..0, [(".".into(), dir), ("..".into(), parent)]);
        if found != expected {
            return Err(format!("{dir} is listed as {found:?} instead of {expected:?}"));
        }
    }
    Ok(())
}

fn layout(data: u32, parity: u32) -> Layout {
    Layout::new(data, parity).expect("a layout")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_copies_agree_with_the_model() {
    for seed in seeds(0, 3) {
        run("two-copies", seed, layout(1, 1), 400, limits(Duration::ZERO)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_coded_files_agree_with_the_model() {
    for seed in seeds(1000, 2) {
        run("erasure", seed, layout(2, 1), 400, limits(Duration::ZERO)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_copies_agree_with_the_model() {
    for seed in seeds(2000, 1) {
        run("single-copy", seed, layout(1, 0), 400, limits(Duration::ZERO)).await;
    }
}

/// Here the client may use cached names and attributes for a second. No other client changes
/// anything, so they must always be right.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cached_names_agree_with_the_model() {
    for seed in seeds(3000, 2) {
        run("cached-names", seed, layout(1, 1), 400, limits(Limits::production().attr_ttl)).await;
    }
}

/// Here the client holds what it uses, and answers most operations before the masters have applied
/// them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn early_answers_agree_with_the_model() {
    for seed in seeds(4000, 4) {
        run("early-answers", seed, layout(1, 1), 400, holding()).await;
    }
}
