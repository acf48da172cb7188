//! The racing programs of `mooseng_proptests::racing` on three real mounts, under partitions, pauses,
//! kills and evictions. `MOOSENG_RACING_SECONDS` sets the length of the run, and
//! `MOOSENG_RACING_SEED` its sequence of faults.

mod nemesis;
mod process;

use crate::common::forked::is_apart;
use crate::common::{knob, need_fuse, until};
use crate::programs::is_installed;
use futures_util::FutureExt;
use mooseng_proptests::SplitMix;
use mooseng_proptests::racing::{self, History, MOUNTS, Role};
use nemesis::Nemesis;
use process::{Process, Root};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Ends the programs also if the test panics.
struct Ending<'a>(&'a History);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// The calls of a real process block, so its futures never wait.
fn finish<T>(program: impl Future<Output = T>) -> T {
    program.now_or_never().expect("no call is asynchronous")
}

#[test]
#[ignore = "takes a minute"]
fn racing_programs_get_what_the_manual_promises() {
    need_fuse();
    if !is_installed("nftables", "nft --version")
        || !is_apart("racing::racing_programs_get_what_the_manual_promises")
    {
        return;
    }
    crate::released::own_network();
    let seed = knob("MOOSENG_RACING_SEED", 1);
    let time = Duration::from_secs(knob("MOOSENG_RACING_SECONDS", 40));

    let roots: [Root; MOUNTS] = Default::default();
    let mut nemesis = Nemesis::start(&roots, SplitMix(seed));
    let began = Instant::now();
    let history = History::default();
    let process = |mount: usize| Process::new(&roots[mount], began);
    finish(racing::set_up(&mut process(0), &history)).unwrap();

    std::thread::scope(|threads| {
        let _ending = Ending(&history);
        for mount in 0..MOUNTS {
            for (nth, role) in Role::all_of(mount).into_iter().enumerate() {
                let seed = seed * 100 + (mount * 10 + nth) as u64;
                let (process, history) = (&process, &history);
                threads.spawn(move || {
                    // Otherwise the programs that the nemesis starts would inherit the descriptors, and
                    // wait for a mount when they close them.
                    // SAFETY: the thread uses no descriptor that another one opens or closes later.
                    assert_eq!(unsafe { libc::unshare(libc::CLONE_FILES) }, 0);
                    finish(racing::run(process(mount), history, role, mount, seed))
                });
            }
        }
        while began.elapsed() < time {
            nemesis.strike();
            history.outage_ends();
        }
    });

    // The first attempt may report earlier losses.
    for mount in nemesis.mounts() {
        let sync =
            || rustix::fs::getxattr(&mount.dir, mooseng_core::posix::xattrs::SYNC, &mut [0; 4096]);
        until("a mount has stored everything", 120, || sync().ok().filter(|len| *len == 0));
    }
    let verdict = finish(racing::check(&mut process(0), &history, Duration::ZERO)).unwrap();
    // One example of each kind says most.
    let kind = |violation: &str| violation.replace(char::is_numeric, "");
    let shown = BTreeMap::from_iter(verdict.violations.iter().map(|it| (kind(it), it)));
    let shown = Vec::from_iter(shown.into_values());
    assert!(shown.is_empty(), "{} violations: {shown:#?}", verdict.violations.len());
    assert!(verdict.jobs_won > 0 && verdict.readings > 0 && verdict.files_in_place > 0);
    println!("{verdict:?} after {} faults", nemesis.faults);
}
