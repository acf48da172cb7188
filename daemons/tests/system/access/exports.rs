//! Volumes and exports on real mounts.

use crate::common::cluster::{Cluster, Mount, Options, mounted};
use crate::common::identity::{credential, pool};
use crate::common::{noise, one_line, text, turn, unprivileged, until};
use mooseng_core::pb::{self, query::Query, query_result::Result as Found};
use mooseng_wire::calls;
use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

/// Runs a line of shell in a mount as this user. Returns its output, or its errors if it fails.
fn shell(mount: &Mount, uid: u32, line: &str) -> Result<String, String> {
    run_in(Command::new("sh").uid(uid).gid(uid), mount, line)
}

/// [`shell`] for uid 1000 with the capabilities that let a thread pass every check of files, in
/// these groups.
fn capable(mount: &Mount, groups: &str, line: &str) -> Result<String, String> {
    let all = "+dac_override,+dac_read_search,+fowner,+chown";
    let flags = format!("--reuid 1000 {groups} --inh-caps {all} --ambient-caps {all} sh");
    run_in(Command::new("setpriv").args(flags.split(' ')), mount, line)
}

fn run_in(sh: &mut Command, mount: &Mount, line: &str) -> Result<String, String> {
    let line = format!("cd '{}' || cat '{0}'; {line}", mount.dir.display());
    let output = sh.args(["-ec", &line]).current_dir("/").env("LC_ALL", "C").output().unwrap();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

fn fails(mount: &Mount, uid: u32, line: &str, why: &str) {
    let outcome = shell(mount, uid, line);
    assert!(outcome.as_ref().is_err_and(|said| said.contains(why)), "{line}: {outcome:?}");
}

#[test]
fn volumes_have_borders_and_chunks_of_their_own() {
    let _turn = turn();
    let cluster = Cluster::start("volumes", Options::new(1, 2));
    let all = cluster.mount("all");
    shell(&all, 0, "mkdir v0 full; touch full/file").unwrap();
    let line = one_line("mooseng", &["volume", "create", &all.path("full").to_string_lossy()], 1);
    assert!(line.contains("new or empty directory"), "{line}");
    // More volumes than a session has open chunks.
    for number in 0..40 {
        cluster.admin(&format!("volume create /v{number}"));
        let mut file = until("the volume shows", 5, || {
            fs::File::create(all.path(&format!("v{number}/file"))).ok()
        });
        file.write_all(&noise(number, 20_000)).and_then(|()| file.sync_all()).unwrap();
    }
    let chunk = |path| cluster.admin(&format!("file info {path}"))["chunks"][0]["id"].clone();
    assert_ne!(chunk("/v0/file"), chunk("/v1/file"));
    shell(&all, 0, "mkdir v0/held v1/held; touch v0/held/new").unwrap();
    for (from, to) in
        [("v0/held/new", "v1/held/new"), ("v0/file", "file"), ("full/file", "v0/other")]
    {
        let from = all.path(from);
        let to = all.path(to);
        assert_eq!(fs::rename(&from, &to).unwrap_err().raw_os_error(), Some(libc::EXDEV));
        assert_eq!(fs::hard_link(&from, &to).unwrap_err().raw_os_error(), Some(libc::EXDEV));
    }
    shell(&all, 0, "mv v0/file v1/moved; mv v1 full/v1; rm -r v0; sync .").unwrap();
    assert_eq!(cluster.admin("volume list").as_array().unwrap().len(), 39);
    let one = cluster.mount_with("one", &[&cluster.export("one", "--volume /full/v1")]);
    assert_eq!(shell(&one, 0, "ls held/..; stat -c %i .").unwrap(), "file\nheld\nmoved\n1\n");
    assert!(fs::read(one.path("moved")).unwrap() == noise(0, 20_000));
}

#[test]
fn root_is_squashed_and_other_users_keep_their_rights() {
    let _turn = turn();
    let cluster = Cluster::start("squash", Options::new(1, 2));
    cluster.admin("volume create /home");
    let all = cluster.mount("all");
    shell(&all, 0, "cd home; chmod 1777 .; echo secret > secret; chmod 600 secret").unwrap();
    shell(&all, 0, "cd home; mkdir -m 700 private; touch private/x").unwrap();
    let home = cluster.mount_with("home", &[&cluster.export("home", "--volume /home")]);
    shell(
        &home,
        1000,
        "mkdir user; seq 9999 > user/file; echo own > own; chmod 600 own; cat own; chmod g+s user",
    )
    .unwrap();
    for line in [
        "cat secret",
        "cat own",
        "ls private",
        "stat private/x",
        "touch user/new",
        "echo >> user/file",
        "rm user/file",
    ] {
        fails(&home, 0, line, "Permission denied");
    }
    let made = shell(
        &home,
        0,
        "cp user/file copy; mkdir dir; mv copy dir; chmod 444 dir/copy; cmp dir/copy user/file; stat -c %u:%g dir/copy",
    );
    assert_eq!(made.unwrap(), "65534:65534\n");
    for line in [
        "rm -f own",
        "chmod 666 own",
        "chown 0 dir/copy",
        "chown 1000 dir/copy",
        "chmod u+s dir/copy",
        "mknod disk b 8 0",
    ] {
        fails(&home, 0, line, "not permitted");
    }
    fails(&home, 1000, "touch user/new; chmod u+s user/new", "not permitted");
    for name in ["trusted.mark", "security.mark"] {
        assert_eq!(
            rustix::fs::setxattr(home.path("dir"), name, b"", rustix::fs::XattrFlags::empty()),
            Err(rustix::io::Errno::PERM)
        );
    }

    // Commands on a path need no credential, but the rights to the path.
    cluster.admin("class create single 1+0");
    let program =
        unprivileged(&cluster.temp, "mooseng").get_program().to_string_lossy().into_owned();
    let lines = ["class set user single", "class get user", "file info user/file"];
    let said =
        shell(&home, 1000, &lines.map(|words| format!("{program} {words}")).join(";")).unwrap();
    assert!(said.contains("user: single 1+0") && said.contains("OFFSET"), "{said}");
    fails(&home, 1001, &format!("{program} class set user default"), "Permission denied");
    fails(&home, 0, &format!("{program} file info secret"), "Permission denied");

    let shared = cluster
        .mount_with("shared", &[&cluster.export("shared", "--volume /home --all-as 1000:1000")]);
    assert_eq!(
        shell(&shared, 1001, "test -w own; cat own; echo > user/guest; stat -c %u user/guest")
            .unwrap(),
        "own\n1000\n"
    );
    fails(&shared, 0, "cat secret", "Permission denied");
    assert_eq!(fs::metadata(all.path("home/user/new")).unwrap().mode() & 0o7000, 0);
}

#[test]
fn a_mount_follows_the_changes_of_its_export() {
    let _turn = turn();
    let cluster = Cluster::start("changes", Options::new(1, 2));
    cluster.admin("volume create /data --owner 65534:65534");
    cluster.admin("export create near --volume /data --open --ro --from 127.0.0.0/8,::1");
    cluster.admin("export create far --volume / --open --from 10.1.2.3");
    let keyed = cluster.mount_with("keyed", &[&cluster.export("keyed", "--volume /data")]);
    let masters = cluster.masters_flag();
    let open = cluster.mount_with("open", &["-o", "export=near", &masters]);
    let line = one_line(
        "mooseng-mount",
        &["-o", "export=far", &masters, &cluster.temp.dir("far").to_string_lossy()],
        1,
    );
    assert!(line.contains("no open export far that allows 127.0.0.1"), "{line}");
    shell(&keyed, 0, "seq 9999 > file; sync file").unwrap();
    assert_eq!(shell(&open, 0, "wc -l < file").unwrap(), "9999\n");
    fails(&open, 0, "touch new", "Read-only");

    let becomes = |words: &str, mount: &Mount, line: &str, errors: &str| {
        cluster.admin(words);
        let fits = || {
            shell(mount, 0, line).map_or_else(
                |said| !errors.is_empty() && said.contains(errors),
                |_| errors.is_empty(),
            )
        };
        until(words, 10, || fits().then_some(()));
    };
    becomes("export set keyed --ro", &keyed, "echo >> file", "Read-only");
    becomes("export set keyed --rw --root", &keyed, "chown 0 file", "");
    becomes("export set near --from 10.0.0.0/8", &open, "cat file", "Permission denied");
    becomes("export set near --from any", &open, "cat file", "");
    becomes("export remove keyed", &keyed, "touch other", "Permission denied");
}

#[test]
fn a_mount_that_names_no_export_says_which_open_one_it_uses() {
    let _turn = turn();
    let cluster = Cluster::start("unnamed", Options::new(1, 0));
    for flags in ["c", "a --from 10.1.2.3", "b --ro"] {
        cluster.admin(&format!("export create {flags} --volume / --open"));
    }
    crate::common::need_fuse();
    let dir = cluster.temp.dir("mount");
    let mut command = cluster.stranger("mooseng-mount");
    command.args(["-f", &cluster.masters_flag()]).arg(&dir);
    let mount = Mount { dir, daemon: Some(cluster.run_beside("mount", &mut command)) };
    let log = until("the mount is up", 30, || {
        Some(mount.daemon.as_ref()?.log()).filter(|log| log.contains("mounted"))
    });
    assert!(log.contains("using the open export b;"), "{log}");
    fails(&mount, 0, "touch new", "Read-only");
}

#[test]
fn no_capability_and_no_group_0_opens_the_files_of_root() {
    let _turn = turn();
    if !crate::programs::is_installed("setpriv", "setpriv --version") {
        return;
    }
    let cluster = Cluster::start("capable", Options::new(1, 2));
    cluster.admin("volume create /home");
    let all = cluster.mount("all");
    let files = "cd home; chmod 1777 .; for f in secret public staff wheel drop; do echo $f > $f; done
        chmod 660 secret staff wheel; chmod 622 drop; chown 0:50 staff; chown 1001:0 wheel
        mkdir -m 770 closed team; mkdir open; touch closed/x open/x team/x; chown 0:50 team; sync .";
    shell(&all, 0, files).unwrap();
    let home = cluster.mount_with("home", &[&cluster.export("home", "--volume /home")]);
    // Users that have the rights fill the caches, and make the mount ask for leases.
    let member = "--regid 1000 --groups 50";
    let stranger = "--regid 0 --groups 0,51";
    let work = "cat staff; echo more >> drop; ls team open; touch a b c team/a team/b; rm a team/a";
    capable(&home, member, work).unwrap();
    shell(&home, 1001, "cat wheel public").unwrap();
    capable(&home, member, "cat team/x").unwrap();
    let denied = "cat team/x;cat secret;cat staff;cat wheel;cat drop;echo >> public;echo >> wheel;ls closed;ls team;\
        stat closed/x;touch open/new;touch team/new;mkdir team/dir;rm -f open/x;rm -f team/b;\
        mv b open;mv team/b taken;truncate -s0 public";
    let not_permitted = "rm -f public;mv public mine;chmod 666 secret;chmod 666 wheel;\
        chown 1000 secret;ln secret link;ln staff link;touch -d 2001-01-01 drop";
    for (lines, why) in [(denied, "Permission denied"), (not_permitted, "not permitted")] {
        for line in lines.split(';') {
            let outcome = capable(&home, stranger, line);
            assert!(outcome.as_ref().is_err_and(|said| said.contains(why)), "{line}: {outcome:?}");
        }
    }
    let made = capable(&home, stranger, "cat public; touch new; sync new; stat -c %u:%g new");
    assert_eq!(made.unwrap(), "public\n1000:65534\n");
    assert_eq!(fs::read(all.path("home/drop")).unwrap(), b"drop\nmore\n");
}

#[test]
fn tickets_are_only_for_files_that_the_export_may_read() {
    let _turn = turn();
    let cluster = Cluster::start("tickets", Options::new(1, 2));
    let files = [("secret", 600, 0), ("drop", 622, 0), ("own", 600, 1000), ("public", 644, 0)];
    for (name, mode, uid) in files {
        // Each session has chunks of its own.
        let mount = cluster.mount(name);
        shell(&mount, 0, &format!("seq 30000 > {name}; chmod {mode} {name}; chown {uid} {name}"))
            .unwrap();
        mount.unmount();
    }
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for (export, flags, readable) in [
        ("guest", "--volume / --all-as 7:7", &["public"][..]),
        ("users", "--volume /", &["own", "public"]),
        ("root", "--volume / --root --ro", &["secret", "drop", "own", "public"]),
    ] {
        let pool = pool(&credential(cluster.export(export, flags)), 0);
        let master = cluster.master_address(0);
        let gives_tickets = |query: Query| {
            let request = pb::QueryRequest { queries: vec![query.into()], ..Default::default() };
            let call =
                pool.call::<calls::Query>(&master, &request, Vec::new(), Duration::from_secs(10));
            match runtime.block_on(call).unwrap().0.results.remove(0).result {
                Some(Found::Extents(found)) => !found.chunks.is_empty(),
                Some(Found::Chunks(found)) => !found.chunks.is_empty(),
                _ => false,
            }
        };
        for (name, ..) in files {
            let info = cluster.admin(&format!("file info /{name}"));
            let inode = info["inode"].as_u64().unwrap();
            let chunk = info["chunks"][0]["id"].as_u64().unwrap();
            let by_file =
                Query::Extents(pb::ExtentsQuery { inode, limit: 9, ..Default::default() });
            for query in [by_file, Query::Chunks(pb::ChunksQuery { chunks: vec![chunk] })] {
                assert_eq!(
                    gives_tickets(query.clone()),
                    readable.contains(&name),
                    "{export}, {name}: {query:?}"
                );
            }
        }
    }
}

#[test]
fn a_mount_that_is_admitted_like_an_export_shares_its_fate() {
    let _turn = turn();
    let cluster = Cluster::start("like", Options::new(1, 2));
    cluster.admin("volume create /home --owner 65534:65534");
    cluster.export("home", "--volume /home");
    let dir = cluster.temp.dir("mount");
    let mut command = cluster.stranger("mooseng-mount");
    let daemon =
        cluster.run_beside("mount", command.args(["-f", &cluster.masters_flag()]).arg(&dir));
    cluster.admin(&format!("admit --yes --like home {}", daemon.code()));
    let mount = Mount { dir, daemon: Some(daemon) };
    until("the mount is up", 30, || mounted(&mount.dir).then_some(()));
    shell(&mount, 0, "echo text > file; sync file").unwrap();
    assert_eq!(cluster.admin("export list").as_array().unwrap().len(), 1);
    let is_refused = |line: &str, why: &str| {
        until(why, 10, || shell(&mount, 0, line).err().filter(|said| said.contains(why)))
    };
    cluster.admin("export set home --ro");
    is_refused("echo >> file", "Read-only");
    cluster.admin("export remove home");
    cluster.admin("export create home --volume /home --open --from 10.0.0.1");
    assert!(!cluster.admin("ca list").to_string().contains("home"), "the key is revoked");
    is_refused("cat file", "Permission denied");
}

#[test]
fn acls_bind_squashed_root_and_change_on_all_mounts_at_once() {
    if !crate::programs::is_installed("setfacl", "setfacl --version") {
        return;
    }
    let _turn = turn();
    let cluster = Cluster::start("acls", Options::new(1, 2));
    let all = cluster.mount("all");
    cluster.admin("volume acls /");
    shell(
        &all,
        0,
        "mkdir -m 700 closed; echo secret > file; chmod 600 file; ln file other; sync .",
    )
    .unwrap();
    let line = one_line("mooseng", &["volume", "acls", &all.path("closed").to_string_lossy()], 1);
    assert!(line.contains("is not a volume"), "{line}");
    let squashed = cluster.mount_with("squashed", &[&cluster.export("squashed", "--volume /")]);
    for (acl, root_reads, user_reads) in [
        ("-m u:1000:r", false, true),
        ("-m u:65534:r,u:1000:-", true, false),
        ("-x u:65534 -m g:65534:r,u:1000:r", true, true),
        ("-m m::x", false, false),
        ("-m o::r,m::r,g:65534:-,u:1000:-", false, false),
        ("-b", true, true),
    ] {
        shell(&all, 0, &format!("setfacl {acl} file")).unwrap();
        for (uid, reads) in [(0, root_reads), (1000, user_reads)] {
            let read = shell(&squashed, uid, "cat other file");
            assert_eq!(read.is_ok(), reads, "{acl}, user {uid}: {read:?}");
        }
    }
    fails(&squashed, 0, "setfacl -m u:65534:rw file", "not permitted");
    fails(&squashed, 1000, "touch closed/new", "denied");
    shell(&all, 0, "setfacl -m u:1000:rwx,d:u:1001:r closed").unwrap();
    let said = shell(&squashed, 1000, "echo a > closed/new; getfacl -n closed/new").unwrap();
    assert!(said.contains("user:1001:r--"), "{said}");
    fails(&squashed, 0, "ls closed", "denied");
}
