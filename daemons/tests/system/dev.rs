//! `mooseng dev`: restarts, commands that it runs, the FUSE options that the kernel grants its
//! mount, and the number of requests that the kernel sends for common calls.

use crate::common;
use crate::common::{
    Daemon, TempDir, alone, cluster, free_ports, need_fuse, pause, program, tree, turn, until,
};
use serde_json::Value;
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

/// A running `mooseng dev`.
struct Dev {
    mount: PathBuf,
    daemon: Option<Daemon>,
}

impl Dev {
    fn start(temp: &TempDir, port: u16, more: &[&str]) -> Dev {
        need_fuse();
        let mount = temp.path().join("mount");
        let mut command = Command::new(program("mooseng"));
        command.arg("dev").arg("--mount").arg(&mount).arg("--data").arg(temp.path().join("data"));
        command.args(["--port", &port.to_string()]).args(more);
        let mut daemon = Daemon::start("dev", &mut command, &temp.path().join("dev.log"));
        until("dev is up", 60, || {
            assert!(daemon.running(), "dev ended: {}", daemon.log());
            cluster::mounted(&mount).then_some(())
        });
        Dev { mount, daemon: Some(daemon) }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.mount.join(name)
    }

    fn stats(&self) -> Value {
        serde_json::from_slice(&common::xattr(&self.mount, mooseng_fuse::STATS)).unwrap()
    }

    fn stop(mut self) {
        self.daemon.take().unwrap().stop();
        assert!(!cluster::mounted(&self.mount), "dev unmounts at its end");
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        if self.daemon.take().is_some() {
            while cluster::mounted(&self.mount) && mooseng_fuse::unmount(&self.mount, true).is_ok()
            {
            }
        }
    }
}

#[test]
fn files_are_kept_across_restarts() {
    let _turn = turn();
    let temp = TempDir::new("dev");
    let port = free_ports(5);
    let source = temp.dir("source");
    tree::make(&source, 120);
    let want = tree::hash(&source);

    let dev = Dev::start(&temp, port, &[]);
    tree::copy(&source, &dev.path("tree"), false, &mut |_| {}).unwrap();
    tree::assert_same("at once", &want, &tree::hash(&dev.path("tree")));
    let status =
        common::json("mooseng", &["--masters", &format!("127.0.0.1:{port}"), "--json", "status"]);
    assert_eq!(cluster::count(&status["servers"], |server| server["alive"] == true), 3);
    assert_eq!(status["under_replicated"], 0, "{status:#}");
    assert_eq!(status["enforced"], true, "{status:#}");
    dev.stop();

    let dev = Dev::start(&temp, port, &[]);
    tree::assert_same("after a restart", &want, &tree::hash(&dev.path("tree")));
    // Commands find the cluster through the mount.
    let file = dev.path("tree/d0/e0/file 42 \u{e9}.bin");
    let info = common::json("mooseng", &["--json", "file", "info", &file.to_string_lossy()]);
    assert_eq!(info["size"], std::fs::metadata(&file).unwrap().len(), "{info:#}");
    dev.stop();
}

#[test]
fn dev_runs_a_command_and_returns_its_exit_code() {
    let _turn = turn();
    need_fuse();
    let temp = TempDir::new("command");
    let mount = temp.path().join("m");
    let data = temp.path().join("d");
    let port = free_ports(5).to_string();
    let run = |script: &str| {
        let dirs = [mount.to_str().unwrap(), data.to_str().unwrap()];
        let args = [
            "dev", "--mount", dirs[0], "--data", dirs[1], "--port", &port, "--", "sh", "-c", script,
        ];
        common::run("mooseng", &args)
    };
    let output = run("echo hello > $MOOSENG_MOUNT/hello && cat $MOOSENG_MOUNT/hello");
    let out = common::text(&output.stdout);
    let err = common::text(&output.stderr);
    assert!(output.status.success() && out.ends_with("hello\n"), "{out}{err}");
    assert_eq!(run("exit 7").status.code(), Some(7));
    assert!(run("grep -q hello $MOOSENG_MOUNT/hello").status.success());
    // If `dev` gets SIGTERM, it sends SIGTERM to the command and waits for its end.
    let script = "trap 'echo told > $MOOSENG_MOUNT/told; exit 9' TERM; kill -TERM $PPID; \
                sleep 20 > /dev/null 2>&1 & wait";
    assert_eq!(run(script).status.code(), Some(9));
    assert!(run("grep -q told $MOOSENG_MOUNT/told").status.success());
}

/// `dev` raises its own limit of open files. The command must not inherit that, because it may use
/// select(2).
#[test]
fn a_command_has_the_limit_of_open_files_that_dev_was_started_with() {
    let _turn = turn();
    need_fuse();
    let temp = TempDir::new("limit");
    let mount = temp.path().join("m");
    let data = temp.path().join("d");
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -S -n 256 && exec \"$@\"", "sh"]).arg(program("mooseng"));
    command.arg("dev").arg("--mount").arg(&mount).arg("--data").arg(&data);
    command.args(["--port", &free_ports(5).to_string(), "--", "sh", "-c"]);
    // During the `sleep`, `dev` raises its own limit again.
    command.arg("ulimit -S -n; ulimit -H -n; sleep 0.2; grep '^Max open files' /proc/$PPID/limits");
    let output = command.output().unwrap();
    let out = common::text(&output.stdout);
    let err = common::text(&output.stderr);
    assert!(output.status.success(), "{out}{err}");
    let lines: Vec<&str> = out.lines().rev().take(3).collect();
    let [dev, hard, soft] = lines[..] else { panic!("{out}") };
    assert_eq!(soft, "256", "{out}");
    assert_ne!(hard, "256", "{out}");
    let dev: Vec<&str> = dev.split_whitespace().collect();
    assert_eq!(dev[3..5], [hard, hard], "{out}");
}

#[test]
fn the_kernel_grants_all_options_and_sends_few_requests() {
    // A program that another test starts inherits open files for a moment, and the kernel flushes
    // them once more.
    let _turn = alone();
    let temp = TempDir::new("counts");
    let dev = Dev::start(&temp, free_ports(5), &[]);
    let init = dev.stats()["init"].clone();
    let flags: Vec<&str> =
        init["flags"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
    for flag in [
        "FUSE_HANDLE_KILLPRIV_V2",
        "FUSE_PARALLEL_DIROPS",
        "FUSE_DO_READDIRPLUS",
        "FUSE_READDIRPLUS_AUTO",
        "FUSE_CACHE_SYMLINKS",
        "FUSE_MAX_PAGES",
    ] {
        assert!(flags.contains(&flag), "{flag} was not granted: {init}");
    }
    assert!(!flags.contains(&"FUSE_WRITEBACK_CACHE"));
    // With this flag each write of the mount would cost the file its pages.
    assert!(!flags.contains(&"FUSE_AUTO_INVAL_DATA"));
    assert_eq!(flags.contains(&"FUSE_ASYNC_DIO"), flags.contains(&"FUSE_DIRECT_IO_ALLOW_MMAP"));
    assert_eq!(init["max_write"], 1 << 20);
    kernel_settings_are_applied(&dev.mount);

    creates_need_few_requests(&dev);
    writes_need_no_other_requests(&dev);
    dev.stop();
}

/// The kernel shows its settings for the connection to the mount in files.
fn kernel_settings_are_applied(mount: &Path) {
    let device = std::fs::metadata(mount).unwrap().dev();
    let minor = rustix::fs::minor(device);
    if let Ok(text) =
        std::fs::read_to_string(format!("/sys/fs/fuse/connections/{minor}/max_background"))
    {
        assert_eq!(text.trim(), "256");
    } else {
        mooseng_proptests::skipped("the check of max_background needs /sys/fs/fuse/connections");
    }
    if rustix::process::geteuid().is_root() {
        let path = format!("/sys/class/bdi/0:{minor}/read_ahead_kb");
        assert_eq!(std::fs::read_to_string(path).unwrap().trim(), "1024");
    } else {
        mooseng_proptests::skipped("the check of read_ahead_kb needs root");
    }
}

/// How often a kind of request was counted between two readings of the statistics.
fn difference(before: &Value, after: &Value, name: &str) -> u64 {
    let get = |stats: &Value| stats["requests"][name].as_u64().unwrap_or(0);
    get(after) - get(before)
}

/// create + 4 KiB + close: the kernel sends one lookup, create, write, flush and release for each
/// file, and no other request for which the mount must wait.
fn creates_need_few_requests(dev: &Dev) {
    const FILES: u64 = 50;
    let dir = dev.path("counted");
    std::fs::create_dir(&dir).unwrap();
    let before = dev.stats();
    for number in 0..FILES {
        let mut file = std::fs::File::create(dir.join(number.to_string())).unwrap();
        file.write_all(&[7; 4096]).unwrap();
    }
    // The kernel sends releases some time after close(2).
    let after = until("all files are released", 10, || {
        let now = dev.stats();
        (difference(&before, &now, "release") >= FILES).then_some(now)
    });
    for name in ["lookup", "create", "write", "flush", "release"] {
        assert_eq!(difference(&before, &after, name), FILES, "{name}: {:#}", after["requests"]);
    }
    for name in ["open", "setattr", "fsync", "other", "read"] {
        assert_eq!(difference(&before, &after, name), 0, "{name}: {:#}", after["requests"]);
    }
    // After every change the kernel drops the directory's attributes and asks again. The mount
    // answers from its cache.
    let asked = difference(&before, &after, "getattr");
    assert!(asked <= FILES + FILES / 5, "{asked} getattrs for {FILES} creates");
    let inline = difference(&before, &after, "answered_inline");
    assert!(inline >= FILES * 3 / 2, "{inline} answers without waiting for {FILES} creates");
}

/// An overwrite needs only the write request: no getxattr for capabilities, no getattr.
fn writes_need_no_other_requests(dev: &Dev) {
    const WRITES: u64 = 200;
    let path = dev.path("overwritten");
    std::fs::write(&path, vec![1; 1 << 20]).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
    pause(100);
    let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
    let before = dev.stats();
    for number in 0..WRITES {
        file.write_all_at(&[2; 4096], number % 256 * 4096).unwrap();
    }
    let after = dev.stats();
    assert_eq!(difference(&before, &after, "write"), WRITES);
    // One getxattr reads the statistics.
    let asked = difference(&before, &after, "getxattr");
    assert!(asked <= 2, "{asked} getxattrs for {WRITES} writes");
    let asked = difference(&before, &after, "getattr");
    assert!(asked <= 5, "{asked} getattrs for {WRITES} writes");
    // A request carries 256 pages, so 1 MiB in one call is one request, or two if the buffer does
    // not begin on a page.
    let before = dev.stats();
    file.write_all_at(&vec![3; 1 << 20], 0).unwrap();
    assert!(difference(&before, &dev.stats(), "write") <= 2);
}

#[test]
fn the_tutorial_prints_what_it_shows() {
    let _turn = turn();
    need_fuse();
    if Command::new("curl").arg("--version").output().is_err() {
        return mooseng_proptests::skipped("curl is missing");
    }
    let repository = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let page = std::fs::read_to_string(format!("{repository}/docs/tutorials/first-cluster.md"));
    let run = move || {
        // The tutorial uses the default ports.
        crate::released::own_network();
        let home = TempDir::new("tutorial");
        let path = format!("{}:/usr/bin:/bin", program("mooseng").with_file_name("").display());
        let mut shell = Command::new("timeout");
        shell.args(["-s", "KILL", "400"]).args(common::OWN_MOUNTS);
        shell.args(["unshare", "-pf", "--kill-child", "--mount-proc", "sh", "-ec"]);
        // `status` rightly warns of a disk that other tests keep busy, so the data lies in memory.
        shell.arg(r#"mount -t tmpfs none "$HOME"; exec bash"#);
        shell.current_dir(repository).env_clear().env("PATH", path).env("HOME", home.path());
        let page = page.unwrap().replace("/home/ann", &home.path().to_string_lossy());
        mooseng_proptests::tutorial::follow(&page, &mut shell);
    };
    std::thread::spawn(run).join().unwrap();
}
