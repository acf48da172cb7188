//! The ways to files without a mount: real gateways with the SDK boto3, and the example of the
//! library. Most checks are the functions of the scripts in this folder.

use crate::common::cluster::{Cluster, Options, count};
use crate::common::{Daemon, TempDir, free_ports, need_fuse, one_line, program, text, turn, until};
use crate::programs::is_installed;
use std::process::Command;

/// Debian's packages are for this interpreter.
const PYTHON: &str = "/usr/bin/python3";
const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/s3");

fn has_sdk() -> bool {
    is_installed("boto3 and openssl", &format!("{PYTHON} -c 'import boto3' && openssl version"))
}

fn succeeds(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
    text(&output.stdout)
}

fn gateway(cluster: &Cluster, port: u16, words: &str) -> Daemon {
    let mut command = cluster.command("mooseng");
    let line = format!("s3 serve --listen 127.0.0.1:{port} {words}");
    let mut daemon = cluster.run_beside(
        &format!("s3-{port}"),
        command.args(line.split(' ')).current_dir(cluster.temp.path()),
    );
    until("the gateway listens", 30, || {
        assert!(daemon.running(), "{}", daemon.log());
        std::net::TcpStream::connect(("127.0.0.1", port)).ok()
    });
    daemon
}

/// The volumes and exports that the gateways serve.
struct Layout {
    /// The path and the owner of each volume.
    volumes: &'static [(&'static str, &'static str)],
    /// The name and the flags of each export.
    exports: &'static [(&'static str, &'static str)],
    /// The root of the export `all`, on the mount.
    top: &'static str,
}

const ONE_VOLUME: Layout = Layout {
    volumes: &[],
    exports: &[
        ("all", "--volume / --root"),
        ("user", "--volume / --all-as 1000:1000"),
        ("reader", "--volume / --ro"),
    ],
    top: "",
};

/// `user` owns the volume /blue, and `member` is in its group.
const TWO_TENANTS: Layout = Layout {
    volumes: &[("/blue", "1000:1000"), ("/red", "1002:1002")],
    exports: &[
        ("red", "--volume /red --all-as 1002:1002"),
        ("all", "--volume /blue --root"),
        ("user", "--volume /blue --all-as 1000:1000"),
        ("member", "--volume /blue --all-as 1001:1000"),
    ],
    top: "blue",
};

/// Runs the checks of a script against two gateways and a mount.
fn check(script: &str, layout: &Layout, flags: &str) {
    if !has_sdk() {
        return;
    }
    let _turn = turn();
    let cluster = Cluster::start(&format!("s3-{script}"), Options::new(1, 2));
    let port = free_ports(4);
    let mount = cluster.mount("m");
    let dir = cluster.temp.path();
    for (path, owner) in layout.volumes {
        cluster.admin(&format!("volume create {path} --owner {owner}"));
    }
    let mut credentials =
        Vec::from_iter(layout.exports.iter().map(|(name, flags)| cluster.export(name, flags)));
    // No answer may depend on the order of a gateway's credentials.
    let exports = credentials.join(" ");
    credentials.reverse();
    let reversed = credentials.join(" ");
    let line = "req -x509 -newkey rsa:2048 -nodes -subj /CN=s3 -addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out cert.pem";
    succeeds(Command::new("openssl").args(line.split(' ')).current_dir(dir));
    let gateways = [
        gateway(&cluster, port, &format!("{exports}{flags} --metrics 127.0.0.1:{}", port + 2)),
        gateway(&cluster, port + 1, &format!("{reversed}{flags} --cert cert.pem --key key.pem")),
    ];
    let mut python = Command::new(PYTHON);
    python
        .arg("-B")
        .arg(format!("{SCRIPTS}/{script}.py"))
        .arg(program("mooseng"))
        .arg(mount.path(layout.top))
        .arg(port.to_string());
    let chunkservers = cluster.chunkservers.iter().flatten().map(|it| it.pid().to_string());
    python.env("CHUNKSERVERS", Vec::from_iter(chunkservers).join(" "));
    succeeds(python.env("MOOSENG_CLUSTER__MASTERS", cluster.masters_flag()).current_dir(dir));
    until("each gateway shows for each export", 30, || {
        let shown = count(&cluster.admin("mounts"), |it| it["gateway"] == true);
        (shown == gateways.len() * layout.exports.len()).then_some(())
    });
    gateways.into_iter().for_each(Daemon::stop);
    assert_eq!(count(&cluster.admin("mounts"), |it| it["gateway"] == true), 0);
}

#[test]
fn two_gateways_and_a_mount_show_the_same_files() {
    check("checks", &ONE_VOLUME, "");
}

#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn gateways_serve_applications() {
    check("applications", &ONE_VOLUME, " --lifecycle-day 3s");
}

#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn gateways_outlast_passing_faults() {
    check("faults", &ONE_VOLUME, "");
}

#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn rights_are_those_of_a_plain_model() {
    check("rights", &ONE_VOLUME, "");
}

#[test]
fn only_owners_publish_and_no_update_is_lost() {
    check("settings", &TWO_TENANTS, "");
}

#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn copies_and_restores_never_publish_silently() {
    check("restores", &TWO_TENANTS, "");
}

#[test]
fn a_public_url_keeps_its_tenant() {
    check("urls", &TWO_TENANTS, "");
}

#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn lifecycle_rules_delete_only_what_they_cover() {
    check("expiry", &TWO_TENANTS, " --lifecycle-day 3s");
}

#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn rate_limits_cause_no_outage() {
    check("limits", &TWO_TENANTS, "");
}

#[test]
#[ignore = "slow: `.ci/run slow` runs it"]
fn concurrent_requests_and_restores_expose_and_delete_nothing() {
    check("exposure", &TWO_TENANTS, " --lifecycle-day 2s");
}

#[test]
fn a_browser_uploads_only_from_an_allowed_origin() {
    if is_installed("chromium", "command -v chromium") {
        check("browser", &ONE_VOLUME, "");
    }
}

#[test]
fn dev_gives_its_command_a_gateway_and_keeps_the_key() {
    if !has_sdk() {
        return;
    }
    let _turn = turn();
    let temp = TempDir::new("dev-s3");
    let port = free_ports(6);
    need_fuse();
    let script = "import boto3; from os import environ as env
s3 = boto3.client('s3', endpoint_url=env['AWS_ENDPOINT_URL'], aws_access_key_id=env['AWS_ACCESS_KEY_ID'], aws_secret_access_key=env['AWS_SECRET_ACCESS_KEY'])
s3.create_bucket(Bucket='pail'), s3.put_object(Bucket='pail', Key='a', Body=b'hello')
print(open('m/pail/a').read(), env['AWS_ACCESS_KEY_ID'])";
    let mut dev = Command::new(program("mooseng"));
    let line = format!("dev --s3 --mount m --data d --port {port} -- {PYTHON} -c");
    dev.args(line.split(' ')).arg(script).current_dir(temp.path());
    let [first, second] = [(); 2].map(|()| succeeds(&mut dev).lines().last().unwrap().to_owned());
    assert!(first.starts_with("hello ") && first == second, "{first} {second}");
}

#[test]
fn a_gateway_names_its_wrong_argument() {
    for (words, code, named) in [
        ("--listen 127.0.0.1:99999", 2, "99999"),
        ("--upload-expiry soon", 2, "--upload-expiry"),
        ("--lifecycle-day 0", 2, "--lifecycle-day"),
        ("--domain a,?", 2, "--domain"),
        ("--cert /dev/null --key /dev/null", 2, "PEM"),
        (&format!("--listen 127.0.0.1:{}", free_ports(1)), 1, "missing.credential"),
    ] {
        let line = format!("s3 serve missing.credential {words}");
        let said = one_line("mooseng", &Vec::from_iter(line.split(' ')), code);
        assert!(said.contains(named), "{said}");
    }
}

#[path = "../../../../docs/examples/notes.rs"]
#[expect(dead_code, reason = "its main reads the command line")]
mod notes;

#[test]
fn the_example_of_the_library_writes_what_a_mount_reads() {
    let _turn = turn();
    let cluster = Cluster::start("notes", Options::new(1, 2));
    let mount = cluster.mount("m");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let all = cluster.export("all", "--volume / --root");
    let squashed = cluster.export("guest", "--volume / --all-as 7:7");
    for text in ["one", "two"] {
        runtime.block_on(notes::note(&all, text)).unwrap();
    }
    let refused = runtime.block_on(notes::note(&squashed, "three")).unwrap_err();
    assert_eq!(refused.kind(), std::io::ErrorKind::PermissionDenied);
    assert_eq!(std::fs::read_to_string(mount.path("notes/today")).unwrap(), "one\ntwo\n");
}
