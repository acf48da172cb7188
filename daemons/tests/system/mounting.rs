//! Mounts that administrators create, change and end by hand, by mount(8) and by fstab, also one
//! after the other on the same directory.

use crate::common::cluster::{Cluster, Mount, Options, mounted};
use crate::common::{
    self, Daemon, OWN_MOUNTS, TempDir, need_fuse, one_line, program, text, turn, until,
};
use mooseng_client::{Client, ClientConfig};
use rustix::mount::MountFlags;
use rustix::process::Signal;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

/// Longer than the kernel uses attributes without asking the mount.
const PAST_TTL: Duration = Duration::from_millis(1_300);

#[test]
fn a_mount_removes_itself_only() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("own", Options::new(1, 2));
    the_next_mount_stays_when_files_of_the_old_one_are_closed(&cluster);
    the_next_mount_stays_when_the_old_one_is_given_up(&cluster);
    an_aborted_mount_is_cleared_away(&cluster);
}

#[test]
fn a_mount_is_used_as_any_other() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("mounting", Options::new(1, 2));
    an_open_file_can_be_handed_to_another_user(&cluster);
    signals_log_no_errors(&cluster);
    file_handles_work_after_the_kernel_forgot_the_files(&cluster);
    mount_8_and_fstab_work(&cluster);
}

#[test]
fn a_mount_point_may_be_one_already() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("covering", Options::new(1, 2));
    let script = r#"
        exec 2>&1
        trap 'umount -l bound auto dead 2>/dev/null || true' EXIT
        types() { grep " $PWD/$1 " /proc/self/mounts | cut -d' ' -f3 | xargs; }
        mkdir volume bound auto dead

        mount --bind volume bound
        "$BIN-mount" "$MASTERS" bound
        echo here >bound/file
        "$BIN" umount bound
        test ! -e bound/file

        # As under systemd, the mount's program is in the automounter's process group.
        if grep -qw autofs /proc/filesystems; then
            mkfifo pipe
            exec 5<>pipe
            mount -t autofs -o fd=5,minproto=5,maxproto=5,direct none auto
            "$BIN-mount" "$MASTERS" auto
            test "$(types auto) $(cat auto/file)" = "autofs fuse.mooseng here"
            "$BIN" umount auto
            test "$(types auto)" = autofs
        else
            echo "skipped: this kernel has no autofs"
        fi

        "$BIN-mount" -f "$MASTERS" dead &
        for try in $(seq 600); do test -e dead/file && break; sleep 0.05; done
        exec 6<dead/file
        kill -9 $!
        wait $! || true
        "$BIN-mount" "$MASTERS" dead 6<&-
        test "$(types dead) $(cat dead/file)" = "fuse.mooseng here"
        echo all of it
    "#;
    let mut command = Command::new("env");
    command.args(OWN_MOUNTS).args(["sh", "-exc", script]).current_dir(cluster.temp.dir("points"));
    command.env("MASTERS", cluster.masters_flag()).env("BIN", program("mooseng"));
    let output = command.stdin(Stdio::null()).output().unwrap();
    let said = text(&output.stdout);
    said.lines()
        .filter_map(|line| line.strip_prefix("skipped: "))
        .for_each(mooseng_proptests::skipped);
    assert!(output.status.success() && said.contains("\nall of it\n"), "{said}");
}

fn the_next_mount_stays_when_files_of_the_old_one_are_closed(cluster: &Cluster) {
    let mut old = cluster.mount("place");
    fs::write(old.path("file"), b"kept").unwrap();
    let open = File::open(old.path("file")).unwrap();
    let mut daemon = old.daemon.take().unwrap();
    daemon.signal(Signal::TERM);
    until("the old mount is detached", 10, || (!mounted(&old.dir)).then_some(()));
    let new = cluster.mount("place");
    assert!(daemon.running(), "the old process must serve the open file");
    drop(open);
    until("the old process ends", 10, || (!daemon.running()).then_some(()));
    assert!(mounted(&new.dir), "the old process has removed the new mount");
    assert_eq!(fs::read(new.path("file")).unwrap(), b"kept");
    new.unmount();
}

/// A file of the old mount stays open for longer than its unmount waits.
fn the_next_mount_stays_when_the_old_one_is_given_up(cluster: &Cluster) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let dir = cluster.temp.dir("given-up");
    let masters = vec![cluster.master_address(0)];
    let config = mooseng_fuse::MountConfig {
        dir: dir.clone(),
        masters: masters.clone(),
        ttl: Duration::from_secs(1),
        allow_other: None,
        options: vec![],
        threads: 1,
        outlives_crashes: false,
    };
    let mut old = runtime.block_on(async {
        let limits = mooseng_core::limits::Limits::production().into();
        let host = "test".to_owned();
        let client = Client::connect(ClientConfig { masters, cluster: None, host, limits }).await;
        mooseng_fuse::mount(client.unwrap(), &config, tokio::runtime::Handle::current()).unwrap()
    });
    let open = File::create(dir.join("open")).unwrap();
    runtime.block_on(old.unmount(Duration::from_millis(100))).unwrap_err();
    let new = cluster.mount("given-up");
    drop(old);
    assert!(mounted(&new.dir), "the end of the old mount has removed the new one");
    drop(open);
    new.unmount();
}

/// An administrator aborts a mount when its programs wait for masters that will never answer.
fn an_aborted_mount_is_cleared_away(cluster: &Cluster) {
    let mut mount = cluster.mount("aborted");
    let mut daemon = mount.daemon.take().unwrap();
    let connections = cluster.temp.dir("connections");
    let number = rustix::fs::minor(fs::metadata(&mount.dir).unwrap().dev());
    let control = Command::new("mount").args(["-t", "fusectl", "none"]).arg(&connections).status();
    assert!(control.unwrap().success());
    let aborted = fs::write(connections.join(number.to_string()).join("abort"), b"1");
    rustix::mount::unmount(&connections, rustix::mount::UnmountFlags::empty()).unwrap();
    aborted.unwrap();
    until("the process ends", 20, || (!daemon.running()).then_some(()));
    assert!(!mounted(&mount.dir), "a dead mount is left");
}

/// With `noallow_other` the kernel lets no other user into the mount. But a process of another user
/// can use an open file that it got from a process of the mount's user.
fn an_open_file_can_be_handed_to_another_user(cluster: &Cluster) {
    let mount = mount_with(cluster, "private", &["-o", "noallow_other"]);
    fs::write(mount.path("read"), b"abcdef").unwrap();
    let mut read = File::open(mount.path("read")).unwrap();
    let mut written = File::create(mount.path("written")).unwrap();
    let other_user = move || -> std::io::Result<Vec<u8>> {
        // Only this thread changes its user.
        let uid = rustix::process::Uid::from_raw(65_534);
        let gid = rustix::process::Gid::from_raw(65_534);
        rustix::thread::set_thread_res_gid(gid, gid, gid)?;
        rustix::thread::set_thread_res_uid(uid, uid, uid)?;
        let mut found = vec![0; 3];
        read.read_exact(&mut found)?;
        std::thread::sleep(PAST_TTL);
        found.resize(6, 0);
        read.read_exact(&mut found[3..])?;
        written.write_all(b"by another user")?;
        nix::unistd::close(written)?;
        Ok(found)
    };
    let found = std::thread::spawn(other_user).join().unwrap().unwrap();
    assert_eq!(found, b"abcdef");
    assert_eq!(fs::read(mount.path("written")).unwrap(), b"by another user");
    mount.unmount();
}

/// When a program that waits for the mount gets a signal, the kernel interrupts the request. The
/// mount must not log that as an error.
fn signals_log_no_errors(cluster: &Cluster) {
    let mount = cluster.mount("signals");
    let writer = |number: usize| {
        let mut command = Command::new("dd");
        command.args(["if=/dev/zero", "bs=4k", "count=500"]);
        command.arg(format!("of={}", mount.path(&number.to_string()).display()));
        command.stderr(Stdio::null()).spawn().unwrap()
    };
    let mut writers: Vec<_> = (0..16).map(writer).collect();
    // After this pause dd handles SIGUSR1, by printing its progress. Before, the signal would kill
    // it.
    common::pause(100);
    let end = Instant::now() + Duration::from_secs(1);
    while Instant::now() < end {
        for writer in &writers {
            let pid = rustix::process::Pid::from_child(writer);
            rustix::process::kill_process(pid, Signal::USR1).unwrap();
        }
    }
    writers.iter_mut().for_each(|writer| drop(writer.wait()));
    let said = mount.daemon.as_ref().unwrap().log();
    assert!(!said.contains("ERROR"), "{said}");
    mount.unmount();
}

/// An NFS server opens files by such handles. The test remounts to make the kernel forget the
/// files.
fn file_handles_work_after_the_kernel_forgot_the_files(cluster: &Cluster) {
    let mount = cluster.mount("handles");
    fs::create_dir_all(mount.path("a/b")).unwrap();
    fs::write(mount.path("a/b/file"), b"found again").unwrap();
    let places = ["a/b/file", "a/b", "a"].map(|name| (name, mount.path(name)));
    let known = places.map(|(name, path)| (name, Handle::of(&path), fs::metadata(&path).unwrap()));
    let root = File::open(&mount.dir).unwrap();
    for (name, handle, metadata) in known {
        let flags = MountFlags::NOSUID | MountFlags::NODEV;
        rustix::mount::mount_remount(&mount.dir, flags, "").unwrap();
        let file = handle.open(&root).unwrap_or_else(|e| panic!("{name}: {e}"));
        assert_eq!(file.metadata().unwrap().ino(), metadata.ino(), "{name}");
        if metadata.is_file() {
            assert_eq!(std::io::read_to_string(file).unwrap(), "found again");
        }
    }
    let gone = Handle::of(&mount.path("a/b/file"));
    fs::remove_file(mount.path("a/b/file")).unwrap();
    let error = gone.open(&root).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(libc::ESTALE), "{error}");
    drop(root);
    mount.unmount();
}

/// The script runs in its own mount namespace, where `/sbin` has the links that mount(8) needs.
fn mount_8_and_fstab_work(cluster: &Cluster) {
    let temp = TempDir::new("mount8");
    let links = temp.dir("sbin");
    let one = temp.dir("one");
    let two = temp.dir("two");
    for name in ["mount.mooseng", "mount.fuse.mooseng"] {
        symlink(program("mooseng-mount"), links.join(name)).unwrap();
    }
    let masters = cluster.masters_flag();
    let fstab = format!(
        "{masters} {one} mooseng defaults,_netdev,nofail,x-systemd.automount,noatime 0 0\n\
         {masters} {two} fuse.mooseng noauto,users,exec,relatime,comment=two,threads=2 0 0\n",
        one = one.display(),
        two = two.display(),
    );
    fs::write(temp.path().join("fstab"), fstab).unwrap();
    let script = r#"
        exec 2>&1
        sbin=$(realpath /sbin)
        mount -t overlay -o "lowerdir=$PWD/sbin:$sbin" none "$sbin"
        fstab="-T $PWD/fstab"
        trap 'umount one two 2>/dev/null || true' EXIT
        refused() { if "$@"; then echo "not refused: $*"; exit 1; fi; }

        mount $fstab -a
        echo here >one/file
        mount $fstab -a
        test "$(findmnt -no SOURCE,FSTYPE "$PWD/one")" = "$MASTERS fuse.mooseng"
        findmnt -no OPTIONS "$PWD/one" | grep noatime
        findmnt -no OPTIONS "$PWD/one" | refused grep nosuid
        mount $fstab "$PWD/two"
        findmnt -no OPTIONS "$PWD/two" | grep nosuid
        test "$(cat two/file)" = here

        mount -o remount,ro "$PWD/two"
        refused touch two/file
        mount -o remount,rw "$PWD/two"
        touch two/file
        mount -o remount,noexec,credential=/etc/none,threads=2 "$PWD/two"
        findmnt -no OPTIONS "$PWD/two" | grep noexec
        mount -o remount,exec "$PWD/two"
        findmnt -no OPTIONS "$PWD/two" | refused grep noexec
        exec 5>two/open
        refused mount -o remount,ro "$PWD/two"
        exec 5>&-

        umount two
        umount "$MASTERS"
        refused findmnt -t fuse.mooseng "$PWD/one"
        mount -f -t mooseng "$MASTERS" one
        refused findmnt "$PWD/one"
        code=0; mount -t mooseng "$MASTERS" one -o fast || code=$?
        test $code = 1
        code=0; mount -t mooseng "$MASTERS" missing || code=$?
        test $code = 32
        echo all of it
    "#;
    let mut command = Command::new("env");
    command.args(OWN_MOUNTS).args(["sh", "-exc", script]).current_dir(temp.path());
    let output: Output = command.env("MASTERS", masters).stdin(Stdio::null()).output().unwrap();
    let said = text(&output.stdout) + &text(&output.stderr);
    assert!(output.status.success() && said.contains("\nall of it\n"), "{said}");
}

#[test]
fn a_wrong_address_is_refused_at_once() {
    need_fuse();
    let temp = TempDir::new("address");
    let dir = text(temp.path().as_os_str().as_bytes());
    let begin = Instant::now();
    for wrong in ["127.0.0.1:99999", "127.0.0.1:", ":9420", "127.0.0.1:9420,127.0.0.1:x"] {
        let line = one_line("mooseng-mount", &[wrong, &dir], 2);
        let part = wrong.rsplit(',').next().unwrap();
        assert!(line.contains(&format!("`{part}`")) && line.contains("10.0.0.1:9420"), "{line}");
    }
    assert!(begin.elapsed() < Duration::from_secs(5), "{:?}", begin.elapsed());
}

#[test]
fn a_mount_says_what_it_waits_for() {
    need_fuse();
    let temp = TempDir::new("waiting");
    let address = format!("127.0.0.1:{}", common::free_ports(1));
    let mut command = Command::new(program("mooseng-mount"));
    command.args([&address, "--foreground"]).arg(temp.dir("mount"));
    let log = temp.path().join("log");
    let mut daemon = Daemon::start("waiting", &mut command, &log);
    let line = until("the mount prints a line", 10, || {
        let said = daemon.log();
        said.lines().find(|line| line.contains("waiting for a master")).map(str::to_owned)
    });
    assert!(line.contains(&address) && line.contains("refused"), "{line}");
    // It prints the line after 5 s, and gives up after 30 s.
    assert!(line.contains("giving up in 2"), "{line}");
    assert!(daemon.running());
    daemon.signal(Signal::TERM);
    until("the process ends", 10, || (!daemon.running()).then_some(()));
}

/// Mounts in a new PID namespace, as in a container. The kernel gives all callers of this mount the
/// thread id 0.
pub fn mount_in_container(cluster: &Cluster, name: &str) -> Mount {
    mount_through(cluster, name, &["unshare", "--pid", "--fork", "--kill-child"])
}

/// Mounts without the right to trace, so that the mount cannot see its callers' system calls.
pub fn mount_without_tracing(cluster: &Cluster, name: &str) -> Mount {
    mount_through(cluster, name, &["setpriv", "--bounding-set=-sys_ptrace", "--inh-caps=-all"])
}

/// Mounts through a command that runs its last arguments.
fn mount_through(cluster: &Cluster, name: &str, wrapper: &[&str]) -> Mount {
    let dir = cluster.temp.dir(name);
    let mut command = Command::new(wrapper[0]);
    command.args(&wrapper[1..]).arg(program("mooseng-mount"));
    command.arg(cluster.masters_flag()).arg(&dir).arg("--foreground");
    let log = cluster.temp.path().join(format!("{name}.log"));
    let daemon = Daemon::start(name, &mut command, &log);
    until("the mount is up", 30, || mounted(&dir).then_some(()));
    Mount { dir, daemon: Some(daemon) }
}

#[test]
fn a_mount_in_a_container_follows_a_file_that_is_replaced() {
    let _turn = turn();
    need_fuse();
    let cluster = Cluster::start("container", Options::new(1, 2));
    let writer = cluster.mount("writer");
    let inside = mount_in_container(&cluster, "inside");
    let last = common::knob("MOOSENG_REPLACEMENTS", 200);
    let replaced = AtomicU64::new(0);
    let replace = |version: u64| {
        fs::write(writer.path("new"), version.to_string()).unwrap();
        fs::rename(writer.path("new"), writer.path("file")).unwrap();
        replaced.store(version, SeqCst);
    };
    replace(0);
    let read = || {
        while let at_least = replaced.load(SeqCst)
            && at_least < last
        {
            let found: u64 = fs::read_to_string(inside.path("file")).unwrap().parse().unwrap();
            assert!(found >= at_least, "version {found} is read after {at_least} was written");
        }
    };
    std::thread::scope(|scope| {
        (0..6).for_each(|_| drop(scope.spawn(read)));
        (1..=last).for_each(replace);
    });

    // The kernel repeats these calls without a lookup that finds their inode.
    let removed = File::open(inside.path("file")).unwrap();
    fs::remove_file(inside.path("file")).unwrap();
    fs::create_dir(inside.path("dir")).unwrap();
    let dir = File::open(inside.path("dir")).unwrap();
    until("the directory is removed", 5, || fs::remove_dir(writer.path("dir")).ok());
    std::thread::sleep(PAST_TTL / 2);
    let again = fs::read_to_string(format!("/proc/self/fd/{}", removed.as_raw_fd()));
    assert_eq!(again.unwrap(), last.to_string());
    let error = fs::create_dir(format!("/proc/self/fd/{}/below", dir.as_raw_fd())).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::NotFound);
}

/// Mounts the cluster with more arguments for `mooseng-mount`.
fn mount_with(cluster: &Cluster, name: &str, more: &[&str]) -> Mount {
    let dir = cluster.temp.dir(name);
    let mut command = Command::new(program("mooseng-mount"));
    command.arg(cluster.masters_flag()).arg(&dir).arg("--foreground").args(more);
    let log = cluster.temp.path().join(format!("{name}.log"));
    let mut daemon = Daemon::start(name, &mut command, &log);
    until("the mount is up", 30, || {
        assert!(daemon.running(), "the mount ended: {}", daemon.log());
        mounted(&dir).then_some(())
    });
    Mount { dir, daemon: Some(daemon) }
}

/// A file handle from name_to_handle_at(2).
#[repr(C)]
struct Handle {
    bytes: u32,
    kind: i32,
    data: [u8; 128],
}

impl Handle {
    fn of(path: &Path) -> Handle {
        let name = std::ffi::CString::new(path.as_os_str().as_bytes()).unwrap();
        let mut handle = Handle { bytes: 128, kind: 0, data: [0; 128] };
        let mut mount = 0;
        // SAFETY: `bytes` is the size of `data`, and the name, the handle and `mount` outlive the
        // call.
        let outcome = unsafe {
            let into = (&raw mut handle).cast();
            libc::name_to_handle_at(libc::AT_FDCWD, name.as_ptr(), into, &raw mut mount, 0)
        };
        assert_eq!(outcome, 0, "{}: {}", path.display(), std::io::Error::last_os_error());
        handle
    }

    fn open(&self, mount: &File) -> std::io::Result<File> {
        let into = (&raw const *self).cast_mut().cast();
        // SAFETY: the kernel only reads the structure, and the returned descriptor has no other
        // owner.
        unsafe {
            match libc::open_by_handle_at(mount.as_raw_fd(), into, libc::O_RDONLY) {
                ..0 => Err(std::io::Error::last_os_error()),
                descriptor => Ok(File::from(OwnedFd::from_raw_fd(descriptor))),
            }
        }
    }
}
