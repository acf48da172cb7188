//! A program gives a file a second name and removes or replaces that again, while another one on
//! its mount looks at the file.
//!
//! Checked (O20): the file can always be linked again, and has its true link count. Not checked:
//! faults.

use crate::failure::violation;
use crate::harness::Scenario;
use crate::kernel::Kernel;
use crate::scenarios::support::calm_day::{CalmDay, Machine};
use crate::scenarios::support::files::calm;
use crate::stats;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "linked_after_unlink",
    about: "a file loses one of two names while a program looks at the other",
    seeds: 2,
    limit: Duration::from_secs(300),
    must_count: &[stats::OPERATIONS],
    run: |seed| Box::pin(run(seed)),
};

async fn run(seed: u64) {
    let day = CalmDay::new(seed).begin().await;
    day.program(1, work).ends(Duration::from_secs(200), "the program does not end").await;
}

async fn work(machine: Machine) {
    let kernel =
        Kernel::new(machine.mount().await, machine.config.limits.attr_ttl, machine.rng("kernel"));
    let linker = kernel.process();
    let mut looker = kernel.process();
    let mut rng = machine.rng("pauses");
    calm(linker.mkdir("/a").await);
    calm(linker.mkdir("/b").await);
    let file = calm(looker.open("/a/file", libc::O_CREAT | libc::O_RDWR).await);
    for round in 0..200 {
        let second = format!("/b/{round}");
        if let Err(errno) = linker.link("/a/file", &second).await {
            violation("O20", format!("a file that has a name cannot be linked: {errno}"));
        }
        // The rename makes the kernel ask for the file's attributes again.
        calm(linker.rename(&second, "/b/second").await);
        calm(linker.symlink("nothing", "/b/other").await);
        let pause = Duration::from_millis(rng.below(12));
        let replaces = rng.chance(1, 2);
        let lists = rng.chance(1, 2);
        let remove = async {
            calm(if replaces {
                linker.rename("/b/other", "/b/second").await
            } else {
                linker.unlink("/b/second").await
            });
            calm(linker.unlink(if replaces { "/b/second" } else { "/b/other" }).await);
        };
        let look = async {
            sleep(pause).await;
            calm(if lists {
                looker.list("/a").await.map(drop)
            } else {
                looker.fstat(file).await.map(drop)
            });
        };
        futures_util::future::join(remove, look).await;
        if rng.chance(1, 4) && calm(linker.stat("/a/file").await).nlink != 1 {
            violation("O20", "a file with one name shows another link count".to_owned());
        }
        stats::count(stats::OPERATIONS);
    }
}
