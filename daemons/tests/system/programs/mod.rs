//! Real programs on real mounts. Each test has two scripts: the first works in a directory of one
//! mount, and the second looks at the result through another mount. Both must print what they print
//! in a local directory. In `two_hosts` the programs work on both mounts at once.
//!
//! A test whose program is not installed says that it was skipped. `.ci/run` installs all of them.

mod acls;
mod archives;
mod databases;
mod git;
mod overlays;
mod two_hosts;

use crate::common::cluster::{Cluster, Options};
use crate::common::{need_fuse, noise, text, turn};
use std::path::Path;
use std::process::Command;

/// A use of one program. The scripts are for bash, and find 300,000 random bytes in the file
/// `$NOISE`.
struct Use {
    name: &'static str,
    /// A command that succeeds if the program is installed.
    probe: &'static str,
    works: &'static str,
    looks: &'static str,
}

impl Use {
    /// Compares the mounts with a local directory. Returns what the scripts have printed, unless
    /// the test is skipped.
    fn compare(&self) -> Option<String> {
        if !is_installed(self.name, self.probe) {
            return None;
        }
        let _turn = turn();
        need_fuse();
        let cluster = Cluster::start(self.name, Options::new(1, 2));
        let here = cluster.mount("here");
        let there = cluster.mount("there");
        let home = cluster.temp.dir("home");
        let local = cluster.temp.dir("local");
        std::fs::write(home.join("noise"), noise(1, 300_000)).unwrap();
        std::fs::create_dir(here.path("work")).unwrap();
        let run = |first: &Path, second: &Path| {
            script(self.works, first, &home) + &script(self.looks, second, &home)
        };
        let expected = run(&local, &local);
        assert_eq!(run(&here.path("work"), &there.path("work")), expected);
        Some(expected)
    }
}

/// Whether the command `probe` succeeds. If not, the test is skipped, and this function says so.
pub fn is_installed(name: &str, probe: &str) -> bool {
    let succeeds = Command::new("bash").args(["-c", probe]).output().unwrap().status.success();
    if !succeeds {
        mooseng_proptests::skipped(&format!("needs {name}"));
    }
    succeeds
}

/// Runs a script that must succeed, and returns its standard output.
fn script(lines: &str, dir: &Path, home: &Path) -> String {
    let mut bash = Command::new("bash");
    bash.args(["-euo", "pipefail", "-c", lines]).current_dir(dir);
    bash.env("HOME", home).env("NOISE", home.join("noise")).env("LC_ALL", "C");
    let output = bash.output().unwrap();
    let out = text(&output.stdout);
    let err = text(&output.stderr);
    assert!(output.status.success(), "in {}: {lines}\n{out}{err}", dir.display());
    out
}
