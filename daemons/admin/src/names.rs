//! Finds masters, chunkservers and clients by the names that users type: IDs, host names and
//! addresses.

use crate::status::Status;
use mooseng_core::pb::machine_of;
use mooseng_process::fail::Fail;
use mooseng_process::out::plain;
use std::fmt;
use std::net::IpAddr;

/// The kinds of node that have IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Master,
    Chunkserver,
    Client,
}

impl Role {
    fn prefix(self) -> char {
        match self {
            Role::Master => 'm',
            Role::Chunkserver => 's',
            Role::Client => 'x',
        }
    }

    /// The role's name in messages.
    pub fn noun(self) -> &'static str {
        match self {
            Role::Master => "master",
            Role::Chunkserver => "chunkserver",
            Role::Client => "client",
        }
    }

    fn list_command(self) -> &'static str {
        match self {
            Role::Master => "mooseng master list",
            Role::Chunkserver => "mooseng chunkserver list",
            Role::Client => "mooseng mounts",
        }
    }

    /// The ID in a word such as `s3` or `3`.
    pub fn parse_id(self, word: &str) -> Option<u64> {
        let prefix = [self.prefix(), self.prefix().to_ascii_uppercase()];
        word.strip_prefix(prefix).unwrap_or(word).parse().ok()
    }
}

/// A master, chunkserver or client. It is displayed as its ID with its host name: `s3 (store3)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub role: Role,
    pub id: u64,
    pub host: Option<String>,
    /// `IP:PORT` for a server, and `HOST:PID` for a client.
    address: String,
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.role.prefix(), self.id)?;
        self.host.iter().try_for_each(|host| write!(f, " ({})", plain(host)))
    }
}

impl Node {
    /// The address without its port.
    fn machine(&self) -> &str {
        machine_of(&self.address).trim_matches(['[', ']'])
    }

    fn is_named_exactly(&self, word: &str) -> bool {
        let names = [self.host.as_deref(), Some(self.address.as_str()), Some(self.machine())];
        names.into_iter().flatten().any(|name| name.eq_ignore_ascii_case(word))
    }

    /// Whether the word and the host name differ only in that one of them has a domain.
    fn is_named_loosely(&self, word: &str) -> bool {
        let shortens = |long: &str, short: &str| {
            long.parse::<IpAddr>().is_err()
                && long.split_once('.').is_some_and(|(first, _)| first.eq_ignore_ascii_case(short))
        };
        self.host.as_deref().is_some_and(|host| shortens(host, word) || shortens(word, host))
    }
}

/// The nodes with this host name or address.
fn on_host<'a>(nodes: &'a [Node], word: &str) -> Vec<&'a Node> {
    let mut found = Vec::from_iter(nodes.iter().filter(|node| node.is_named_exactly(word)));
    if found.is_empty() {
        found.extend(nodes.iter().filter(|node| node.is_named_loosely(word)));
    }

    // A dead predecessor on the same machine may have no known name, and may be the one that is meant.
    let named = found.clone();
    let shares_machine = |node: &Node| {
        named.iter().any(|it| it != &node && it.address != word && it.machine() == node.machine())
    };
    found.extend(
        nodes.iter().filter(|it| it.host.is_none() && !named.contains(it) && shares_machine(it)),
    );
    found
}

/// [`on_host`], and the nodes whose names differ only in the domain. A replacement may have its
/// predecessor's name with a domain, and either may be meant.
fn candidates<'a>(nodes: &'a [Node], word: &str) -> Vec<&'a Node> {
    let named = on_host(nodes, word);
    nodes.iter().filter(|node| named.contains(node) || node.is_named_loosely(word)).collect()
}

/// All nodes on the host with this name or address. Fails if the word may mean several hosts.
pub(crate) fn all_on_host(nodes: &[Node], role: Role, word: &str) -> Result<Vec<u64>, Fail> {
    let named = on_host(nodes, word);
    if candidates(nodes, word).len() > named.len() {
        find(nodes, role, word)?;
    }
    Ok(named.iter().map(|node| node.id).collect())
}

/// The one node that a word names. An ID is accepted even if it is not among `nodes`, because the
/// masters know best why.
fn find(nodes: &[Node], role: Role, word: &str) -> Result<Node, Fail> {
    if let Some(id) = role.parse_id(word) {
        let known = nodes.iter().find(|node| node.id == id).cloned();
        return Ok(known.unwrap_or(Node { role, id, host: None, address: String::new() }));
    }

    let noun = role.noun();
    let typed = plain(word);
    match &candidates(nodes, word)[..] {
        [one] => Ok((*one).clone()),
        [] => Err(Fail::usage(format!(
            "no {noun} has the ID, host name or address `{typed}`: see `{}`",
            role.list_command()
        ))),
        several => Err(Fail::usage(format!(
            "`{typed}` matches several {noun}s, so specify one by its ID: {}",
            Vec::from_iter(several.iter().map(|it| format!("{it} at {}", plain(&it.address))))
                .join(", ")
        ))),
    }
}

impl Status {
    /// All nodes of a role, without removed chunkservers.
    pub fn nodes(&self, role: Role) -> Vec<Node> {
        let node = |id, host: Option<&str>, address: &str| Node {
            role,
            id,
            host: host.map(str::to_owned),
            address: address.to_owned(),
        };
        let masters = self.masters.iter().map(|it| node(it.node, it.host.as_deref(), &it.address));
        let servers = self.servers.iter().filter(|it| it.state != "removed");
        let servers = servers.map(|it| node(it.server, it.host.as_deref(), &it.address));
        let clients =
            self.mounts.iter().map(|it| node(it.mount, Some(machine_of(&it.host)), &it.host));
        match role {
            Role::Master => masters.collect(),
            Role::Chunkserver => servers.collect(),
            Role::Client => clients.collect(),
        }
    }

    /// The node with this ID, whether or not it exists.
    pub fn node(&self, role: Role, id: u64) -> Node {
        let known = self.nodes(role).into_iter().find(|node| node.id == id);
        known.unwrap_or(Node { role, id, host: None, address: String::new() })
    }

    /// The one node with this ID, host name or address. A word that looks like an ID is always
    /// taken as one, with a warning if it is also the host name of another node.
    pub fn find(&self, role: Role, word: &str) -> Result<Node, Fail> {
        let word = word.trim();
        let nodes = self.nodes(role);
        let found = find(&nodes, role, word)?;

        let namesakes = on_host(&nodes, word);
        if let Some(other) = namesakes.first().filter(|_| !namesakes.contains(&&found)) {
            eprintln!(
                "mooseng: warning: `{word}` is taken as the ID of {found}, not as the host name of {other}"
            );
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes() -> Vec<Node> {
        let servers = [
            (1, Some("Store1.example.com"), "10.0.0.1:9422"),
            (2, Some("s3"), "10.0.0.2:9422"),
            (3, Some("twin"), "[fd00::3]:9422"),
            (4, Some("twin"), "10.0.0.4:9422"),
            (5, None, "10.0.0.5:9422"),
            (6, Some("reinstalled"), "10.0.0.5:9500"),
            (7, Some("moved"), "10.0.0.7:9422"),
            (8, Some("moved.example.com"), "10.0.0.8:9422"),
        ];
        servers
            .into_iter()
            .map(|(id, host, address)| Node {
                role: Role::Chunkserver,
                id,
                host: host.map(str::to_owned),
                address: address.to_owned(),
            })
            .collect()
    }

    fn ids(word: &str) -> Result<u64, String> {
        find(&nodes(), Role::Chunkserver, word).map(|node| node.id).map_err(|fail| fail.to_string())
    }

    #[test]
    fn a_node_is_found_by_id_host_name_or_address() {
        for word in ["s1", "S1", "1", "store1", "store1.example.com", "10.0.0.1", "10.0.0.1:9422"] {
            assert_eq!(ids(word), Ok(1), "{word}");
        }
        assert_eq!(ids("s3.example.com"), Ok(2));
        assert_eq!(ids("fd00::3"), Ok(3));
        assert_eq!(ids("10.0.0.5:9500"), Ok(6));
    }

    #[test]
    fn an_id_wins_over_a_host_name_and_need_not_exist() {
        assert_eq!((ids("s3"), ids("s9")), (Ok(3), Ok(9)));
    }

    #[test]
    fn a_host_stands_for_all_its_nodes_unless_its_name_is_ambiguous() {
        assert_eq!(all_on_host(&nodes(), Role::Chunkserver, "twin").unwrap(), [3, 4]);
        assert!(all_on_host(&nodes(), Role::Chunkserver, "moved").is_err());
    }

    #[test]
    fn an_ambiguous_or_unknown_name_is_refused() {
        for word in ["twin", "reinstalled", "10.0.0.5", "moved", "moved.example.com"] {
            assert!(ids(word).unwrap_err().contains("matches several"), "{word}");
        }
        for word in ["store", "store1.example.org", ""] {
            assert!(ids(word).unwrap_err().contains("no chunkserver"), "{word}");
        }
    }
}
