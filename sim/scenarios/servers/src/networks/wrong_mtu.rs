//! The port of one machine drops large packets and passes small ones: that of the leader, of a
//! follower, or of a chunkserver. A mount goes on making files of all sizes. Then the leader of
//! that time dies, unless the masters would have no majority with good ports. At last the port is
//! mended.
//!
//! Checked: files are made and read again soon (O7, O3). A leader with the fault gives way and does
//! not come back; the fault on another machine causes no election (O7). Everything converges (O4,
//! O10). Not checked: several such ports.

use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_support::files::{make_long, read_long};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::Role;
use mooseng_sim_world::world::ports::{DROPS_LARGE, PortOptions};
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "wrong_mtu",
    about: "the port of the leader, a follower or a chunkserver drops large packets",
    seeds: 3,
    limit: Duration::from_secs(600),
    must_count: &[DROPS_LARGE, "leaders that gave way", "files read again"],
    run: |seed| Box::pin(run(seed)),
};

/// Lengths of files: an inline piece in a small packet, one in a large packet, and a piece of a
/// chunk.
const LENGTHS: [usize; 3] = [100, 3_000, 200_000];

async fn run(seed: u64) {
    let masters = if seed % 8 >= 4 { 5 } else { 3 };
    let calm = CalmDay::new(seed).masters(masters).production_limits().clocks_off_ms(0);
    let day = calm.frames(|net| net.ports = Some(PortOptions::GIGABIT)).begin().await;
    let Day { world, cluster, .. } = &day;
    works(&day, 1, Duration::from_secs(5)).await;
    let leader = day.leader().await;
    let faulty = match seed % 4 {
        0 | 1 => leader.clone(),
        2 => day.followers().remove(0),
        _ => world.rng("port").pick(&world.names(Role::Chunkserver)).clone(),
    };
    world.drop_large(&faulty, true);
    works(&day, 2, Duration::from_secs(20)).await;
    let term = || cluster.leader(world).map(|leader| leader.term());
    let next = day.leader().await;
    let settled = term();
    sleep(Duration::from_secs(40)).await;
    if (next == leader) == (faulty == leader) || term() != settled {
        violation(
            Oracle::Availability,
            format!("{faulty} drops large packets; {leader} led, and {next} followed"),
        );
    }
    stats::add("leaders that gave way", (next != leader).into());
    if masters == 5 {
        world.kill(&next);
        works(&day, 3, Duration::from_secs(20)).await;
        world.restart(&next).await;
    }
    world.drop_large(&faulty, false);
    cluster.converge(world).await;
}

/// O7: a new mount on the machine with this number makes files, and another one reads them, all
/// within `bound`.
async fn works(day: &Day, number: u32, bound: Duration) {
    let program = day.program(number, move |machine| async move {
        let files = (0..9).map(|nth| (format!("c{number}-{nth}"), LENGTHS[nth % LENGTHS.len()]));
        let writer = machine.mount().await;
        for (name, bytes) in files.clone() {
            make_long(&writer, &name, bytes).await;
        }
        let reader = machine.mount().await;
        for (name, bytes) in files {
            read_long(&reader, &name, bytes).await;
        }
        (writer, reader)
    });
    program.ends(bound, "the files are not made and read").await;
}
