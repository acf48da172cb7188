//! What the kernel tells about this machine's users, sockets and addresses.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "the seam itself")]

use std::io::{self, BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

/// Whether this is root or the user of this process. Both can read the process's credential anyway.
pub fn is_own_user(uid: u32) -> bool {
    uid == 0 || uid == rustix::process::geteuid().as_raw()
}

/// A random text that all processes under this kernel share, also those in containers; empty if it
/// is hidden.
pub fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

/// Whether the block device with this number, or the one whose partition it is, has spinning disks.
pub(super) fn is_rotational(device: u64) -> Option<bool> {
    let dir = format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    let read = |queue| std::fs::read_to_string(format!("{dir}/{queue}/rotational")).ok();
    Some(read("queue").or_else(|| read("../queue"))?.trim() == "1")
}

/// The name of the block device with this number, and the serial numbers of its disks.
pub(super) fn name_and_serial(device: u64) -> (String, String) {
    let dir = format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    let Ok(dir) = std::fs::canonicalize(dir) else { return Default::default() };
    let name = std::fs::read_to_string(dir.join("dm/name"));
    let name = name.unwrap_or_else(|_| dir.file_name().unwrap_or_default().display().to_string());
    (name.trim().to_owned(), crate::pb::clip(&serials(&dir).join(","), 128))
}

/// Those of a device in sysfs, which may lie on partitions, LVM or RAID.
fn serials(device: &Path) -> Vec<String> {
    if device.join("partition").exists() {
        return serials(&device.join(".."));
    }
    // virtio, NVMe, and SCSI or SATA, whose page of product data has a header of four bytes.
    let places = [("serial", 0), ("device/serial", 0), ("device/vpd_pg80", 4)];
    let own = places.into_iter().find_map(|(file, header)| {
        let bytes = std::fs::read(device.join(file)).ok()?;
        let text = String::from_utf8_lossy(bytes.get(header..)?);
        Some(text.trim_matches(['\0', ' ', '\n']).to_owned()).filter(|text| !text.is_empty())
    });
    let below = device.join("slaves").read_dir().into_iter().flatten().flatten();
    let mut all = Vec::from_iter(own.into_iter().chain(below.flat_map(|it| serials(&it.path()))));
    all.sort();
    all.dedup();
    all
}

/// The user whose socket on this machine is connected from `peer` to `local`.
pub fn tcp_peer_user(peer: SocketAddr, local: SocketAddr) -> Option<u32> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].into_iter();
    // On a machine with many sockets a table has megabytes, so it is read line by line.
    let tables = tables.filter_map(|path| std::fs::File::open(path).ok());
    let mut lines = tables.flat_map(|table| BufReader::new(table).lines().map_while(Result::ok));
    lines.find_map(|line| user_in(&line, peer, local))
}

fn user_in(line: &str, peer: SocketAddr, local: SocketAddr) -> Option<u32> {
    let fields: Vec<&str> = line.split_whitespace().take(10).collect();
    let [_, from, to, state, _, _, _, uid, _, inode] = fields[..] else { return None };
    let is = |text, address: SocketAddr| {
        parse(text) == Some((address.ip().to_canonical(), address.port()))
    };
    // A socket that its process has closed shows uid 0.
    let is_open = state == "01" && inode != "0";
    (is_open && is(from, peer) && is(to, local)).then(|| uid.parse().ok())?
}

/// The kernel prints an address as words of 32 bits in the machine's byte order.
fn parse(text: &str) -> Option<(IpAddr, u16)> {
    let (words, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for at in (0..words.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(words.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    }
    let v4 = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
    let ip = v4.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from)).ok()?;
    Some((ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

/// The addresses of this machine's network interfaces that are up. Those with a link come first,
/// and IPv4 before IPv6.
pub fn interfaces() -> io::Result<Vec<IpAddr>> {
    let mut list = std::ptr::null_mut();
    let mut found = Vec::new();
    // SAFETY: the call only stores a pointer in `list`.
    if unsafe { libc::getifaddrs(&mut list) } != 0 {
        return Err(io::Error::last_os_error());
    }
    let mut next = list;
    // SAFETY: each link of the list is null or points to an entry, until the list is freed below.
    while let Some(entry) = unsafe { next.as_ref() } {
        next = entry.ifa_next;
        let address = entry.ifa_addr;
        let has = |flag: i32| entry.ifa_flags & flag as u32 != 0;
        // SAFETY: an entry's address is null or points to a socket address of the family that it
        // names.
        let ip = unsafe {
            match address.as_ref().map(|address| i32::from(address.sa_family)) {
                Some(libc::AF_INET) => {
                    let address = address.cast::<libc::sockaddr_in>().read_unaligned();
                    IpAddr::from(address.sin_addr.s_addr.to_ne_bytes())
                }
                Some(libc::AF_INET6) => IpAddr::from(
                    address.cast::<libc::sockaddr_in6>().read_unaligned().sin6_addr.s6_addr,
                ),
                _ => continue,
            }
        };
        found.extend(has(libc::IFF_UP).then_some((!has(libc::IFF_RUNNING), ip)));
    }
    // SAFETY: getifaddrs has made the list, and no reference into it is left.
    unsafe { libc::freeifaddrs(list) };
    found.sort_by_key(|(has_no_link, ip)| (*has_no_link, ip.is_ipv6()));
    Ok(found.into_iter().map(|(_, ip)| ip).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_has_the_serial_numbers_of_the_disks_below_it() {
        let top = std::env::temp_dir().join(format!("mooseng-{}", crate::seam::rng::random_u64()));
        let put = |path: &str, bytes: &[u8]| {
            std::fs::create_dir_all(top.join(path).parent().unwrap()).unwrap();
            std::fs::write(top.join(path), bytes).unwrap();
        };
        put("slaves/nvme0n1/device/serial", b"S64F   \n");
        put("slaves/sda/device/vpd_pg80", b"\0\x80\0\x14   ZA1B");
        put("slaves/sda/sda1/partition", b"1");
        assert_eq!(serials(&top), ["S64F", "ZA1B"]);
        assert_eq!(serials(&top.join("slaves/sda/sda1")), ["ZA1B"]);
        std::fs::remove_dir_all(top).unwrap();
    }

    #[tokio::test]
    async fn only_an_open_socket_names_its_user() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let local = listener.local_addr().unwrap();
        let dialled = tokio::net::TcpStream::connect(local).await.unwrap();
        let (_accepted, peer) = listener.accept().await.unwrap();
        assert_eq!(tcp_peer_user(peer, local), Some(rustix::process::geteuid().as_raw()));
        drop(dialled);
        assert_eq!(tcp_peer_user(peer, local), None);
    }
}
