//! `undo`, `clone` and `diff` as users run them.

mod databases;
mod removals;
mod rights;
mod trees;
mod versions;

use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::{Turn, need_fuse, text, turn, unprivileged};
use std::process::Command;

/// Users of one primary group. Ann and Bob are also in a team, which Eve is not.
const ROOT: &str = "--reuid 0";
const ANN: &str = "--reuid 1001 --regid 100 --groups 200";
const BOB: &str = "--reuid 1002 --regid 100 --groups 200";
const EVE: &str = "--reuid 1003 --regid 100 --clear-groups";

/// A mount that all users may write.
struct Desk {
    mount: Mount,
    cluster: Cluster,
    _turn: Turn,
}

impl Desk {
    fn new(name: &str) -> Desk {
        Desk::with(name, Options::new(1, 2))
    }

    fn with(name: &str, options: Options) -> Desk {
        let _turn = turn();
        need_fuse();
        let cluster = Cluster::start(name, options);
        // This copies the program to where all users can run it.
        unprivileged(&cluster.temp, "mooseng");
        let desk = Desk { mount: cluster.mount("here"), cluster, _turn };
        desk.run("chmod 777 .");
        desk
    }

    /// The exit code of a line of shell, and what it prints with its errors.
    fn ends(&self, user: &str, line: &str) -> (i32, String) {
        let path =
            format!("{}:{}", self.cluster.temp.path().display(), std::env::var("PATH").unwrap());
        let mut shell = Command::new("setpriv");
        shell.args(user.split(' ')).args([
            "bash",
            "-ec",
            &format!("exec 2>&1; umask 22; cd \"$0\"; {line}"),
        ]);
        let output = shell
            .arg(&self.mount.dir)
            .env("LC_ALL", "C")
            .env("PATH", path)
            .current_dir("/")
            .output()
            .unwrap();
        (output.status.code().unwrap(), text(&output.stdout))
    }

    /// What a line prints, which must succeed.
    #[track_caller]
    fn run_as(&self, user: &str, line: &str) -> String {
        let (code, said) = self.ends(user, line);
        assert_eq!(code, 0, "{line}: {said}");
        said
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        self.run_as(ROOT, line)
    }

    /// What a line prints, which must end with 1.
    #[track_caller]
    fn fails(&self, user: &str, line: &str) -> String {
        let (code, said) = self.ends(user, line);
        assert_eq!(code, 1, "{line}: {said}");
        said
    }

    fn snapshot(&self, name: &str) {
        self.cluster.admin(&format!("snapshot create / {name}"));
    }
}

#[track_caller]
fn assert_says(said: &str, parts: &[&str]) {
    for part in parts {
        assert!(said.contains(part), "no {part:?} in: {said}");
    }
}
