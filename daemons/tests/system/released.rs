//! The commands in the README and the OPERATIONS of version 0.1.0 run unchanged against a new
//! cluster. They run in namespaces of their own, which have the addresses and directories that
//! those pages name.

use crate::common::{alone, need_fuse, need_root, program, text};
use std::os::fd::AsRawFd;
use std::process::Command;

#[test]
fn the_commands_of_version_0_1_0_run_unchanged() {
    // A new namespace of mounts would keep those of other tests alive.
    let _turn = alone();
    need_fuse();
    let mut script = Command::new("unshare");
    script.args([
        "--mount",
        "--pid",
        "--fork",
        "--kill-child",
        "--mount-proc",
        "timeout",
        "240",
        "bash",
        "-c",
        include_str!("data/0.1.0.sh"),
        "released",
    ]);
    script.arg(program("mooseng").parent().unwrap()).env_remove("MOOSENG_CREDENTIALS");
    let run = move || {
        own_network();
        script.output().unwrap()
    };
    let output = std::thread::spawn(run).join().unwrap();
    assert!(output.status.success(), "{}\n{}", text(&output.stdout), text(&output.stderr));
}

/// Moves this thread into a new network whose loopback interface has the addresses 10.0.0.1 to
/// 10.0.0.10.
pub fn own_network() {
    need_root();
    // SAFETY: the call takes no pointer, and the thread keeps its descriptors.
    assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET) }, 0, "cannot make a network namespace");
    let socket = std::net::UdpSocket::bind("0.0.0.0:0").unwrap();
    // netdevice(7): a request has the interface's name in 16 bytes, then the value.
    let set = |call, name: &str, value: &[u8]| {
        let mut request = [0; size_of::<libc::ifreq>()];
        request[..name.len()].copy_from_slice(name.as_bytes());
        request[16..][..value.len()].copy_from_slice(value);
        // SAFETY: the kernel reads one `ifreq`, and the buffer has that size.
        let status = unsafe { libc::ioctl(socket.as_raw_fd(), call, request.as_mut_ptr()) };
        assert_eq!(status, 0, "{name}");
    };
    let address = |ip: [u8; 4]| [&(libc::AF_INET as u16).to_ne_bytes()[..], &[0, 0], &ip].concat();
    set(libc::SIOCSIFFLAGS, "lo", &(libc::IFF_UP as u16).to_ne_bytes());
    for host in 1..=10 {
        set(libc::SIOCSIFADDR, &format!("lo:{host}"), &address([10, 0, 0, host]));
        set(libc::SIOCSIFNETMASK, &format!("lo:{host}"), &address([255; 4]));
    }
}
