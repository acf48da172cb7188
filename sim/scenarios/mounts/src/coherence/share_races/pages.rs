//! Stories about the pages and the size of a file that stays open (invariants P).

use super::{B, Mount, Stage, pause};
use mooseng_sim_support::calm_day::silence;
use mooseng_sim_support::files::calm;
use mooseng_sim_world::kernel::{Fd, O_APPEND, O_WRONLY};
use mooseng_sim_world::world::Role;
use std::cell::Cell;
use std::sync::atomic::Ordering;

const PAGE: u64 = 4096;
/// How often a story is played whose race needs a late thread.
const TIMES: u8 = 12;

pub(super) async fn play(s: &mut Stage) {
    resized_beside_writes(s).await;
    written_without_share(s).await;
    written_beside_reads(s).await;
    read_slowly(s).await;
    read_hangs(s).await;
    cut_and_extended(s).await;
    cut_off(s).await;
    back_before_watch(s).await;
}

async fn byte(mount: &Mount, fd: Fd, off: u64) -> Option<u8> {
    calm(mount.q.pread(fd, off, 1).await).first().copied()
}

/// Runs `main`, and meanwhile `side` again and again.
async fn beside(main: impl Future<Output = ()>, side: impl AsyncFn()) {
    let is_over = Cell::new(false);
    let repeats = async {
        while !is_over.get() {
            side().await;
            pause(1).await;
        }
    };
    tokio::join!(repeats, async {
        main.await;
        is_over.set(true);
    });
}

/// Each write on B makes its kernel ignore the sizes in answers.
async fn resized_beside_writes(s: &mut Stage) {
    let (p, q) = s.begin_with_file("resized beside writes", 100).await;
    let finds = async |b: &mut Mount, off, right| {
        let writes = async || calm(b.p.pwrite(p, 0, &[1]).await);
        beside(async { b.sees(byte(b, q, off).await, right) }, writes).await;
    };
    for turn in 1..=TIMES {
        let off = u64::from(turn) * 1_000;
        s.a(async |a| a.syncs(p, off, &[turn]).await).await;
        s.b(async |b| finds(b, off, Some(turn)).await).await;
        s.a(async |a| calm(a.p.ftruncate(p, 100).await)).await;
        s.b(async |b| finds(b, off, None).await).await;
    }
}

/// A empties a log that B appends to and reads. Each append adds to the old size in B's kernel.
pub(super) async fn emptied_beside_appends(s: &mut Stage) {
    s.mount.kernel.drops_late.store(true, Ordering::Relaxed);
    let (p, q) = s.begin_with_file("emptied beside appends", 3_000).await;
    let empties = async |a: &mut Mount| {
        for _ in 0..10 * TIMES {
            pause(a.rng.range(100, 300)).await;
            calm(a.p.ftruncate(p, 0).await);
        }
    };
    let appends = async |b: &mut Mount| {
        let log = calm(b.p.open("f", O_WRONLY | O_APPEND).await);
        let appends = async || {
            calm(b.p.write(log, &[1; 100]).await);
            pause(10).await;
        };
        let reads = async || b.sees(calm(b.q.pread(q, 0, 50).await).contains(&0), false);
        let reads_all = async || {
            reads().await;
            b.sees(calm(b.q.pread(q, 0, 1 << 16).await).contains(&0), false);
        };
        tokio::join!(beside(pause(24_000), appends), beside(pause(24_000), reads_all));
    };
    s.both(empties, appends).await;
}

async fn written_without_share(s: &mut Stage) {
    let (p, q) = s.begin_with_file("written without a share", PAGE as usize).await;
    for turn in 1..=3 {
        s.a(async |a| a.syncs(p, 0, &[9]).await).await;
        s.b(async |b| b.syncs(p, 0, &[9; PAGE as usize]).await).await;
        s.a(async |a| a.syncs(p, 0, &[turn]).await).await;
        s.b(async |b| b.sees(byte(b, q, 0).await, Some(turn))).await;
    }
}

/// A's writes to another page make B drop its pages, while one program there writes a page and
/// another one reads it.
async fn written_beside_reads(s: &mut Stage) {
    let (p, q) = s.begin_with_file("written beside reads", 2 * PAGE as usize).await;
    let disturbs = async |a: &mut Mount| {
        for turn in 0..TIMES {
            pause(40).await;
            a.syncs(p, PAGE, &[turn]).await;
        }
    };
    let writes = async |b: &mut Mount| {
        let checks = async {
            for turn in 0..10 * TIMES {
                calm(b.p.pwrite(p, 0, &[turn]).await);
                b.sees(calm(b.p.pread(p, 0, 1).await), vec![turn]);
                pause(1).await;
            }
        };
        beside(checks, async || _ = byte(b, q, 0).await).await;
    };
    s.both(disturbs, writes).await;
}

/// The file changes while B fetches its old bytes.
async fn read_slowly(s: &mut Stage) {
    let (p, q) = s.begin_with_file("read slowly", 8 * PAGE as usize).await;
    s.b(async |b| b.slow_servers(200)).await;
    let changes = async |a: &mut Mount| {
        pause(60).await;
        a.syncs(p, 0, &[2]).await;
    };
    s.both(changes, async |b| _ = byte(b, q, 0).await).await;
    s.b(async |b| b.sees(byte(b, q, 0).await, Some(2))).await;
    s.b(async |b| b.slow_servers(0)).await;
}

/// B has one page, and waits for another one for longer than A waits for a notice.
async fn read_hangs(s: &mut Stage) {
    let (p, q) = s.begin_with_file("read hangs", 64 * PAGE as usize).await;
    s.b(async |b| b.sees(byte(b, q, 63 * PAGE).await, Some(1))).await;
    let servers = s.mount.world.names(Role::Chunkserver);
    let changes = async |a: &mut Mount| {
        pause(200).await;
        a.syncs(p, 63 * PAGE, &[2]).await;
    };
    let reads = async |b: &mut Mount| {
        b.world.hole(&[B.to_owned()], &servers);
        let looks = async {
            pause(3_500).await;
            b.sees(calm(b.p.pread(p, 63 * PAGE, 1).await), vec![2]);
        };
        let heals = async {
            pause(3_600).await;
            b.world.no_holes();
        };
        tokio::join!(byte(b, q, 0), looks, heals);
    };
    s.both(changes, reads).await;
}

/// Right after a truncation another thread's read still fills its page with the old bytes.
async fn cut_and_extended(s: &mut Stage) {
    let (p, q) = s.begin_with_file("cut and extended", 3_000).await;
    s.b(async |b| {
        calm(b.p.ftruncate(p, 100).await);
        b.sees(byte(b, q, 0).await, Some(1));
        calm(b.q.pwrite(q, 2_000, &[2]).await);
        b.sees(byte(b, q, 1_000).await, Some(0));
    })
    .await;
}

async fn cut_off(s: &mut Stage) {
    let (p, q) = s.begin_with_file("cut off with pages", 100).await;
    s.b(async |b| b.sees(byte(b, q, 0).await, Some(1))).await;
    s.a(async |a| {
        silence(&a.world, B);
        a.syncs(p, 0, &[2]).await;
    })
    .await;
    let heals = async |a: &mut Mount| {
        pause(100).await;
        a.world.no_holes();
    };
    s.both(heals, async |b| b.sees(byte(b, q, 0).await, Some(2))).await;
}

/// B reaches the masters again while its Watch still waits for an answer that was lost.
async fn back_before_watch(s: &mut Stage) {
    let (p, q) = s.begin_with_file("back before its Watch", 100).await;
    s.a(async |a| {
        silence(&a.world, B);
        pause(a.rng.range(2_600, 4_000)).await;
        a.world.no_holes();
    })
    .await;
    s.b(async |b| b.sees(byte(b, q, 0).await, Some(1))).await;
    s.a(async |a| a.syncs(p, 0, &[2]).await).await;
    s.b(async |b| b.sees(byte(b, q, 0).await, Some(2))).await;
}

/// The same, but B fills the page by a write. No notice would end that page.
pub(super) async fn written_before_watch(s: &mut Stage) {
    let (p, q) = s.begin_with_file("written before its Watch", PAGE as usize).await;
    for turn in 1..=6 {
        s.a(async |a| {
            silence(&a.world, B);
            pause(a.rng.range(2_600, 4_000)).await;
            a.world.no_holes();
        })
        .await;
        s.b(async |b| b.syncs(p, 0, &[9; PAGE as usize]).await).await;
        s.a(async |a| a.syncs(p, 0, &[turn]).await).await;
        if turn % 2 == 0 {
            // A mapping asks for no attributes, whose answer would end the page.
            s.b(async |b| b.sees(calm(b.q.load(q, 0).await), turn)).await;
        }
        s.b(async |b| b.sees(byte(b, q, 0).await, Some(turn))).await;
    }
}
