//! This version opens the data of released versions, and nothing is missing.
//!
//! `data/VERSION.tar.*` has data directories of that version, with small log segments.
//! [`has_all_files`] checks the files in them. Version 0.1.0 has a master (`m`) and a chunkserver
//! (`c`). Version 0.2.0 (commit 7cbee66, rules 3) has three masters, of which the last was killed,
//! two chunkservers, the export `home`, a mount that was admitted like it, and their credentials.
//! Version 0.3.0 (commit 5362a23d, rules 14) has such a group too, and a volume with a quota, a
//! snapshot, a trash, an ACL and a clone. Version 0.4.0 (commit c4317619, rules 15) has such a
//! group with table files, a user's quota, a cloned volume with its export, and an object of S3
//! with its key. `data/0.5.0-group.sh` has written the group of version 0.5.0 (commit 99b469c6,
//! rules 16). These keys belong to no other cluster.

use crate::common::cluster::{Mount, count, mounted};
use crate::common::{
    Daemon, TempDir, free_ports, json, need_fuse, ok, program, text, turn, until, xattr,
};
use mooseng_core::codec::{self, kind};
use mooseng_core::pb;
use mooseng_core::posix::RULES_0_5;
use std::fs;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::process::Command;

#[test]
fn data_of_version_0_1_0_opens_whole() {
    let _turn = turn();
    need_fuse();
    let temp = unpack("0.1.0.tar.gz");
    let port = free_ports(3);
    // The second start also reads what this version has written.
    for start in 0..2 {
        let cluster = Stored::start(&temp, port);
        let dir = cluster.dir.clone();
        has_all_files(&dir);
        if start > 0 {
            assert_eq!(fs::read(dir.join("new")).unwrap(), b"written by this version");
        }
        fs::write(dir.join("new"), "written by this version").unwrap();
        if start > 0 {
            gets_sums_and_snapshots(&dir, |words| {
                json("mooseng", &format!("--json {words}").split(' ').collect::<Vec<_>>())
            });
        }
        cluster.stop();
    }
}

#[test]
fn data_of_version_0_2_0_opens_whole() {
    with_stored_group("0.2.0.tar.xz", |temp| {
        let _daemons = start_group(&temp);
        let all = mount(&temp, "all", "127.0.0.1:9420");
        has_all_files(&all.dir);
        fs::write(all.path("new"), [b'n'; 20_000]).unwrap();
        gets_sums_and_snapshots(&all.dir, |words| admin(&temp, words));
        all.unmount();
        let mounts = ["home", "like"].map(|name| mount(&temp, name, &format!("{name}.credential")));
        for mount in &mounts {
            assert_eq!(fs::read(mount.path("file")).unwrap(), [b'h'; 20_000]);
            assert!(fs::read(mount.path("secret")).is_err(), "root is squashed");
        }
        // That version has stored a copy of the export for the mount that was admitted like it.
        admin(&temp, "export set home --ro");
        assert_eq!(count(&admin(&temp, "export list"), |export| export["read_only"] == true), 2);
        admin(&temp, "export remove home");
        assert_eq!(count(&admin(&temp, "export list"), |_| true), 0);
        until("the copy's mount is refused", 10, || fs::read(mounts[1].path("file")).err());
    });
}

#[test]
fn data_of_version_0_3_0_opens_whole() {
    with_stored_group("0.3.0.tar.xz", |temp| {
        let mut daemons = start_group(&temp);
        let all = mount(&temp, "all", "127.0.0.1:9420");
        let used = || admin(&temp, "quota /home")["bytes"].as_u64().unwrap();
        // Each master also reads what this version has added to its files.
        for (name, port) in &DAEMONS[..3] {
            daemons.remove(0).stop();
            daemons.push(start_daemon(&temp, name, *port));
            fs::write(all.path(name), name).unwrap();
            has_all_files(&all.dir);
        }
        for (name, byte) in [("file", b'n'), ("clone", b'o'), (".snapshots/before/file", b'o')] {
            assert_eq!(fs::read(all.path("home").join(name)).unwrap(), [byte; 20_000], "{name}");
        }
        let file = all.path("home/file");
        assert_eq!(xattr(&file, "system.posix_acl_access").len(), 44);
        assert_eq!((xattr(&file, "user.old").len(), used()), (1000, 40_000));
        rustix::fs::removexattr(&file, "user.old").unwrap();
        rustix::fs::setxattr(&file, "user.new", b"ab", rustix::fs::XattrFlags::empty()).unwrap();
        assert_eq!(used(), 40_010, "only the new attribute has ever counted");
        let trash = fs::read_dir(all.path("home/.snapshots/trash")).unwrap();
        let removed = trash.map(|entry| fs::read(entry.unwrap().path()).unwrap());
        assert_eq!(Vec::from_iter(removed), [[b'r'; 20_000]]);
        assert_eq!(count(&admin(&temp, "check")["violations"], |_| true), 0);
    });
}

#[test]
fn data_of_version_0_4_0_opens_whole() {
    with_stored_group("0.4.0.tar.xz", |temp| {
        let _daemons = start_group(&temp);
        let all = mount(&temp, "all", "127.0.0.1:9420");
        has_files_of_0_4_0(&all);
        user_has_quota(&all);
        // This mount may read only the cloned volume, whose bytes lie in the source's chunk.
        let copy = mount(&temp, "copy", "copy.credential");
        assert_eq!(fs::read(copy.path("file")).unwrap(), [b'o'; 20_000]);
        ask_gateway(&temp, KEY_READS_OBJECT);
        assert_eq!(count(&admin(&temp, "check")["violations"], |_| true), 0);
    });
}

#[test]
fn a_group_of_version_0_4_0_is_upgraded_master_by_master() {
    with_stored_group("0.4.0.tar.xz", |temp| {
        let [first, second, last, chunkservers @ ..] = DAEMONS;
        let start = |(name, port)| start_daemon(&temp, name, port);
        let mut masters = vec![start(first), start(second)];
        let _chunkservers = chunkservers.map(start);
        until_chunkservers_serve(&temp);
        let all = mount(&temp, "all", "127.0.0.1:9420");
        has_files_of_0_4_0(&all);
        fs::write(all.path("early"), [b'e'; 20_000]).unwrap();
        fs::File::open(all.path("early")).unwrap().sync_all().unwrap();
        let has_raised =
            |master: &Daemon| master.log().contains("all masters support feature level");
        assert!(!masters.iter().any(has_raised), "the last master may still run 0.4.0");

        masters.push(start(last));
        until_rules_are_newest(&masters);
        // Each master also reads what this version has added to its files.
        for (name, port) in [first, second, last] {
            masters.remove(0).stop();
            masters.push(start((name, port)));
            fs::write(all.path(name), name).unwrap();
        }
        let fresh = mount(&temp, "fresh", "127.0.0.1:9420");
        has_files_of_0_4_0(&fresh);
        assert_eq!(fs::read(fresh.path("early")).unwrap(), [b'e'; 20_000]);
        assert_eq!(count(&admin(&temp, "check")["violations"], |_| true), 0);
    });
}

#[test]
fn data_of_version_0_5_0_opens_whole() {
    with_stored_group("0.5.0.tar.xz", |temp| {
        // A restore is refused while the masters run.
        admin(&temp, "restore encrypted.backup --key key --data restored");

        let _daemons = start_group(&temp);
        let all = mount(&temp, "all", "127.0.0.1:9420");
        has_all_files(&all.dir);
        has_history_of_0_5_0(&temp, &all);
        has_volumes_of_0_5_0(&temp, &all);
        feed_goes_on(&temp, &all);
        copy_goes_on(&temp, &all);
        ask_gateway(&temp, &format!("{KEY_READS_OBJECT}\n{BUCKET_HAS_SETTINGS}"));

        admin(&temp, "--credential reader.credential status");
        assert_refused(
            &temp,
            "--credential reader.credential volume create /new",
            "credential is read-only",
        );
        assert_eq!(count(&admin(&temp, "check")["violations"], |_| true), 0);
    });
}

/// Invariant V4, for the numbers by which version 0.5.0 decides whether it opens a file.
#[test]
fn files_keep_the_formats_of_version_0_5_0_until_the_rules_rise() {
    with_stored_group("0.5.0.tar.xz", |temp| {
        // The first eight bytes of each file have its kind and version.
        let format_of = |name: &str| fs::read(temp.path().join(name)).unwrap()[..8].to_vec();
        let rewritten = ["m1/superblock", "m2/superblock", "c1/superblock", "c1/term"];
        let before = rewritten.map(format_of);

        // The stopped master keeps the rules from rising.
        let [first, second, _, chunkservers @ ..] = DAEMONS;
        let start = |(name, port)| start_daemon(&temp, name, port);
        let _masters = [first, second].map(start);
        let _chunkservers = chunkservers.map(start);
        until_chunkservers_serve(&temp);

        // The features of version 0.5.0 do not wait for newer rules.
        let all = mount(&temp, "all", "127.0.0.1:9420");
        has_volumes_of_0_5_0(&temp, &all);
        feed_goes_on(&temp, &all);
        copy_goes_on(&temp, &all);
        admin(&temp, "backup new.backup");

        assert_eq!(rewritten.map(format_of), before);
        assert_eq!(format_of("new.backup"), format_of("encrypted.backup"));
        for copy in fs::read_dir(temp.path().join("store/copies")).unwrap() {
            assert!(fs::read(copy.unwrap().path()).unwrap().starts_with(b"MooseNG\x01"));
        }
        for name in ["m1/superblock", "m2/superblock"] {
            let member: pb::MasterSuperblock = first_record(&temp, name, kind::MASTER_SUPERBLOCK);
            assert_eq!(member.rules, RULES_0_5, "{name}");
        }
        let piece: pb::BackupPiece = first_record(&temp, "new.backup", kind::BACKUP_PIECE);
        assert_eq!(piece.head.unwrap().rules, RULES_0_5);
    });
}

fn first_record<M: prost::Message + Default>(temp: &TempDir, name: &str, kind: u16) -> M {
    let bytes = fs::read(temp.path().join(name)).unwrap();
    M::decode(codec::decode_record(kind, &bytes).unwrap().0).unwrap()
}

/// The lock and the trash never expire here, because time without a leader does not count.
fn has_history_of_0_5_0(temp: &TempDir, all: &Mount) {
    assert_refused(temp, "snapshot delete /home before", "is locked");
    assert_eq!(fs::read(all.path("home/.snapshots/before/file")).unwrap(), [b'o'; 20_000]);

    let trash = admin(temp, "trash all/home");
    assert_eq!(trash[0]["name"], "removed");
    assert_eq!(trash[0]["uid"], 1000);
}

fn has_volumes_of_0_5_0(temp: &TempDir, all: &Mount) {
    let quota = admin(temp, "quota /home");
    assert_eq!(quota["per_second"]["calls_max"], 5000);
    assert_eq!(quota["per_second"]["read_bytes_max"], 100_u64 << 20);
    assert_eq!(quota["per_second"]["written_bytes_max"], 50_u64 << 20);
    assert_eq!(count(&admin(temp, "volume list"), |volume| volume["claim"] == "team/db"), 1);

    assert_eq!(admin(temp, "volume restore /old")["quota_bytes"], 1_u64 << 20);
    assert_eq!(fs::read(all.path("old/file")).unwrap(), [b'v'; 20_000]);
}

/// The feed has its stored changes, and new ones follow without a gap.
fn feed_goes_on(temp: &TempDir, all: &Mount) {
    fs::create_dir(all.path("home/watched")).unwrap();
    let watch = start(temp, "watch", "mooseng", "--json watch all/home --from oldest");
    let log = until("the new change is reported", 30, || {
        Some(watch.log()).filter(|log| log.contains(r#""path":"watched""#))
    });
    assert!(log.contains(r#""kind":"remove""#), "{log}");
    assert!(!log.contains(r#""kind":"gap""#), "{log}");
}

/// The next off-site copy builds on the stored one.
fn copy_goes_on(temp: &TempDir, all: &Mount) {
    fs::write(all.path("home/more"), "more").unwrap();
    fs::File::open(all.path("home/more")).unwrap().sync_all().unwrap();
    assert_eq!(admin(temp, "send sender.credential store --key key")["changed_bytes"], 4);

    admin(temp, "receive store --key key back");
    assert_eq!(fs::read(temp.path().join("back/file")).unwrap(), [b'n'; 20_000]);
    assert_eq!(fs::read(temp.path().join("back/more")).unwrap(), b"more");
}

fn has_files_of_0_4_0(all: &Mount) {
    has_all_files(&all.dir);
    for (name, byte) in [
        ("home/file", b'n'),
        ("home/.snapshots/before/file", b'o'),
        ("copy/file", b'o'),
        ("data/pail/a/object", b's'),
    ] {
        assert_eq!(fs::read(all.path(name)).unwrap(), [byte; 20_000], "{name}");
    }
    for name in ["home/file", "copy/file"] {
        assert_eq!(xattr(&all.path(name), "system.posix_acl_access").len(), 44, "{name}");
    }
    let trash = fs::read_dir(all.path("home/.snapshots/trash")).unwrap();
    let removed = trash.map(|entry| fs::read(entry.unwrap().path()).unwrap());
    assert_eq!(Vec::from_iter(removed), [[b'r'; 20_000]]);
}

/// The owner of `home/file` may store 1 MiB in that volume, which has room for more.
fn user_has_quota(all: &Mount) {
    let append = |name: &str, bytes: usize| {
        let mut file = fs::File::options().append(true).create(true).open(all.path(name))?;
        file.write_all(&vec![b'q'; bytes]).and_then(|()| file.sync_all())
    };
    append("home/of-root", 2 << 20).unwrap();
    // These bytes would fit if the stored 20,000 did not count.
    let refused = append("home/file", (1 << 20) - 10_000).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::QuotaExceeded);
}

/// A gateway accepts the stored key, and gives the object with the ETag and metadata of its PUT.
const KEY_READS_OBJECT: &str = "import boto3, hashlib
got = boto3.client('s3', endpoint_url='http://127.0.0.1:9426').get_object(Bucket='pail', Key='a/object')
body = b's' * 20000
assert got['Body'].read() == body
assert got['ETag'].strip('\"') == hashlib.md5(body).hexdigest(), got
assert got['Metadata'] == {'colour': 'blue'}, got";

/// A gateway has the stored lifecycle rule, and obeys the policy, ACL, CORS rule and limited key.
const BUCKET_HAS_SETTINGS: &str = "import boto3, botocore.exceptions, urllib.request
url = 'http://127.0.0.1:9426'
rules = boto3.client('s3', endpoint_url=url).get_bucket_lifecycle_configuration(Bucket='pail')
assert rules['Rules'][0]['Expiration'] == {'Days': 7}, rules
origin = 'https://example.org'
for key, body in [('public/object', b'by policy'), ('shared', b'by ACL')]:
    request = urllib.request.Request(f'{url}/pail/{key}', headers={'Origin': origin})
    got = urllib.request.urlopen(request)
    assert (got.read(), got.headers['Access-Control-Allow-Origin']) == (body, origin), key
limited = boto3.Session('limited', 'secret-of-the-limited-key').client('s3', endpoint_url=url)
limited.head_object(Bucket='pail', Key='a/object')
for call, more in [(limited.put_object, {'Key': 'a/new'}), (limited.list_objects_v2, {})]:
    try:
        raise AssertionError(call(Bucket='pail', **more))
    except botocore.exceptions.ClientError as error:
        assert error.response['Error']['Code'] == 'AccessDenied', error";

/// Starts a gateway, and runs a Python script with the stored key.
fn ask_gateway(temp: &TempDir, script: &str) {
    if !crate::programs::is_installed("boto3", "/usr/bin/python3 -c 'import boto3'") {
        return;
    }
    let _gateway = start(temp, "s3", "mooseng", "s3 serve data.credential");
    until("the gateway listens", 30, || std::net::TcpStream::connect("127.0.0.1:9426").ok());
    let mut bash = Command::new("bash");
    bash.args(["-ec", ". ./key.env; /usr/bin/python3 -c \"$0\"", script]);
    let output = bash.current_dir(temp.path()).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
}

/// Runs a test on an unpacked archive, in a network of its own, because a stored group has fixed
/// addresses.
fn with_stored_group(archive: &'static str, test: fn(TempDir)) {
    let _turn = turn();
    need_fuse();
    if !crate::programs::is_installed("xz", "xz --version") {
        return;
    }
    let run = move || {
        crate::released::own_network();
        test(unpack(archive));
    };
    std::thread::spawn(run).join().unwrap();
}

fn unpack(archive: &str) -> TempDir {
    let temp = TempDir::new("stored");
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/system/data");
    let mut tar = Command::new("tar");
    tar.arg("-xf").arg(data.join(archive)).arg("-C").arg(temp.path());
    assert!(tar.status().unwrap().success(), "{tar:?}");
    temp
}

/// A program in the unpacked directory of a group, with the administrator's credential.
fn command(temp: &TempDir, name: &str, words: &str) -> Command {
    let mut command = Command::new(program(name));
    command.current_dir(temp.path()).args(words.split(' '));
    command.env("MOOSENG_CREDENTIALS", "admin").env("MOOSENG_LIMITS__WAL_SEGMENT_BYTES", "65536");
    command
}

fn start(temp: &TempDir, name: &str, program: &str, words: &str) -> Daemon {
    let log = temp.path().join(format!("{name}.log"));
    Daemon::start(name, &mut command(temp, program, words), &log)
}

fn admin(temp: &TempDir, words: &str) -> serde_json::Value {
    let output = command(temp, "mooseng", words).arg("--json").output().unwrap();
    assert!(output.status.success(), "{words}: {}", text(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

fn assert_refused(temp: &TempDir, words: &str, reason: &str) {
    let output = command(temp, "mooseng", words).output().unwrap();
    let message = text(&output.stderr);
    assert!(!output.status.success() && message.contains(reason), "{words}: {message}");
}

/// The directories of a stored group, with their ports.
const DAEMONS: [(&str, u16); 5] =
    [("m1", 9420), ("m2", 9430), ("m3", 9440), ("c1", 9451), ("c2", 9452)];

fn start_daemon(temp: &TempDir, name: &str, port: u16) -> Daemon {
    let program = if port < 9450 { "mooseng-master" } else { "mooseng-chunkserver" };
    start(temp, name, program, &format!("--data {name} --listen 127.0.0.1:{port}"))
}

/// Starts the daemons of a stored group, and waits until they serve and follow the newest rules.
fn start_group(temp: &TempDir) -> Vec<Daemon> {
    let daemons = DAEMONS.map(|(name, port)| start_daemon(temp, name, port));
    until_rules_are_newest(&daemons);
    until_chunkservers_serve(temp);
    daemons.into()
}

fn until_rules_are_newest(daemons: &[Daemon]) {
    let raised = format!("all masters support feature level {}", mooseng_core::limits::RULES);
    until(&raised, 30, || daemons.iter().find(|daemon| daemon.log().contains(&raised)));
}

fn until_chunkservers_serve(temp: &TempDir) {
    until("the chunkservers serve", 30, || {
        (count(&admin(temp, "status")["servers"], |server| server["alive"] == true) == 2)
            .then_some(())
    });
}

fn mount(temp: &TempDir, name: &str, source: &str) -> Mount {
    let dir = temp.dir(name);
    let daemon = Some(start(temp, name, "mooseng-mount", &format!("-f {source} {name}")));
    until("the mount is up", 30, || mounted(&dir).then_some(()));
    Mount { dir, daemon }
}

/// Old files are counted and get a past without a step of the administrator, and have no trash.
fn gets_sums_and_snapshots(mount: &Path, tool: impl Fn(&str) -> serde_json::Value) {
    let du = text(&Command::new("du").arg("-sb").arg(mount).output().unwrap().stdout);
    until("the files are counted", 20, || {
        let mut sums = [0; 64];
        let len = rustix::fs::getxattr(mount, mooseng_core::posix::SUMS, &mut sums).ok()?;
        (text(&sums[..len]).split(' ').next() == du.split('\t').next()).then_some(())
    });
    assert_eq!(tool(&format!("snapshot create {} old", mount.display()))["history"], "off");
    fs::remove_dir_all(mount.join("dir")).unwrap();
    has_all_files(&mount.join(".snapshots/old"));
}

fn has_all_files(mount: &Path) {
    let dir = mount.join("dir");
    let small = fs::metadata(dir.join("small")).unwrap();
    assert_eq!(fs::read(dir.join("small")).unwrap(), b"inline\n");
    assert_eq!((small.uid(), small.gid(), small.nlink()), (1000, 1001, 2));
    assert_eq!((small.mtime(), small.mtime_nsec()), (981_173_106, 789_000_001));
    assert_eq!(xattr(&dir.join("hard"), "user.colour"), b"blue");
    assert_eq!(fs::read(dir.join("chunk")).unwrap(), [b'c'; 20_000]);
    assert_eq!(fs::metadata(dir.join("chunk")).unwrap().mode() & 0o7777, 0o4755);
    assert_eq!(fs::read_link(dir.join("deep/link")).unwrap(), Path::new("../small"));
    assert!(fs::metadata(dir.join("pipe")).unwrap().file_type().is_fifo());
    assert_eq!(fs::read(mount.join("cut")).unwrap(), [b'x'; 5_000]);
    assert!(!mount.join("gone").exists());
    let mut names: Vec<String> = (0..60).filter(|n| n % 3 != 0 && *n != 1).map(name).collect();
    names.extend(["link".to_owned(), "moved".to_owned()]);
    names.sort();
    let found = fs::read_dir(dir.join("deep")).unwrap();
    let mut found: Vec<String> =
        found.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    found.sort();
    assert_eq!(found, names);
    assert_eq!(fs::read(dir.join("deep/moved")).unwrap(), b"1");
    assert_eq!(fs::read(dir.join("deep/f59")).unwrap(), b"59");
}

fn name(number: u32) -> String {
    format!("f{number}")
}

/// Daemons of this version on the stored directories.
struct Stored {
    dir: std::path::PathBuf,
    masters: String,
    daemons: Vec<Daemon>,
}

impl Stored {
    fn start(temp: &TempDir, port: u16) -> Stored {
        let masters = format!("127.0.0.1:{port}");
        let mut daemons = Vec::new();
        let mut start = |name: &str, args: &[&str]| {
            let mut command = Command::new(program(name));
            // The stored log has segments of this size, and segments keep their size.
            command.env("MOOSENG_LIMITS__WAL_SEGMENT_BYTES", "65536").args(args);
            let log = temp.path().join(format!("{name}.log"));
            daemons.push(Daemon::start(name, &mut command, &log));
        };
        let data = |name: &str| temp.path().join(name).to_string_lossy().into_owned();
        start("mooseng-master", &["--data", &data("m"), "--listen", &masters]);
        let listen = format!("127.0.0.1:{}", port + 2);
        let chunks = data("c");
        start(
            "mooseng-chunkserver",
            &["--data", &chunks, "--listen", &listen, "--masters", &masters],
        );
        until("the chunkserver serves", 30, || {
            let output =
                crate::common::run("mooseng", &["--masters", &masters, "--json", "status"]);
            let status: serde_json::Value = serde_json::from_slice(&output.stdout).ok()?;
            (status["servers"][0]["alive"] == true).then_some(())
        });
        let dir = temp.dir("mount");
        start("mooseng-mount", &["--foreground", &masters, &dir.to_string_lossy()]);
        until("the mount is up", 30, || mounted(&dir).then_some(()));
        Stored { dir, masters, daemons }
    }

    fn stop(mut self) {
        let status = json("mooseng", &["--masters", &self.masters, "--json", "status"]);
        assert_eq!(status["cluster"], "00112233445566778899aabbccddeeff");
        ok("mooseng", &["umount", &self.dir.to_string_lossy()]);
        let mount = self.daemons.pop().expect("three daemons");
        drop(mount);
        while let Some(daemon) = self.daemons.pop() {
            daemon.stop();
        }
    }
}
