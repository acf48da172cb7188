//! `send` and `receive` with a mock of S3 that has the habits and the bad days of real providers.

use super::copies::Shell;
use crate::common::cluster::Options;
use crate::common::{Daemon, free_ports, turn, until};
use crate::programs::is_installed;
use std::net::TcpStream;

const SEND: &str = "mooseng send $C s3://b/store --key key";
const RECEIVE: &str = "mooseng receive s3://b/store --key key";

/// Starts the mock, which serves the shell's directory, with TLS if it gets a certificate and its key.
fn bucket(shell: &mut Shell, tls_files: &str) -> Daemon {
    let port = free_ports(1);
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/admin/mock_bucket.py");
    let mut command =
        shell.command(&format!("touch faults; exec python3 {script} {port} {tls_files}"));
    let daemon = Daemon::start("bucket", &mut command, &shell.path("bucket.log"));
    until("the bucket listens", 60, || TcpStream::connect(("127.0.0.1", port)).ok());

    let scheme = if tls_files.is_empty() { "http" } else { "https" };
    shell.env.extend([
        ("AWS_ENDPOINT_URL", format!("{scheme}://127.0.0.1:{port}")),
        ("AWS_ACCESS_KEY_ID", "user".into()),
        ("AWS_SECRET_ACCESS_KEY", "password".into()),
    ]);
    daemon
}

fn has_python() -> bool {
    is_installed("python3", "python3 --version")
}

#[test]
fn a_bucket_may_need_checksums_refuse_conditions_and_fail_for_a_while() {
    if !has_python() {
        return;
    }
    let _turn = turn();
    let mut shell = Shell::new("habits-shell");
    let (_cluster, _mount) = shell.cluster("habits", Options::new(1, 2));
    let _bucket = bucket(&mut shell, "");
    // Plain HTTP needs no certificates.
    shell.env.extend([("SSL_CERT_FILE", "/dev/null".into()), ("SSL_CERT_DIR", "/nowhere".into())]);

    for fault in ["needs-checksum", "refuses-conditions", "busy", "reset"] {
        shell.ok(&format!(
            "head -c 2000000 /dev/urandom > m/{fault}; echo {fault} > faults; {SEND}"
        ));
    }
    for fault in ["busy", "reset"] {
        shell.ok(&format!("echo {fault} again > faults; {RECEIVE} {fault}; diff -r m {fault}"));
    }
}

#[test]
fn an_archived_pack_costs_only_its_files_and_a_large_file_resumes() {
    if !has_python() {
        return;
    }
    let _turn = turn();
    let mut shell = Shell::new("archive-shell");
    let (_cluster, _mount) = shell.cluster("archive", Options::new(1, 2));
    let _bucket = bucket(&mut shell, "");
    shell.ok(&format!("head -c 120M /dev/urandom > m/large; {SEND}; echo small > m/small; {SEND}"));

    shell.ok("echo archived=$(ls -S store/packs | head -n 1) > faults");
    shell.fails(&format!("{RECEIVE} partly"), &["/large", "archive"]);
    assert_eq!(shell.ok("cat partly/small"), "small\n");

    shell.ok("echo expires-after=110 > faults");
    shell.fails(&format!("{RECEIVE} back"), &["AWS_ACCESS_KEY_ID"]);
    let rest = shell.json(&format!(": > faults; {RECEIVE} back"))["bytes"].as_u64().unwrap();
    assert!(rest < 90 << 20, "{rest}");
    shell.ok("diff -r m back");
}

#[test]
fn a_self_signed_certificate_is_trusted_only_if_it_is_named_and_for_its_own_host() {
    if !has_python() || !is_installed("openssl", "openssl version") {
        return;
    }
    let _turn = turn();
    for (host, is_right) in [("IP:127.0.0.1", true), ("DNS:other.example", false)] {
        let mut shell = Shell::new("tls-shell");
        shell.ok(&format!(
            "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=s3 -addext subjectAltName={host} -keyout tls.key -out tls.pem"
        ));
        let _bucket = bucket(&mut shell, "tls.pem tls.key");

        shell.fails(&format!("{RECEIVE} --list"), &["certificate", "AWS_CA_BUNDLE"]);
        for variable in ["AWS_CA_BUNDLE", "SSL_CERT_FILE"] {
            let words = if is_right { "no finished backups" } else { "certificate" };
            shell.fails(&format!("{variable}=tls.pem {RECEIVE} --list"), &[words]);
        }
    }
}
