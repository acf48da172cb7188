//! Volumes and exports on real mounts.

use crate::common::cluster::{Cluster, Mount, Options};
use crate::common::{noise, one_line, text, turn, unprivileged, until};
use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Runs a line of shell in a mount as this user. Returns its output, or its errors if it fails.
fn shell(mount: &Mount, uid: u32, line: &str) -> Result<String, String> {
    let line = format!("cd '{}' || cat '{0}'; {line}", mount.dir.display());
    let output = Command::new("sh")
        .args(["-ec", &line])
        .uid(uid)
        .gid(uid)
        .current_dir("/")
        .env("LC_ALL", "C")
        .output()
        .unwrap();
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
        let (from, to) = (all.path(from), all.path(to));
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
    let (keyed, masters) = (
        cluster.mount_with("keyed", &[&cluster.export("keyed", "--volume /data")]),
        cluster.masters_flag(),
    );
    let open = cluster.mount_with("open", &["-o", "export=near", &masters]);
    let line = one_line(
        "mooseng-mount",
        &["-o", "export=far", &masters, &cluster.temp.dir("far").to_string_lossy()],
        1,
    );
    assert!(line.contains("no export far is open for 127.0.0.1"), "{line}");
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
