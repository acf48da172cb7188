//! The end of a mount loses nothing silently, and a killed program ends without the masters.

use crate::common::cluster::{Cluster, Mount, Options, mounted};
use crate::common::{need_fuse, noise, one_line, pause, program, signal_all, text, turn, until};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};

fn shell(script: &str, mount: &Mount) -> Child {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).env("DIR", &mount.dir).env("BIN", program("mooseng"));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()
}

/// Mounts, and closes a new file `name/file` while the chunkservers are stopped. They stay stopped.
fn mount_with_unstored_file(cluster: &Cluster, name: &str) -> Mount {
    let mount = until("the masters let a mount hold a directory", 20, || {
        let mount = cluster.mount(name);
        let _ = fs::remove_dir_all(mount.path(name));
        fs::create_dir(mount.path(name)).unwrap();
        fs::write(mount.path(name).join("first"), b"small").unwrap();
        (mount.stats()["client"]["answered_early"] != 0).then_some(mount)
    });
    signal_all(&cluster.chunkservers, Signal::STOP);
    fs::write(mount.path(name).join("file"), noise(1, 300_000)).unwrap();
    mount
}

#[test]
fn an_unmount_returns_when_all_is_durable() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("unmounting", Options::new(1, 2));
    // With -c, as systemd calls it, umount(8) asks the mount nothing by itself. Only this script
    // sees the link.
    let helper = r#"mkdir "$DIR.sbin"; ln -s "$BIN-mount" "$DIR.sbin/umount.fuse.mooseng"
        unshare -m sh -ec 's=$(realpath /sbin); mount -t overlay -o "lowerdir=$DIR.sbin:$s" none "$s"; umount -c "$DIR"'"#;
    for (name, script) in [
        ("plain", r#"umount "$DIR""#),
        ("own", r#""$BIN" umount "$DIR""#),
        ("lazy", r#""$BIN" umount --lazy "$DIR""#),
        ("helper", helper),
    ] {
        let mut mount = mount_with_unstored_file(&cluster, name);
        let mut umount = shell(script, &mount);
        pause(300);
        let early = umount.try_wait().unwrap();
        signal_all(&cluster.chunkservers, Signal::CONT);
        assert_eq!(early, None, "{name}: the unmount has not waited");
        assert!(umount.wait().unwrap().success(), "{name}");
        // The machine loses its power. The next mount ends the session.
        drop(mount.daemon.take());
        drop(mount);
        let reader = cluster.mount(name);
        assert!(fs::read(reader.path(name).join("file")).unwrap() == noise(1, 300_000), "{name}");
    }
}

#[test]
fn an_unmount_fails_if_data_was_lost() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("unmount-loss", Options::new(1, 2));
    for name in ["own", "plain", "signal"] {
        let mut mount = mount_with_unstored_file(&cluster, name);
        end_session(&cluster, &mount);
        signal_all(&cluster.chunkservers, Signal::CONT);
        let said = match name {
            "own" => one_line("mooseng", &["umount", mount.dir.to_str().unwrap()], 1),
            "plain" => {
                let output = Command::new("umount").arg(&mount.dir).output().unwrap();
                assert!(text(&output.stderr).contains("busy"), "{output:?}");
                mount.daemon.as_ref().unwrap().log()
            }
            _ => {
                let daemon = mount.daemon.as_mut().unwrap();
                daemon.signal(Signal::TERM);
                until("the process ends", 30, || (!daemon.running()).then_some(()));
                daemon.log()
            }
        };
        let report =
            "300000 bytes of closed files are not saved at their original paths; 1 file was";
        assert!(said.contains(report), "{name}: {said}");
        if name != "signal" {
            assert!(mounted(&mount.dir), "{name}");
            mount.unmount();
        }
    }
}

/// Ends the session of a running mount: a copy of its lock file, which no process has locked, makes
/// the next mount do so.
fn end_session(cluster: &Cluster, mount: &Mount) {
    let pid = mount.daemon.as_ref().unwrap().pid();
    let file = until("the mount has its lock file", 10, || {
        let open = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten();
        let mut paths = open.filter_map(|entry| fs::read_link(entry.path()).ok());
        paths.find(|path| path.starts_with("/run/mooseng"))
    });
    let cluster_id = fs::read(&file).unwrap();
    fs::remove_file(&file).unwrap();
    fs::write(&file, cluster_id).unwrap();
    cluster.mount("successor").unmount();
}

#[test]
fn killed_programs_end_while_the_masters_are_absent() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("killed", Options::new(1, 2));
    let mount = cluster.mount("mount");
    let other = cluster.mount("other");
    for name in ["written", "opened", "locked"] {
        File::create(other.path(name)).unwrap().sync_all().unwrap();
    }
    // After a lookup, the open of a small file would not need the masters.
    File::create(other.path("opened")).unwrap().set_len(8 << 20).unwrap();
    fs::create_dir(other.path("own")).unwrap();
    let start = |before: &str, then: &str| {
        let mut child = shell(&format!("{before}; echo; read go; {then}"), &mount);
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut String::new()).unwrap();
        child
    };
    let mut killed = [
        start(":", r#"exec stat -f "$DIR""#),
        start(r#"test -e "$DIR/opened""#, r#"exec 3<"$DIR/opened""#),
        // This program waits in no request. Its exit closes a file with written bytes.
        start(r#"exec 3<>"$DIR/written""#, "exec cat >&3"),
        start(r#"exec 3<>"$DIR/locked""#, "exec flock 3"),
    ];
    // This program has a directory of its own: the others would wait for the kernel's lock of it,
    // and not for the mount.
    let mut handles = start(r#"trap : USR1; cd "$DIR/own""#, "exec 3>new");
    signal_all(&cluster.masters, Signal::STOP);
    for child in killed.iter_mut().chain([&mut handles]) {
        child.stdin.as_mut().unwrap().write_all(b"\nbytes").unwrap();
    }
    pause(300);
    // The kernel reports only the first signal to the mount.
    kill_process(Pid::from_child(&handles), Signal::USR1).unwrap();
    for child in &killed {
        kill_process(Pid::from_child(child), Signal::STOP).unwrap();
    }
    pause(50);
    killed.iter_mut().for_each(|child| child.kill().unwrap());
    for (at, child) in killed.iter_mut().enumerate() {
        let status = until(&format!("program {at} ends"), 20, || child.try_wait().unwrap());
        assert_eq!(status.signal(), Some(libc::SIGKILL), "program {at}");
    }
    assert_eq!(handles.try_wait().unwrap(), None, "a signal with a handler has ended a call");
    signal_all(&cluster.masters, Signal::CONT);
    assert!(handles.wait().unwrap().success());
    let locked = File::open(other.path("locked")).unwrap();
    until("the killed program has no lock", 20, || locked.try_lock().ok());
    until("the written bytes arrive", 20, || {
        (fs::read(other.path("written")).unwrap() == b"bytes").then_some(())
    });
    mount.unmount();
}
