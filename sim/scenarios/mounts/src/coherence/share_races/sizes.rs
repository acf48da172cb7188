//! Stories about the size and the block count that the kernel has of a file. Each is a scenario of
//! its own.

use super::{Mount, SCENARIO, Stage, pause, run, two_near_mounts};
use mooseng_sim_support::files::calm;
use mooseng_sim_world::kernel::{O_DIRECT, O_DSYNC, O_RDONLY, O_RDWR, O_WRONLY};
use mooseng_sim_world::scenario::Scenario;

pub const GROWN_BELOW_WRITE: Scenario = Scenario {
    name: "grown_below_write",
    about: "a file grows while a write of another mount waits beyond the new end",
    seeds: 2,
    run: |seed| Box::pin(run(two_near_mounts(seed), |stage| Box::pin(grown_below_write(stage)))),
    ..SCENARIO
};

pub const CUT_TWICE: Scenario = Scenario {
    name: "cut_twice",
    about: "one mount truncates a file, and another extends and truncates it right afterwards",
    seeds: 2,
    run: |seed| {
        Box::pin(run(two_near_mounts(seed).shares(false), |stage| Box::pin(cut_twice(stage))))
    },
    ..SCENARIO
};

pub const MAPPED_HOLE: Scenario = Scenario {
    name: "mapped_hole",
    about: "a mapping fills a hole of a file whose attributes the kernel has cached",
    seeds: 2,
    run: |seed| Box::pin(run(two_near_mounts(seed), |stage| Box::pin(mapped_hole(stage)))),
    ..SCENARIO
};

/// B's waiting write must not keep B from giving its kernel the new size.
async fn grown_below_write(stage: &mut Stage) {
    let (writer, reader) = stage.begin_with_file("grown below a write", 100).await;
    let grows = async |a: &mut Mount| {
        pause(200).await;
        a.syncs(writer, 1_000, &[2]).await;
    };
    let writes_and_reads = async |b: &mut Mount| {
        let direct = calm(b.p.open("f", O_WRONLY | O_DIRECT | O_DSYNC).await);
        b.slow_servers(800);
        let reads = async {
            pause(1_200).await;
            // Unlike read(2), splice(2) relies on the size that the kernel has.
            b.sees(calm(b.q.splice(reader, 1_000, 1).await), vec![2]);
        };
        let data = vec![3; 200_000];
        let (written, ()) = tokio::join!(b.p.pwrite(direct, 100_000, &data), reads);
        calm(written);
    };
    stage.both(grows, writes_and_reads).await;
}

/// B keeps the bytes that it has cut off for a moment, and without shares no notice ends them.
/// Meanwhile its kernel learns a larger size, which A then takes back.
async fn cut_twice(stage: &mut Stage) {
    stage.begin("cut twice").await;
    for turn in 0..8 {
        let path = turn.to_string();
        stage.b(async |b| b.put(&path, 3_000).await).await;
        // A may have cached that the name is absent.
        pause(1_500).await;
        let fd = calm(stage.mount.p.open(&path, O_RDWR).await);
        stage.turns.wait().await;

        stage
            .b(async |b| {
                calm(b.p.ftruncate(fd, 100).await);
                calm(b.p.close(fd).await);
            })
            .await;
        stage.a(async |a| calm(a.p.ftruncate(fd, 3_000).await)).await;
        stage
            .b(async |b| {
                let reader = calm(b.q.open(&path, O_RDONLY).await);
                b.sees(calm(b.q.fstat(reader).await).size, 3_000);
                calm(b.q.close(reader).await);
            })
            .await;
        stage.a(async |a| calm(a.p.ftruncate(fd, 100).await)).await;

        stage
            .b(async |b| {
                let reader = calm(b.q.open(&path, O_RDONLY).await);
                b.sees(calm(b.q.pread(reader, 0, 3_000).await).len(), 100);
            })
            .await;
    }
}

/// Only the page fault makes the kernel ask for the attributes again (invariant P5).
async fn mapped_hole(stage: &mut Stage) {
    let (fd, _) = stage.begin_with_file("mapped hole", 0).await;
    stage.a(async |a| calm(a.p.ftruncate(fd, 4_096).await)).await;
    stage
        .b(async |b| {
            b.sees(calm(b.p.fstat(fd).await).allocated, 0);
            calm(b.p.store(fd, 0, 1).await);
            b.sees(calm(b.p.fstat(fd).await).allocated > 0, true);
        })
        .await;
}
