//! Addresses as people type them: `10.0.0.1`, `master1:9420`, `::1`, `[::1]:9420`. An address
//! without a port gets the default port of the program that it is for.

use crate::fail::Fail;
use mooseng_wire::address::{ADDRESS_BYTES_MAX, ADDRESSES_MAX, are_bounded, ip_of};
use std::net::{Ipv4Addr, Ipv6Addr};

/// Default port of a master for clients, chunkservers and other masters.
pub const MASTER_PORT: u16 = 9420;
/// Default port of a master's gRPC service.
pub const GRPC_PORT: u16 = 9421;
/// Default port of a chunkserver.
pub const CHUNKSERVER_PORT: u16 = 9422;
/// Default port of a daemon's counters.
pub const METRICS_PORT: u16 = 9423;
/// Default port of `chunkserver_metrics`.
pub const CHUNKSERVER_METRICS_PORT: u16 = 9424;
/// Default port of a mount's metrics.
pub const MOUNT_METRICS_PORT: u16 = 9425;
/// Default port of a gateway of S3.
pub const S3_PORT: u16 = 9426;
/// Default port of its metrics.
pub const S3_METRICS_PORT: u16 = 9427;
/// Default port of the dashboard as a service.
pub const DASHBOARD_PORT: u16 = 9430;

/// Longest name in the domain name system, bytes.
const HOST_BYTES_MAX: usize = 253;

/// The addresses of masters in `texts` as `host:port`. Commas or blanks separate several in one
/// text.
pub fn masters<T: AsRef<str>>(texts: &[T]) -> Result<Vec<String>, Fail> {
    list(texts, MASTER_PORT)
}

/// As [`masters`], with another default port.
pub fn list<T: AsRef<str>>(texts: &[T], port: u16) -> Result<Vec<String>, Fail> {
    let separator = |c: char| c == ',' || c.is_whitespace();
    let items = texts.iter().flat_map(|text| text.as_ref().split(separator));
    items.filter(|item| !item.is_empty()).map(|item| server_address(item, port)).collect()
}

/// The addresses in `text` by which others reach a daemon, as `host:port` separated by commas.
pub fn advertised(text: &str, port: u16) -> Result<String, Fail> {
    let all = text.split(',').map(|one| parse(one, port)).collect::<Result<Vec<_>, _>>()?;
    if let Some(any) = all.iter().find(|one| ip_of(one).is_some_and(|ip| ip.is_unspecified())) {
        return Err(Fail::usage(format!(
            "other machines cannot connect to {any}: advertise this machine's own addresses, or \
             leave the setting out"
        )));
    }
    if !are_bounded(&all) {
        return Err(Fail::usage(format!(
            "advertise at most {ADDRESSES_MAX} addresses, each of at most {ADDRESS_BYTES_MAX} bytes"
        )));
    }
    Ok(all.join(","))
}

/// The address of a server to connect to.
fn server_address(text: &str, port: u16) -> Result<String, Fail> {
    let address = parse(text, port)?;
    if address.ends_with(":0") {
        return Err(refuse(text, "a server cannot listen on port 0"));
    }
    Ok(address)
}

/// One address as `host:port`, with `port` if the text names none. Port 0 makes a listener take a
/// free port.
pub fn parse(text: &str, port: u16) -> Result<String, Fail> {
    let text = text.trim();
    let (host, typed) = split(text).map_err(|why| refuse(text, &why))?;
    let port = match typed {
        Some(typed) => port_number(typed).map_err(|why| refuse(text, &why))?,
        None => port,
    };
    Ok(format!("{host}:{port}"))
}

/// The port of an address that [`parse`] returned.
pub fn port_of(address: &str) -> u16 {
    address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or(0)
}

/// The default address of the gRPC service of the master at `text`: the port after the master's
/// own.
pub fn grpc_of(text: &str) -> Result<String, Fail> {
    let address = parse(text, MASTER_PORT)?;
    let host = address.rsplit_once(':').map_or("", |(host, _)| host);
    match port_of(&address).checked_add(1) {
        Some(next) => Ok(format!("{host}:{next}")),
        None => Err(refuse(text, "the gRPC service needs the next port, and there is none")),
    }
}

fn refuse(text: &str, why: &str) -> Fail {
    Fail::usage(format!("`{text}` is not an address like 10.0.0.1:9420: {why}"))
}

/// The host, in brackets if it is an IPv6 address, and the port as typed, if there is one.
fn split(text: &str) -> Result<(String, Option<&str>), String> {
    if let Some((scheme, _)) = text.split_once("://") {
        return Err(format!("leave out `{scheme}://`"));
    }
    if let Some(rest) = text.strip_prefix('[') {
        let (host, rest) = rest.split_once(']').ok_or("`]` is missing")?;
        let port = match rest {
            "" => None,
            _ => Some(rest.strip_prefix(':').ok_or("only `:` and a port may follow `]`")?),
        };
        return Ok((format!("[{}]", ipv6(host)?), port));
    }
    match text.split_once(':') {
        None => Ok((host_name(text)?, None)),
        Some((host, port)) if !port.contains(':') => Ok((host_name(host)?, Some(port))),
        Some(_) => bare_ipv6(text),
    }
}

/// Splits an IPv6 address without brackets, where a port looks like one more group. A text that is
/// an address as a whole has no port, with two exceptions: `::1:7000` is a port of loopback, and in
/// `fd00::1:9420` the last group is one of the default ports.
fn bare_ipv6(text: &str) -> Result<(String, Option<&str>), String> {
    let (host, port) = text.rsplit_once(':').unwrap_or_default();
    let is_port = port.parse().is_ok_and(|port: u16| {
        (MASTER_PORT..=METRICS_PORT).contains(&port) || (host == "::1" && port >= 1000)
    });
    match ipv6(host) {
        Ok(host) if is_port || ipv6(text).is_err() => Ok((format!("[{host}]"), Some(port))),
        _ => Ok((format!("[{}]", ipv6(text)?), None)),
    }
}

/// An IPv6 address in the one spelling that daemons advertise. If it has a zone (`%2`), that must
/// be the number of a network interface.
fn ipv6(text: &str) -> Result<String, String> {
    let (address, zone) = text.split_once('%').map_or((text, None), |(a, zone)| (a, Some(zone)));
    let Ok(address) = address.parse::<Ipv6Addr>() else {
        return Err(format!("`{address}` is not an IPv6 address"));
    };
    match zone {
        Some(zone) if zone.parse::<u32>().is_err() => Err(format!(
            "use the number of the network interface instead of `{zone}` (see `ip link`)"
        )),
        Some(zone) => Ok(format!("{address}%{zone}")),
        None => Ok(address.to_string()),
    }
}

/// Checks a host name or an IPv4 address.
fn host_name(text: &str) -> Result<String, String> {
    let allowed = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    if text.is_empty() {
        return Err("the host is missing".to_owned());
    }
    if let Some(strange) = text.chars().find(|c| !allowed(c)) {
        return Err(format!("a host name cannot contain {strange:?}"));
    }
    if text.len() > HOST_BYTES_MAX || text.starts_with('.') || text.contains("..") {
        return Err("this is not a valid host name".to_owned());
    }
    let parts = text.split('.').count();
    let numeric = text.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    if numeric && parts == 1 {
        // A number alone is a port.
        return Err("the host is missing".to_owned());
    }
    // Resolvers also accept the old short forms with fewer than four numbers, such as 127.1.
    if numeric && parts >= 4 && text.parse::<Ipv4Addr>().is_err() {
        return Err("an IPv4 address has four numbers up to 255".to_owned());
    }
    Ok(text.to_owned())
}

fn port_number(text: &str) -> Result<u16, String> {
    if text.is_empty() {
        return Err("the port after `:` is missing".to_owned());
    }
    if !text.bytes().all(|b| b.is_ascii_digit()) {
        return Err(format!("`{text}` is not a port"));
    }
    text.parse().map_err(|_| format!("port {text} is above 65535"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_may_be_left_out() {
        for (typed, meant) in [
            ("10.0.0.1", "10.0.0.1:9420"),
            (" 10.0.0.1:1 ", "10.0.0.1:1"),
            ("master-1.example.org", "master-1.example.org:9420"),
            ("Master_1:09420", "Master_1:9420"),
            ("127.1", "127.1:9420"),
            ("::1", "[::1]:9420"),
            ("[::1]", "[::1]:9420"),
            ("[::1]:7", "[::1]:7"),
            ("::1:9999", "[::1]:9999"),
            ("fd00::1:2", "[fd00::1:2]:9420"),
            ("fd00::1:9422", "[fd00::1]:9422"),
            ("fd00::5054:ff:fe12:3456", "[fd00::5054:ff:fe12:3456]:9420"),
            ("fd00::1:1000", "[fd00::1:1000]:9420"),
            ("[FD00:0::01]:7", "[fd00::1]:7"),
            ("2001:db8::1234", "[2001:db8::1234]:9420"),
            ("1:2:3:4:5:6:7:8:90", "[1:2:3:4:5:6:7:8]:90"),
            ("::ffff:10.0.0.1", "[::ffff:10.0.0.1]:9420"),
            ("[fe80::1%2]:7", "[fe80::1%2]:7"),
        ] {
            let parsed = parse(typed, MASTER_PORT).unwrap_or_else(|e| panic!("{typed}: {e}"));
            assert_eq!(parsed, meant, "{typed}");
            assert_eq!(parse(&parsed, 5).unwrap(), meant, "parsed again");
        }
        assert_eq!(parse("h", CHUNKSERVER_PORT).unwrap(), "h:9422");
    }

    #[test]
    fn a_wrong_address_is_one_line_with_the_reason() {
        for (typed, why) in [
            ("127.0.0.1:99999", "port 99999 is above 65535"),
            ("127.0.0.1:", "the port after `:` is missing"),
            ("h:x", "`x` is not a port"),
            ("h:+1", "`+1` is not a port"),
            ("", "the host is missing"),
            (":9420", "the host is missing"),
            ("9420", "the host is missing"),
            ("10.0.0.256", "four numbers up to 255"),
            ("10.0.0.1.1:1", "four numbers up to 255"),
            ("http://h:9420", "leave out `http://`"),
            ("h/x", "a host name cannot contain '/'"),
            ("a b", "a host name cannot contain ' '"),
            ("müller", "a host name cannot contain 'ü'"),
            ("a..b", "this is not a valid host name"),
            ("[::1", "`]` is missing"),
            ("[::1]9420", "only `:` and a port may follow `]`"),
            ("[10.0.0.1]:1", "`10.0.0.1` is not an IPv6 address"),
            ("a:b:c", "`a:b:c` is not an IPv6 address"),
            ("fe80::1%eth0", "the number of the network interface instead of `eth0`"),
        ] {
            let fail = parse(typed, MASTER_PORT).expect_err(typed);
            assert_eq!(fail.code(), 2);
            let line = fail.to_string();
            assert!(line.starts_with(&format!("`{typed}` is not an address")), "{line}");
            assert!(line.contains(why), "{typed}: {line}");
        }
    }

    #[test]
    fn commas_or_blanks_separate_addresses() {
        assert_eq!(
            masters(&["a, b:1", "", "[::1]\tc,"]).unwrap(),
            ["a:9420", "b:1", "[::1]:9420", "c:9420"]
        );
        assert_eq!(masters::<&str>(&[]).unwrap(), [""; 0]);
        let refused = masters(&["a,b:0"]).unwrap_err().to_string();
        assert!(refused.contains("a server cannot listen on port 0"), "{refused}");
        assert_eq!(parse("a:0", 5).unwrap(), "a:0", "a listener may take any free port");
    }

    #[test]
    fn a_daemon_may_advertise_several_addresses() {
        assert_eq!(advertised("a, fd00::1,b:7", 5).unwrap(), "a:5,[fd00::1]:5,b:7");
        for bad in ["a,", "0.0.0.0", "a,::", "a,b,c,d,e,f,g,h,i"] {
            assert_eq!(advertised(bad, 5).unwrap_err().code(), 2, "{bad}");
        }
    }

    #[test]
    fn the_grpc_service_has_the_next_port() {
        for (master, grpc) in [("h:9420", "h:9421"), ("h", "h:9421"), ("[::1]:1", "[::1]:2")] {
            assert_eq!(grpc_of(master).unwrap(), grpc);
        }
        for bad in ["h:", "h:x", "h:65535"] {
            assert_eq!(grpc_of(bad).unwrap_err().code(), 2, "{bad}");
        }
    }
}
