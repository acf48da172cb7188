//! Stories about directories that become busy or leased. Each is a scenario of its own.

use super::{SCENARIO, Stage, pause, run, two_near_mounts};
use mooseng_sim_support::files::calm;
use mooseng_sim_world::scenario::Scenario;

pub const BUSY_LISTING: Scenario = Scenario {
    name: "busy_listing",
    about: "a directory stays open and is listed while two mounts add names in turn",
    seeds: 2,
    run: |seed| Box::pin(run(two_near_mounts(seed), |stage| Box::pin(busy_listing(stage)))),
    ..SCENARIO
};

pub const XATTRS_BEFORE_LEASE: Scenario = Scenario {
    name: "xattrs_before_lease",
    about: "a mount takes the lease of a directory whose extended attributes have changed",
    seeds: 2,
    run: |seed| Box::pin(run(two_near_mounts(seed), |stage| Box::pin(xattrs_before_lease(stage)))),
    ..SCENARIO
};

/// B gets no notice of a new name in a busy directory (invariant S10).
async fn busy_listing(stage: &mut Stage) {
    stage.begin("busy listing").await;
    let dir = calm(stage.mount.q.opendir(".").await);

    for turn in 0..12 {
        stage.b(async |b| calm(b.p.symlink("target", &format!("b{turn}")).await)).await;
        for nth in 0..2 {
            let name = format!("a{turn}.{nth}");
            stage.a(async |a| calm(a.p.symlink("target", &name).await)).await;
            stage
                .b(async |b| {
                    calm(b.q.rewinddir(dir).await);
                    let mut is_listed = false;
                    while let entries @ [_, ..] = &calm(b.q.readdir(dir, 100).await)[..] {
                        is_listed |= entries.iter().any(|entry| entry.name == name);
                    }
                    b.sees(is_listed, true);
                })
                .await;
        }
    }
}

/// A lease keeps cached extended attributes valid, but those of B are older than its lease.
async fn xattrs_before_lease(stage: &mut Stage) {
    stage.begin("xattrs before a lease").await;
    stage.a(async |a| calm(a.p.setxattr(".", "user.x", b"old").await)).await;
    stage.b(async |b| b.sees(&calm(b.p.getxattr(".", "user.x").await)[..], b"old")).await;
    stage.a(async |a| calm(a.p.setxattr(".", "user.x", b"new").await)).await;

    stage
        .b(async |b| {
            // A mount requests the lease of a directory that no other mount has changed lately.
            pause(3_000).await;
            for nth in 0..4 {
                calm(b.p.mkdir(&nth.to_string()).await);
                pause(100).await;
            }
            b.sees(&calm(b.p.getxattr(".", "user.x").await)[..], b"new");
        })
        .await;
}
