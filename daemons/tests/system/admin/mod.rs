//! What an administrator is told, and the commands that look into a running cluster.

pub mod backups;
mod browser;
mod commands;
mod containers;
mod copies;
mod copies_in_buckets;
mod copies_on_bad_days;
mod dashboard;
mod day_two;
mod faults;
mod guessing;
mod moves;
mod past;
mod quotas;
mod room;
mod serving;
mod sharing;
mod snapshots;
mod trash;
mod without_credential;

use crate::common::cluster::Cluster;
use crate::common::{Daemon, text, until};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Output;

impl Cluster {
    /// Runs `mooseng` with these words, which spaces separate.
    pub fn tool(&self, words: &str) -> Output {
        let line = format!("--masters {} {words}", self.masters_flag());
        crate::common::run("mooseng", &line.split(' ').collect::<Vec<_>>())
    }

    /// The line with which `mooseng` refuses these words.
    fn refusal(&self, words: &str) -> String {
        let output = self.tool(words);
        assert!(
            !output.status.success() && text(&output.stderr).lines().count() == 1,
            "{output:?}"
        );
        text(&output.stderr)
    }
}

/// The status code and the body of the answer to a request; `None` if nothing listens.
fn get(address: &str, host: &str, path: &str) -> Option<(u16, String)> {
    get_with(address, host, path, "")
}

/// Like [`get`], with further header lines.
fn get_with(address: &str, host: &str, path: &str, headers: &str) -> Option<(u16, String)> {
    let mut stream = TcpStream::connect(address).ok()?;
    let mut said = String::new();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n").ok()?;
    stream.read_to_string(&mut said).ok()?;
    Some((said[9..12].parse().unwrap(), said.split_once("\r\n\r\n").unwrap().1.to_owned()))
}

pub fn scrape(address: &str) -> String {
    get(address, "any", "/metrics").map(|(_, body)| body).unwrap_or_default()
}

/// A running `mooseng ui`.
pub(super) struct Dashboard {
    address: String,
    /// The path with the secret.
    path: String,
    daemon: Daemon,
}

impl Dashboard {
    pub fn start(cluster: &Cluster) -> Dashboard {
        Dashboard::start_with(cluster, "")
    }

    /// Starts it with these flags, which spaces separate.
    fn start_with(cluster: &Cluster, flags: &str) -> Dashboard {
        let mut command = std::process::Command::new("sh");
        let said = cluster.temp.path().join("url");
        command.args(["-c", r#"exec "$0" --masters "$1" ui $3 > "$2""#]);
        command.arg(crate::common::program("mooseng")).arg(cluster.masters_flag());
        command.arg(&said).arg(flags);
        let daemon = Daemon::start("ui", &mut command, &cluster.temp.path().join("ui.log"));

        let url = until("the address is printed", 30, || {
            std::fs::read_to_string(&said).ok().filter(|url| url.ends_with('\n'))
        });
        let (_scheme, rest) = url.trim().split_once("://").unwrap();
        let (address, secret) = rest.split_once('/').unwrap();
        Dashboard { address: address.to_owned(), path: format!("/{secret}"), daemon }
    }

    pub fn url(&self, name: &str) -> String {
        format!("http://{}{}{name}", self.address, self.path)
    }

    fn json(&self, name: &str) -> serde_json::Value {
        let (_, body) = get(&self.address, "localhost", &format!("{}{name}", self.path)).unwrap();
        serde_json::from_str(&body).unwrap_or_default()
    }
}
