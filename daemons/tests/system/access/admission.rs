//! How processes get into a cluster: by token, by code, and when a running cluster gets its
//! identity.

use crate::common::cluster::{Cluster, Mount, Options, count, mounted};
use crate::common::identity::credential;
use crate::common::{
    Stop, alone, free_ports, noise, one_line, pause, program, refused, run, text, turn,
    unprivileged, until,
};
use mooseng_core::pb;
use mooseng_master::admin::AdminClient;
use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// A daemon on another machine with an empty directory of this name, and its address.
fn newcomer(cluster: &Cluster, role: &str, dir: &str, join: &str) -> (Command, String) {
    let address = format!("127.0.0.1:{}", free_ports(2));
    let mut command = cluster.stranger(&format!("mooseng-{role}"));
    command.arg("--data").arg(cluster.temp.dir(dir)).args(["--listen", &address, "--join", join]);
    (command, address)
}

/// How many masters the group has, and how many of them vote.
fn group(cluster: &Cluster) -> (usize, usize) {
    let masters = &cluster.status()["masters"];
    (count(masters, |_| true), count(masters, |master| master["voter"] == true))
}

#[test]
fn strangers_wait_until_they_are_admitted() {
    let _turn = turn();
    let cluster = Cluster::start("strangers", Options::new(1, 1));
    let masters = cluster.masters_flag();
    let (mut command, address) = newcomer(&cluster, "master", "new", &masters);
    let master = cluster.run_beside("master", &mut command);
    let dir = cluster.temp.dir("mount");
    let mounts = || {
        Some(cluster.run_beside(
            "mount",
            cluster.stranger("mooseng-mount").args(["-f", &masters]).arg(&dir),
        ))
    };
    let mount = Mount { dir: dir.clone(), daemon: mounts() };
    let mut command = unprivileged(&cluster.temp, "mooseng");
    let mut tool = cluster.run_beside(
        "tool",
        command.env("MOOSENG_CREDENTIALS", "/nowhere").args(["--masters", &masters, "status"]),
    );
    let codes = [master.code(), mount.daemon.as_ref().unwrap().code(), tool.code()];

    let asked = run("mooseng", &["--masters", &masters, "admit", &codes[0]]);
    let said = text(&asked.stderr);
    assert!(
        !asked.status.success() && said.contains("CA's private key") && said.contains("--yes"),
        "{said}"
    );
    assert!(
        one_line("mooseng", &["--masters", &masters, "admit", "--yes", &"0".repeat(32)], 1)
            .contains("no process is waiting")
    );
    assert!(group(&cluster) == (1, 1) && !mounted(&dir) && tool.running());

    for (code, role) in codes.iter().zip(["master", "mount", "administrator"]) {
        assert_eq!(cluster.admin(&format!("admit --yes {code}"))["role"], role);
    }
    until("all three are in", 30, || {
        (group(&cluster).0 == 2 && mounted(&dir) && tool.log().contains("leader m1")).then_some(())
    });
    fs::write(mount.path("file"), "admitted").unwrap();
    mount.unmount();
    let _again = Mount { dir: dir.clone(), daemon: mounts() };
    until("the mount has kept its credential", 30, || fs::read(dir.join("file")).ok());
    pause(1000);
    assert_eq!(group(&cluster), (2, 1), "the new master waits for its vote");
    cluster.add_master(&address);
}

#[test]
fn plain_grpc_serves_the_masters_own_user() {
    let _turn = turn();
    let cluster = Cluster::start("plain", Options::new(1, 0));
    let status = tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut client =
            AdminClient::connect(format!("http://{}", cluster.master_grpc(0))).await.unwrap();
        client.status(pb::StatusRequest {}).await
    });
    assert!(status.unwrap().into_inner().enforced);
    let line = refused(
        "mooseng",
        unprivileged(&cluster.temp, "mooseng").args(["--grpc", &cluster.master_grpc(0), "status"]),
        1,
    );
    assert!(line.contains("administrator's credential"), "{line}");
}

#[test]
fn a_token_admits_and_bad_ones_name_the_remedy() {
    let _turn = turn();
    let cluster = Cluster::start("token", Options::new(1, 0));
    let other = Cluster::start("token", Options::new(1, 0));
    let fails = |token: &str, code| {
        refused("mooseng-chunkserver", &mut newcomer(&cluster, "chunkserver", "bad", token).0, code)
    };
    let old = cluster.token("chunkserver");
    let token = cluster.token("chunkserver --rotate");
    let foreign = pb::JoinToken {
        masters: vec![cluster.masters_flag()],
        ..pb::JoinToken::from_word(&other.token("chunkserver")).unwrap()
    };
    for (token, code, why) in [
        (&token[..token.len() - 1], 2, "incomplete or mistyped"),
        (&old, 1, "the join token is no longer valid"),
        (&foreign.to_word(), 1, "different cluster"),
        (&cluster.token("master"), 1, "is for the master role"),
    ] {
        let line = fails(token, code);
        assert!(line.contains(why) && line.contains("mooseng token"), "{line}");
    }
    let alive = || count(&cluster.status()["servers"], |server| server["alive"] == true);
    let (mut command, address) = newcomer(&cluster, "chunkserver", "good", &token);
    let server = cluster.run_beside("good", &mut command);
    until("the chunkserver serves", 30, || (alive() == 1).then_some(()));
    server.stop();

    // The server is away while the root changes, and comes back with nothing but its directory.
    let file = cluster.temp.path().join("good/credential");
    let before = credential(&file);
    cluster.admin("ca rotate");
    assert!(fails(&token, 1).contains("rotated"));
    let mut command = cluster.stranger("mooseng-chunkserver");
    let _server = cluster.run_beside(
        "good",
        command.args(["--listen", &address, "--data"]).arg(cluster.temp.dir("good")),
    );
    until("it is signed anew", 30, || {
        (credential(&file).issuer != before.issuer && alive() == 1).then_some(())
    });
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn a_master_joins_through_an_address_that_its_token_lacks() {
    let _turn = turn();
    let cluster = Cluster::start("elsewhere", Options::new(1, 0));
    let masters = cluster.masters_flag();
    // No master listens at the token's address, as if that were in a network which the new master
    // does not reach.
    let token = pb::JoinToken {
        masters: vec![format!("127.0.0.1:{}", free_ports(1))],
        ..pb::JoinToken::from_word(&cluster.token("master")).unwrap()
    };
    let (mut command, _) = newcomer(&cluster, "master", "flag", &token.to_word());
    let _by_flag = cluster.run_beside("flag", command.args(["--masters", &masters]));
    until("the master with --masters has joined", 30, || (group(&cluster).0 == 2).then_some(()));
    let (mut command, _) = newcomer(&cluster, "master", "setting", &token.to_word());
    let _by_setting =
        cluster.run_beside("setting", command.env("MOOSENG_CLUSTER__MASTERS", &masters));
    until("the master with the setting has joined", 30, || (group(&cluster).0 == 3).then_some(()));

    let mut command = cluster.stranger("mooseng-master");
    command.arg("--data").arg(cluster.temp.dir("unmounted")).args(["--masters", &masters]);
    let line = refused("mooseng-master", &mut command, 1);
    assert!(line.contains("not a master's data directory"), "without a token: {line}");
}

#[test]
fn bad_credentials_name_the_remedy() {
    let _turn = turn();
    let cluster = Cluster::start("credentials", Options::new(1, 0));
    let file = cluster.export("all", "--volume /");
    let dir = cluster.temp.dir("mount");
    let good = credential(&file);
    let other = credential(cluster.master_dir(0).join("credential"));
    cluster.admin("export remove all");
    for (content, mode, why) in [
        (good.to_text()[..900].to_owned(), 0o600, "copy the file again"),
        (good.to_text(), 0o644, "chmod 600"),
        (
            pb::Credential { secret: other.secret.clone(), ..good.clone() }.to_text(),
            0o600,
            "does not match",
        ),
        (other.to_text(), 0o600, "with the role mount"),
        (good.to_text(), 0o600, "export was removed"),
    ] {
        fs::write(&file, content).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(mode)).unwrap();
        let line = one_line("mooseng-mount", &[&file, &dir.to_string_lossy()], 1);
        assert!(line.contains(why), "{line}");
    }
}

#[test]
fn a_running_cluster_gets_its_identity_and_programs_notice_nothing() {
    let _turn = turn();
    // No process is admitted because of its user or a credential of this machine.
    let mut options = Options { in_clear: true, ..Options::new(3, 2) }.limit("local_sockets", 0);
    options.env.push(("MOOSENG_CREDENTIALS".into(), "/proc/none".into()));
    let cluster = Cluster::start("upgrade", options);
    let writer = cluster.mount("writer");
    let reader = cluster.mount("reader");
    let stop = AtomicBool::new(false);
    assert!(
        cluster.masters[0].as_ref().unwrap().log().contains("has no certificate authority yet")
    );
    let in_clear = || count(&cluster.status()["in_clear"], |_| true);
    assert_eq!(in_clear(), 7);
    std::thread::scope(|scope| {
        let _stopper = Stop(&stop);
        scope.spawn(|| {
            for number in (0..).take_while(|_| !stop.load(Relaxed)) {
                let mut file = fs::File::create(writer.path("file")).unwrap();
                file.write_all(&noise(number, 50_000)).and_then(|()| file.sync_all()).unwrap();
                assert!(fs::read(reader.path("file")).unwrap() == noise(number, 50_000));
                pause(20);
            }
        });
        assert!(
            one_line("mooseng", &["--masters", &cluster.masters_flag(), "ca", "create"], 1)
                .contains("--yes")
        );
        cluster.admin("ca create --yes");
        until("every process is signed", 60, || (in_clear() == 0).then_some(()));
        for words in ["ca enforce --yes", "ca rotate", "master remove m3"] {
            cluster.admin(words);
            pause(500);
        }
    });
    assert_eq!(
        (&cluster.status()["enforced"], count(&cluster.admin("ca list"), |_| true)),
        (&true.into(), 7)
    );
}

/// Passes the connections to a free port on to `target` as this user, like the port forwarder of a
/// container runtime.
fn forward(runtime: &tokio::runtime::Runtime, target: String) -> String {
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    runtime.spawn(async move {
        while let Ok((mut from, _)) = listener.accept().await {
            let Ok(mut to) = tokio::net::TcpStream::connect(&target).await else { continue };
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut from, &mut to).await });
        }
    });
    address
}

#[test]
fn a_port_forwarder_makes_no_administrator() {
    let _turn = turn();
    let mut cluster = Cluster::start("forwarder", Options::new(2, 0));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let ports = [0, 1].map(|master| forward(&runtime, cluster.master_grpc(master)));
    let stranger = unprivileged(&cluster.temp, "mooseng").get_program().to_owned();
    let call = |uid: u32, port: &str, words: &str| {
        let mut command = Command::new(&stranger);
        command.uid(uid).current_dir("/").env("MOOSENG_CREDENTIALS", "/proc/none");
        command.args(["--grpc", port]).args(words.split(' '));
        command
    };
    let succeeds = |mut command: Command| {
        let output = command.output().unwrap();
        assert!(output.status.success(), "{command:?}: {}", text(&output.stderr));
    };
    // One master leads, and the other passes the calls on.
    for port in &ports {
        for words in ["status", "class list"] {
            succeeds(call(65_534, port, words));
        }
        for words in ["token master", "class create one 1+0", "file info /", "export list"] {
            let line = refused("mooseng", &mut call(65_534, port, words), 1);
            assert!(line.contains("trust_local_users"), "{words}: {line}");
        }
        succeeds(call(0, port, "token master"));
    }
    cluster.stop_all();
    cluster.options = cluster.options.clone().limit("trust_local_users", 1);
    cluster.start_all();
    cluster.wait_until_up();
    succeeds(call(65_534, &ports[0], "token master"));
}

#[test]
fn root_is_admitted_only_if_it_can_read_the_masters_directory() {
    // A new namespace of mounts would keep those of other tests alive.
    let _turn = alone();
    let cluster = Cluster::start("container", Options::new(1, 0));
    // Root in a container that shares the machine's network, with or without the master's
    // directory.
    let start = |name: &str, prepare: &str| {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-ec", &format!("{prepare}; exec \"$@\""), "sh"]);
        command.arg(program("mooseng-chunkserver")).arg("--data").arg(cluster.temp.dir(name));
        command.args(["--listen", &format!("127.0.0.1:{}", free_ports(1))]);
        command.args(["--masters", &cluster.masters_flag()]);
        cluster.run_beside(name, command.env("MOOSENG_CREDENTIALS", "/proc/none"))
    };
    let hide = format!("mount -t tmpfs none '{}'", cluster.master_dir(0).display());
    let outside = start("outside", &hide);
    let _inside = start("inside", "true");
    outside.code();
    let servers = || count(&cluster.status()["servers"], |_| true);
    until("the chunkserver that sees the directory has joined", 30, || {
        (servers() > 0).then_some(())
    });
    assert_eq!(servers(), 1);
}
