//! `send`, `receive` and `prune` with directories and MinIO, locked snapshots, and encrypted backups.

use crate::common::cluster::{Cluster, Options};
use crate::common::damage::Damage;
use crate::common::image::Image;
use crate::common::{Daemon, TempDir, free_ports, need_fuse, program, text, turn, until};
use crate::programs::is_installed;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Fills the working directory with one of everything.
const TREE: &str = r#"
    mkdir -p dir/closed empty; head -c 3000000 /dev/urandom > big; seq 50000 > dir/text; echo small > small
    ln big dir/hard; ln -s ../nowhere dir/soft; ln -s /etc out; mkfifo pipe; mknod null c 1 3; touch dir/closed/none
    truncate -s 40M sparse; echo middle | dd of=sparse bs=1M seek=20 conv=notrunc status=none
    echo odd > "$(printf 'new\nline \377*')"; echo long > $(printf 'n%.0s' $(seq 255)); echo dash > ./-rf
    chown -h 1001:1002 small dir/soft; chmod 4751 small; setfacl -m u:7:r big; setfacl -dm g:8:rx dir
    setfattr -n user.note -v one dir/text; setfattr -n user.note -v two empty; chmod 500 dir/closed
    touch -d '1969-07-20 20:17:40.123456789' dir/text"#;
const CHANGES: &str = "
    head -c 4096 /dev/urandom | dd of=big bs=4096 seek=300 conv=notrunc status=none; mv dir moved; rm pipe
    mkdir pipe; truncate -s 100 moved/text; setfattr -x user.note empty; ln small again; chown 5 sparse";

/// A shell in a directory of its own, whose `mooseng` is that of the tests.
pub(super) struct Shell {
    pub temp: TempDir,
    pub env: Vec<(&'static str, String)>,
}

impl Shell {
    pub fn new(name: &str) -> Shell {
        let programs = program("mooseng").with_file_name("");
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
        let shell =
            Shell { temp: TempDir::new(name), env: vec![("PATH", path), ("LC_ALL", "C".into())] };
        shell.ok("mooseng key key; mkdir store");
        shell
    }

    /// Starts a cluster whose root is `m`, and whose credential for senders is `$C`.
    pub fn cluster(
        &mut self,
        name: &str,
        options: Options,
    ) -> (Cluster, crate::common::cluster::Mount) {
        need_fuse();
        let cluster = Cluster::start(name, options);
        let mount = cluster.mount("m");
        std::os::unix::fs::symlink(&mount.dir, self.path("m")).unwrap();
        self.env.push(("C", cluster.export("copy", "--volume / --send")));
        self.env.push(("MOOSENG_CLUSTER__MASTERS", cluster.masters_flag()));
        (cluster, mount)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.temp.path().join(name)
    }

    pub fn command(&self, line: &str) -> Command {
        let mut sh = Command::new("sh");
        sh.args(["-ec", line]).envs(self.env.clone()).current_dir(self.temp.path());
        sh
    }

    pub fn ok(&self, line: &str) -> String {
        let output = self.command(line).output().unwrap();
        assert!(
            output.status.success(),
            "{line}: {}{}",
            text(&output.stdout),
            text(&output.stderr)
        );
        text(&output.stdout)
    }

    pub fn json(&self, line: &str) -> serde_json::Value {
        serde_json::from_str(&self.ok(&format!("{line} --json"))).unwrap()
    }

    /// The line fails, and says all of these.
    pub fn fails(&self, line: &str, words: &[&str]) {
        let output = self.command(line).output().unwrap();
        let said = text(&output.stderr) + &text(&output.stdout);
        assert!(
            !output.status.success() && words.iter().all(|it| said.contains(it)),
            "{line}: {said}"
        );
    }

    pub fn assert_same(&self, right: &str, found: &str) {
        assert_eq!(
            self.ok(&format!("rsync -niaHAXc --modify-window=-1 --delete {right}/ {found}/")),
            ""
        );
    }

    /// The packs of the directory `store`, smallest first.
    pub fn packs(&self) -> Vec<PathBuf> {
        let mut all = Vec::from_iter(
            self.path("store/packs").read_dir().unwrap().map(|it| it.unwrap().path()),
        );
        all.sort_by_key(|path| path.metadata().unwrap().len());
        all
    }
}

pub(super) fn has_tools() -> bool {
    is_installed(
        "rsync, setfacl and setfattr",
        "rsync --version && setfacl --version && setfattr --version",
    )
}

/// Sends three times, destroys the cluster, and restores each time.
fn outlives_its_cluster(mut shell: Shell, name: &str, store: &str) {
    shell.env.push(("S", format!("{store} --key key")));
    let (cluster, mount) = shell.cluster(name, Options::new(1, 2));
    shell.ok(&format!("(cd m; {TREE}); cp -a m/. first; mooseng send $C $S"));
    shell.ok(&format!("(cd m; {CHANGES}); cp -a m/. second"));
    let sent = shell.json("mooseng send $C $S");
    assert!(sent["stored_bytes"].as_u64().unwrap() < 16 << 10, "{sent}");
    shell.ok("rm -r m/big m/moved; cp -a m/. third; mooseng send $C $S");
    assert_eq!(cluster.admin("snapshot list /")["snapshots"].as_array().unwrap().len(), 1);
    shell.ok("mooseng receive $S m/back --copy 2; test -p m/back/pipe");
    shell.assert_same("first", "m/back");
    drop((mount, cluster));
    for (copy, right) in [(2, "first"), (3, "second"), (4, "third")] {
        shell.ok(&format!("mooseng receive $S back{copy} --copy {copy}"));
        shell.assert_same(right, &format!("back{copy}"));
    }
    assert_eq!(shell.ok("du -k back2/sparse | cut -f1").trim().parse::<u64>().unwrap() >> 10, 0);
    assert_eq!(
        shell.ok("mooseng receive $S one --copy 3 --only /moved/soft > /dev/null; find one"),
        "one\none/moved\none/moved/soft\n"
    );
    shell.fails("mooseng receive $S none --only big", &["does not contain /big"]);
    shell.fails("mooseng receive $S none --at 2020-01-01", &["no such backup in the repository"]);
    shell.fails("mooseng key key2; mooseng receive ${S}2 none", &["different encryption key"]);
    assert!(!shell.path("none").exists());
    assert_eq!(
        shell.json("mooseng prune $S --last 1 --dry-run")["dropped"].as_array().unwrap().len(),
        2
    );
    assert!(shell.json("mooseng prune $S --last 1")["freed_bytes"].as_u64().unwrap() > 3_000_000);
    assert_eq!(shell.json("mooseng receive $S --list")["copies"][0]["number"], 4);
    shell.ok("mooseng receive $S --verify; mooseng receive $S last");
    shell.assert_same("third", "last");
}

#[test]
fn a_copy_in_a_directory_outlives_its_cluster() {
    if has_tools() {
        let _turn = turn();
        outlives_its_cluster(Shell::new("copy-shell"), "copy", "store");
    }
}

#[test]
fn a_copy_in_minio_outlives_its_cluster() {
    if !has_tools() || !is_installed("minio", "minio --version") {
        return;
    }
    let _turn = turn();
    let mut shell = Shell::new("minio-shell");
    let address = format!("127.0.0.1:{}", free_ports(1));
    fs::create_dir(shell.path("store/bucket")).unwrap();
    let mut command = shell
        .command(&format!("exec minio server --quiet --address {address} --certs-dir certs store"));
    command.envs([
        ("MINIO_ROOT_USER", "user"),
        ("MINIO_ROOT_PASSWORD", "password"),
        ("MINIO_BROWSER", "off"),
        ("MINIO_UPDATE", "off"),
    ]);
    let _minio = Daemon::start("minio", &mut command, &shell.path("minio.log"));
    shell.fails(
        "env -u AWS_ACCESS_KEY_ID mooseng receive s3://bucket --key key --list",
        &["set AWS_ACCESS_KEY_ID"],
    );
    shell.env.extend([
        ("AWS_ENDPOINT_URL", format!("http://{address}")),
        ("AWS_ACCESS_KEY_ID", "user".into()),
        ("AWS_SECRET_ACCESS_KEY", "password".into()),
    ]);
    until("MinIO answers", 180, || {
        let said = shell.command("mooseng receive s3://bucket --key key --list").output().unwrap();
        text(&said.stderr).contains("no finished backups").then_some(())
    });
    shell.fails("mooseng receive s3://other --key key --list", &["create the bucket"]);
    shell.fails(
        "AWS_SECRET_ACCESS_KEY=x mooseng receive s3://bucket --key key --list",
        &["check AWS_"],
    );
    keeps_backups(&mut shell, "s3://bucket/masters");
    outlives_its_cluster(shell, "minio", "s3://bucket/a/b");
}

fn keeps_backups(shell: &mut Shell, store: &str) {
    let cluster = Cluster::start("bucket", Options::new(1, 1));
    let backup = format!("mooseng --masters {} backup {store}", cluster.masters_flag());
    shell.fails(&backup, &["add --key"]);
    shell.fails(&format!("mooseng restore {store} --newest --data none"), &["no backups found"]);
    let made = [0, 1].map(|nth| {
        cluster.admin(&format!("volume create /v{nth}"));
        let made = shell.json(&format!("sleep 1; {backup} --key key --last 1"));
        made["file"].as_str().unwrap().to_owned()
    });
    shell.fails(&format!("mooseng check {} --key key", made[0]), &["no such backup"]);
    shell.ok(&format!("mooseng check {} --key key", made[1]));
    drop(cluster);
    let restored = shell.json(&format!("mooseng restore {store} --newest --key key --data new"));
    assert_eq!(restored["backup"]["inodes"], 3);
}

#[test]
fn damage_is_named_and_the_rest_is_restored() {
    let _turn = turn();
    let mut shell = Shell::new("harm-shell");
    let (_cluster, _mount) = shell.cluster("harm", Options::new(1, 2));
    shell.ok("head -c 3000000 /dev/urandom > m/old; mooseng send $C store --key key");
    shell.ok("echo new > m/new; mooseng send $C store --key key; cp -a store whole");
    let pack = shell.packs().pop().unwrap();
    let harms: [(&str, &dyn Fn()); 3] = [
        ("is damaged", &|| Damage::flip(1_500_000).apply(&pack)),
        ("is truncated", &|| Damage::cut(1_500_000).apply(&pack)),
        ("is missing", &|| fs::remove_file(&pack).unwrap()),
    ];
    for (words, harm) in harms {
        shell.ok("rm -rf back store; cp -a whole store");
        harm();
        shell.fails("mooseng receive store --key key --verify", &["/old", words, "--full"]);
        shell.fails("mooseng receive store --key key back", &["/old", words, "1 entries"]);
        assert_eq!(shell.ok("cd back; cat new; ls -A"), "new\nnew\nold.partial\n");
    }
    shell.ok("mooseng send $C store --key key --full; mooseng receive store --key key back; cmp m/old back/old");
    shell.ok("mooseng prune store --key key --last 1; mooseng receive store --key key --verify");
    shell.ok("mooseng send $C store --key key; rm $(ls store/copies/* | tail -n 1)");
    shell.ok("mooseng send $C store --key key");
    shell.ok("n=$(ls store/copies | tail -n 1); rm store/copies/$n store/ballots/copies-$n-*");
    shell.fails("mooseng send $C store --key key", &["the previous one is missing"]);
    shell.ok("mv store away; mkdir store");
    shell.fails("mooseng send $C store --key key", &["mount its disk"]);
}

#[test]
fn a_receiver_overwrites_nothing_and_follows_no_link() {
    let _turn = turn();
    let mut shell = Shell::new("target-shell");
    let (_cluster, _mount) = shell.cluster("target", Options::new(1, 2));
    shell.ok("mkdir m/dir; echo a > m/dir/a; echo b > m/b; echo c > m/c; mooseng send $C store --key key");
    shell.ok("mkdir -p back outside; echo mine > outside/b; ln -s ../outside back/dir; ln -s ../outside/b back/b");
    shell.fails("mooseng receive store --key key back", &["/dir", "/b", "--overwrite"]);
    assert_eq!(shell.ok("cat back/b back/c"), "mine\nc\n");
    shell.ok("mooseng receive store --key key back --overwrite");
    assert_eq!(shell.ok("cat back/dir/a back/b outside/b; ls outside"), "a\nb\nmine\nb\n");
    assert_eq!(shell.json("mooseng receive store --key key back")["present"], 3);
}

#[test]
fn an_ordinary_user_restores_a_closed_directory_with_a_hard_link() {
    let _turn = turn();
    let mut shell = Shell::new("user-shell");
    let (_cluster, _mount) = shell.cluster("user", Options::new(1, 2));
    shell.ok("mkdir m/none; echo x > m/none/file; ln m/none/file m/link; chmod 0 m/none");
    shell.ok("mooseng send $C store --key key; mkdir back; chown -R 65534 store key back");
    let mut receive = crate::common::unprivileged(&shell.temp, "mooseng");
    receive.args(["receive", "store", "--key", "key", "back"]).current_dir(shell.temp.path());
    let said = receive.output().unwrap();
    assert!(said.status.success(), "{said:?}");
    assert_eq!(shell.ok("stat -c %a back/none; stat -c %h back/link"), "0\n2\n");
}

#[test]
fn a_sender_goes_on_after_a_full_store_and_a_kill_and_health_knows_the_age() {
    let _turn = turn();
    let mut shell = Shell::new("resume-shell");
    let (cluster, _mount) = shell.cluster("resume", Options::new(1, 2));
    let image = Image::in_memory(&shell.path("small"), "size=1m");
    shell.ok("head -c 5000000 /dev/urandom > m/file");
    shell.fails("mooseng send $C small --key key", &["No space left", "free up space"]);
    image.remount("size=64m");
    let mut slow = shell
        .command("exec mooseng send $C small --key key --limit 20K")
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    until("a pack is stored", 120, || shell.path("small/packs").read_dir().ok()?.next()?.ok());
    shell.fails("mooseng send $C small --key key", &["another `mooseng send` is using"]);
    slow.kill().unwrap();
    slow.wait().unwrap();
    shell.ok("mooseng send $C small --key key --alert-after 1ms; mooseng receive small --key key back; cmp m/file back/file");
    until("the copy is old", 60, || {
        text(&cluster.tool("health").stdout)
            .contains("the off-site backup of volume / in")
            .then_some(())
    });
    shell.fails("mooseng --credential $C snapshot create / mine", &[]);
    shell.fails(
        &format!("mooseng send {} small --key key", cluster.export("plain", "--volume / --root")),
        &["--send"],
    );
}

#[test]
fn a_locked_snapshot_and_its_volume_stay_until_the_lock_ends() {
    let _turn = turn();
    let mut shell = Shell::new("lock-shell");
    let (_cluster, _mount) = shell.cluster("lock", Options::new(1, 2));
    shell.ok("mooseng volume create /v; mooseng snapshot create /v long; mooseng snapshot create /v short");
    shell.fails("mooseng snapshot lock /v long --until 2200-01-01", &["at most 90 d"]);
    shell.fails("mooseng snapshot lock /v long --until 2020-01-01", &["not a time in the future"]);
    shell.ok("mooseng snapshot lock /v long --for 30d; mooseng snapshot lock /v long --for 1ms");
    shell.fails("mooseng snapshot delete /v long", &["is locked for another"]);
    shell.fails("mooseng volume remove /v", &[]);
    shell.ok("mooseng snapshot lock /v short --for 1s");
    until("the lock ends", 60, || {
        shell
            .command("mooseng snapshot delete /v short")
            .output()
            .unwrap()
            .status
            .success()
            .then_some(())
    });
    assert!(shell.ok("mooseng snapshot list /v").contains("LOCKED UNTIL"));
}

#[test]
fn an_encrypted_backup_shows_no_name_and_opens_only_with_its_key() {
    let _turn = turn();
    let mut shell = Shell::new("sealed-shell");
    let (cluster, mount) = shell.cluster("sealed", Options::new(1, 2));
    shell.ok("echo x > m/secret-name; sync m/secret-name m/; mooseng backup clear; mooseng backup sealed --key key");
    assert_eq!(shell.ok("grep -l secret-name clear sealed"), "clear\n");
    drop((mount, cluster));
    shell.fails("mooseng check sealed", &["--key"]);
    shell.fails("mooseng key other; mooseng check sealed --key other", &["another key"]);
    shell.ok("mooseng check sealed --key key; mooseng restore sealed --key key --data restored");
    shell.fails("mooseng key key", &["the file already exists"]);
}

#[test]
fn diff_asks_the_masters_in_place_of_comparing_each_file() {
    let _turn = turn();
    let mut shell = Shell::new("changes-shell");
    let (cluster, _mount) = shell.cluster("changes", Options::new(1, 2));
    shell.ok("cd m; for d in $(seq 20); do mkdir $d; (cd $d; touch $(seq 50)); done; mooseng snapshot create / s; echo x > 7/7");
    let cold = cluster.mount("cold");
    assert_eq!(shell.ok(&format!("cd {}; mooseng diff . s", cold.dir.display())), "M ./7/7\n");
    let queries = cold.stats()["client"]["queries"].as_u64().unwrap();
    assert!(queries < 500, "{queries}");
    shell.ok("cd m; ln 1/1 2/link; mooseng snapshot create / linked; echo x > 1/1");
    assert_eq!(shell.ok("cd m; mooseng diff . linked"), "M ./1/1\nM ./2/link\n");
}

/// `data/store-1.sh` has written the store, and beside it the tree that it must give.
#[test]
fn a_store_of_the_first_format_is_restored() {
    if has_tools() {
        let shell = Shell::new("store-1");
        let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/system/data/store-1.tar.gz");
        shell.ok(&format!("tar -xpf {} --xattrs --acls --numeric-owner", data.display()));
        shell.ok("mooseng receive store --key key --verify; mooseng receive store --key key back");
        shell.assert_same("tree", "back");
    }
}
