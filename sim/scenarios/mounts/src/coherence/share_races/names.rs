//! Stories about names and attributes (rules S).

use super::{A, B, MASTER, Mount, Stage, pause};
use mooseng_core::errno::Errno;
use mooseng_sim_support::calm_day::{Machine, silence};
use mooseng_sim_support::files::calm;
use mooseng_sim_world::failure::{Oracle, stuck};
use mooseng_sim_world::kernel::{Fd, Kernel, O_CREAT, O_RDONLY, O_WRONLY};
use mooseng_sim_world::rng::Ratio;
use mooseng_sim_world::{plan, trace};
use std::sync::atomic::Ordering::Relaxed;

/// After this time a mount no longer counts an inode as busy or contended, milliseconds.
const CALM_MS: u64 = 2_100;

pub(super) async fn play(s: &mut Stage, machine: &Machine) {
    changed_during_answer(s, "master: query overtaken").await;
    changed_during_answer(s, "master: answer overtaken").await;
    renamed_here_removed_there(s).await;
    listed_with_old_mtime(s).await;
    listed_during_removal(s).await;
    looked_up_during_change(s).await;
    removed_on_both(s).await;
    opened_in_locked_directory(s).await;
    held_before_known(s).await;
    renamed_under_lease(s).await;
    looked_up_during_lease(s).await;
    cut_off(s).await;
    repeated_late(s).await;
    taken_back(s).await;
    changed_twice(s, machine).await;
}

async fn list(mount: &mut Mount) -> Vec<String> {
    let fd = calm(mount.p.opendir(".").await);
    let names = list_open(mount, fd).await;
    calm(mount.p.closedir(fd).await);
    names
}

async fn list_open(mount: &Mount, fd: Fd) -> Vec<String> {
    let mut names = Vec::new();
    calm(mount.p.rewinddir(fd).await);
    while let found @ [_, ..] = &calm(mount.p.readdir(fd, usize::MAX).await)[..] {
        names.extend(
            found.iter().map(|entry| entry.name.clone()).filter(|name| !name.starts_with('.')),
        );
    }
    names
}

/// A kernel before Linux 6.2 keeps a removed name for a second.
async fn misses(mount: &Mount, name: &str) {
    if mount.kernel.is_old() {
        pause(1_100).await;
    }
    mount.sees(mount.p.stat(name).await.err(), Some(Errno::ENOENT));
}

/// Two changes that fail make the mount request the lease of the directory, and wait for no notice.
async fn asks_for_lease(mount: &Mount) {
    for _ in 0..2 {
        mount.sees(mount.p.rmdir("full").await, Err(Errno::ENOTEMPTY));
    }
}

/// Makes the directory `full`, and the files `a` and `b`. Both mounts have listed them, and hold
/// none.
async fn furnish(s: &mut Stage) {
    s.a(async |a| {
        calm(a.p.mkdir("full").await);
        for name in ["full/f", "a", "b"] {
            a.put(name, 1).await;
        }
    })
    .await;
    s.b(async |b| _ = (list(b).await, b.mode("full/f").await)).await;
    pause(CALM_MS).await;
    let looks = async |mount: &mut Mount| {
        _ = (list(mount).await, mount.mode("a").await, mount.mode("b").await);
    };
    s.both(looks, looks).await;
    // A mount that has just listed a directory would request its lease at the first change.
    pause(1_100).await;
}

async fn changed_during_answer(s: &mut Stage, point: &'static str) {
    s.begin(point).await;
    s.a(async |a| a.put("f", 1).await).await;
    plan::choose_point(point, Ratio::ALWAYS);
    for mode in (0o600..0o610).step_by(2) {
        s.a(async |a| calm(a.p.chmod("f", mode).await)).await;
        s.both(async |a| calm(a.p.chmod("f", mode + 1).await), async |b| _ = b.mode("f").await)
            .await;
        s.b(async |b| b.sees(b.mode("f").await, mode + 1)).await;
    }
    plan::choose_point(point, Ratio::NEVER);
}

async fn renamed_here_removed_there(s: &mut Stage) {
    s.begin("renamed here, removed there").await;
    furnish(s).await;
    s.b(async |b| calm(b.p.rename("a", "c").await)).await;
    s.a(async |a| calm(a.p.unlink("c").await)).await;
    s.b(async |b| misses(b, "c").await).await;
}

/// The kernel itself would notice another mtime.
async fn listed_with_old_mtime(s: &mut Stage) {
    s.begin("listed with an old mtime").await;
    s.a(async |a| calm(a.p.utimens(".", Some(7)).await)).await;
    s.b(async |b| _ = (list(b).await, list(b).await)).await;
    s.a(async |a| {
        calm(a.p.mkdir("new").await);
        calm(a.p.utimens(".", Some(7)).await);
    })
    .await;
    s.b(async |b| {
        let names = list(b).await;
        b.sees(names, vec!["new".to_owned()]);
    })
    .await;
}

/// A late thread adds its entries to the kernel's listing after the notice has dropped that.
async fn listed_during_removal(s: &mut Stage) {
    s.begin("listed during a removal").await;
    let fd = calm(s.mount.p.opendir(".").await);
    for _ in 0..30 {
        s.a(async |a| calm(a.p.symlink("target", "link").await)).await;
        let removes = async |a: &mut Mount| {
            pause(a.rng.range(2, 16)).await;
            calm(a.p.unlink("link").await);
        };
        s.both(removes, async |b| _ = list_open(b, fd).await).await;
        s.b(async |b| b.sees(list_open(b, fd).await, Vec::new())).await;
    }
}

/// A late thread adds an inode to the kernel after the notice has found none.
async fn looked_up_during_change(s: &mut Stage) {
    s.begin("looked up during a change").await;
    for name in (0..30).map(|number| number.to_string()) {
        s.a(async |a| a.put(&name, 1).await).await;
        let changes = async |a: &mut Mount| {
            pause(15).await;
            calm(a.p.chmod(&name, 0o600).await);
        };
        s.both(changes, async |b| _ = b.mode(&name).await).await;
        s.b(async |b| b.sees(b.mode(&name).await, 0o600)).await;
    }
}

async fn removed_on_both(s: &mut Stage) {
    s.begin("removed on both").await;
    furnish(s).await;
    let removes = async |mount: &mut Mount, name| {
        let began_ns = trace::now_ns();
        calm(mount.p.unlink(name).await);
        let took_ms = (trace::now_ns() - began_ns) / 1_000_000;
        if took_ms > 400 {
            stuck(Oracle::Availability, format!("{}: unlink takes {took_ms} ms", mount.story));
        }
    };
    s.both(async |a| removes(a, "a").await, async |b| removes(b, "b").await).await;
}

/// B's rename keeps the directory locked while it stores the file, so B cannot drop the name that A
/// removes.
async fn opened_in_locked_directory(s: &mut Stage) {
    s.begin("opened in a locked directory").await;
    furnish(s).await;
    s.a(async |a| calm(a.p.link("a", "full/a").await)).await;
    pause(CALM_MS).await;
    s.b(async |b| {
        b.mode("a").await;
        let fd = calm(b.p.open("b", O_WRONLY).await);
        calm(b.p.pwrite(fd, 0, &[1; 20_000]).await);
        b.slow_servers(300);
    })
    .await;
    let removes = async |a: &mut Mount| {
        pause(50).await;
        calm(a.p.unlink("a").await);
    };
    let opens = async |b: &mut Mount| {
        let (renamed, opened) = tokio::join!(b.p.rename("b", "c"), async {
            pause(400).await;
            b.q.open("a", O_RDONLY).await
        });
        b.sees((renamed, opened.err()), (Ok(()), Some(Errno::ENOENT)));
        b.slow_servers(0);
    };
    s.both(removes, opens).await;
}

async fn held_before_known(s: &mut Stage) {
    s.begin("held before it is known").await;
    furnish(s).await;
    s.a(async |a| {
        a.world.slow_link(B, MASTER, 300);
        asks_for_lease(a).await;
        calm(a.p.mkdir("new").await);
    })
    .await;
    s.b(async |b| b.sees(b.p.stat("new").await.err(), None)).await;
    s.a(async |a| a.world.slow_link(B, MASTER, 0)).await;
}

/// A late thread renews a name after the notice of a lease has expired it.
async fn looked_up_during_lease(s: &mut Stage) {
    s.begin("looked up during a lease").await;
    furnish(s).await;
    // A first lease expires the name in B's kernel, and B's lookup ends that lease.
    s.a(async |a| asks_for_lease(a).await).await;
    pause(250).await;
    s.b(async |b| _ = b.p.lstat("absent").await).await;
    pause(CALM_MS * 3).await;
    s.b(async |b| _ = b.p.lstat("absent").await).await;
    let holds = async |a: &mut Mount| {
        pause(20).await;
        asks_for_lease(a).await;
    };
    let looks_up = async |b: &mut Mount| {
        b.kernel.next_late_ms.store(150, Relaxed);
        calm(b.p.lstat("a").await);
    };
    s.both(holds, looks_up).await;
    s.a(async |a| calm(a.p.rename("a", "c").await)).await;
    s.b(async |b| misses(b, "a").await).await;
}

/// An earlier change has ended B's share of the directory's state, but not of its names.
async fn renamed_under_lease(s: &mut Stage) {
    s.begin("renamed under a lease").await;
    // The rename of a synced file would wait for the masters, and so for B's notice.
    s.a(async |a| {
        let fd = calm(a.p.open("unsynced", O_WRONLY | O_CREAT).await);
        calm(a.p.close(fd).await);
    })
    .await;
    furnish(s).await;
    s.b(async |b| _ = b.mode("unsynced").await).await;
    s.a(async |a| {
        calm(a.p.mkdir("new").await);
        asks_for_lease(a).await;
        pause(1_500).await;
    })
    .await;
    // B misses the answer to a Watch, so the notice of the rename comes late.
    let loses_watch = async |b: &mut Mount| {
        b.world.hole(&[MASTER.to_owned()], &[B.to_owned()]);
        pause(600).await;
        b.world.no_holes();
    };
    s.b(loses_watch).await;
    s.a(async |a| calm(a.p.rename("unsynced", "c").await)).await;
    s.b(async |b| misses(b, "unsynced").await).await;
}

async fn cut_off(s: &mut Stage) {
    s.begin("cut off").await;
    furnish(s).await;
    s.a(async |a| {
        silence(&a.world, B);
        calm(a.p.chmod("a", 0o600).await);
    })
    .await;
    let heals = async |a: &mut Mount| {
        pause(100).await;
        a.world.no_holes();
    };
    s.both(heals, async |b| b.sees(b.mode("a").await, 0o600)).await;
}

/// A gets the answer to its change only when its shares have lapsed, and B has changed the
/// directory too.
async fn repeated_late(s: &mut Stage) {
    s.begin("repeated late").await;
    furnish(s).await;
    s.a(async |a| a.world.hole(&[MASTER.to_owned()], &[A.to_owned()])).await;
    let changes = async |b: &mut Mount| {
        pause(100).await;
        silence(&b.world, A);
        calm(b.p.mkdir("second").await);
        pause(b.rng.range(1, 1_000)).await;
        b.world.no_holes();
    };
    s.both(async |a| calm(a.p.mkdir("first").await), changes).await;
    s.a(async |a| a.sees(a.p.stat("second").await.err(), None)).await;
}

async fn taken_back(s: &mut Stage) {
    s.begin("taken back").await;
    furnish(s).await;
    s.a(async |a| {
        a.world.slow_link(B, MASTER, 300);
        plan::choose_point("master: all shares taken back", Ratio::ALWAYS);
        calm(a.p.chmod("b", 0o600).await);
        plan::choose_point("master: all shares taken back", Ratio::NEVER);
    })
    .await;
    s.b(async |b| b.sees(b.mode("b").await, 0o600)).await;
    s.a(async |a| a.world.slow_link(B, MASTER, 0)).await;
}

/// A third mount has changed the file, and B's notice of that is still on its way.
async fn changed_twice(s: &mut Stage, machine: &Machine) {
    s.begin("changed twice").await;
    furnish(s).await;
    s.a(async |a| {
        let client = machine.mount().await;
        let ttl = machine.config.limits.attr_ttl;
        let third = Kernel::new(client, ttl, a.rng.fork("third")).process();
        calm(third.stat("/changed twice/a").await);
        a.world.slow_link(B, MASTER, 300);
        tokio::task::spawn_local(async move { calm(third.chmod("/changed twice/a", 0o640).await) });
        pause(60).await;
        calm(a.p.chmod("a", 0o600).await);
    })
    .await;
    s.b(async |b| b.sees(b.mode("a").await, 0o600)).await;
}
