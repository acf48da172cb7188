//! Wrong input to the programs: they print one line that names the error, and return the right exit
//! code. These tests need no cluster.

use crate::common;
use crate::common::{TempDir, one_line};
use std::path::Path;

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

#[test]
fn an_unknown_config_key_is_one_line_naming_file_and_key() {
    let temp = TempDir::new("config");
    let file = temp.path().join("m.toml");
    std::fs::write(&file, "[node]\nlisten = \"127.0.0.1:1\"\nlistn = \"127.0.0.1:2\"\n").unwrap();
    let line = one_line("mooseng", &["--config", &text(&file), "status"], 2);
    assert!(line.contains(&text(&file)) && line.contains("unknown key `listn`"), "{line}");
    let line = one_line("mooseng-mount", &["--config", &text(&file), "/mnt"], 2);
    assert!(line.contains(&text(&file)) && line.contains("unknown key `listn`"), "{line}");
    let line = one_line("mooseng", &["--config", "/no/such.toml", "status"], 2);
    assert!(line.contains("/no/such.toml: No such file"), "{line}");
}

#[test]
fn masters_that_do_not_answer_are_named() {
    let line = one_line("mooseng", &["--masters", "127.0.0.1:1", "status"], 1);
    assert!(line.contains("no master answered") && line.contains("127.0.0.1:2"), "{line}");
    let line = one_line("mooseng", &["--masters", "nonsense:x", "status"], 2);
    assert!(line.contains("`nonsense:x` is not an address"), "{line}");
}

/// No program listens at these addresses. The error names the address that was tried.
#[test]
fn an_address_without_a_port_gets_the_default_port() {
    let temp = TempDir::new("addresses");
    let file = temp.path().join("m.toml");
    std::fs::write(&file, "\u{feff}[Cluster]\r\nMasters = \"127.77.0.1\"\r\n").unwrap();
    let line = one_line("mooseng", &["--config", &text(&file), "status"], 1);
    assert!(line.contains("127.77.0.1:9421: Connection refused"), "{line}");
    for (args, asked) in [
        (["--masters", "127.77.0.1 127.77.0.2"], "127.77.0.2:9421: "),
        (["--grpc", "127.77.0.3"], "127.77.0.3:9421: "),
        (["--masters", "[::1]:1"], "[::1]:2: "),
    ] {
        let line = one_line("mooseng", &[args[0], args[1], "status"], 1);
        assert!(line.contains(asked), "{line}");
    }
    for name in ["mooseng", "mooseng-master", "mooseng-chunkserver"] {
        let args = match name {
            "mooseng" => ["status", "--masters", "127.0.0.1:99999"],
            "mooseng-master" => ["--data=/no/such", "--listen", "127.0.0.1:99999"],
            _ => ["--data=/no/such", "--masters", "127.0.0.1:99999"],
        };
        let line = one_line(name, &args, 2);
        assert!(line.contains("`127.0.0.1:99999`") && line.ends_with("above 65535"), "{line}");
    }
}

#[test]
fn a_configuration_in_another_encoding_is_refused_with_the_remedy() {
    let temp = TempDir::new("encoding");
    let file = temp.path().join("m.toml");
    let utf16 = "\u{feff}[node]\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (bytes, says) in [(utf16, "this is UTF-16"), (b"# M\xfcller\n".to_vec(), "Latin-1")] {
        std::fs::write(&file, bytes).unwrap();
        let line = one_line("mooseng-master", &["--config", &text(&file)], 2);
        assert!(line.contains(says) && line.contains("save it as UTF-8 (iconv -f "), "{line}");
    }
}

#[test]
fn umount_refuses_other_filesystems() {
    let temp = TempDir::new("umount");
    let line = one_line("mooseng", &["umount", &text(temp.path())], 1);
    assert!(line.ends_with("nothing is mounted there"), "{line}");
    let line = one_line("mooseng", &["umount", "/proc"], 1);
    assert!(line.contains("not MooseNG"), "{line}");
    let line = one_line("mooseng", &["umount", "/no/such"], 1);
    assert!(line.contains("/no/such: No such file"), "{line}");
}

#[test]
fn paths_that_are_not_on_a_mount_are_refused() {
    for args in [["file", "info", "/bin/sh"], ["class", "get", "/bin/sh"]] {
        let line = one_line("mooseng", &args, 1);
        assert!(line.ends_with("not on a MooseNG mount"), "{line}");
    }
    let line = one_line("mooseng", &["class", "create", "wide", "200+100"], 2);
    assert!(line.contains("200+100"), "{line}");
}

#[test]
fn wrong_mount_points_are_one_line() {
    common::need_fuse();
    let temp = TempDir::new("points");
    let file = temp.path().join("file");
    std::fs::write(&file, "x").unwrap();
    let missing = temp.path().join("missing");
    for (dir, says) in [
        (missing.as_path(), "no such directory"),
        (file.as_path(), "not a directory"),
        (Path::new("/proc"), "busy: proc is mounted there"),
    ] {
        let line = one_line("mooseng-mount", &["127.0.0.1:1", &text(dir)], 1);
        assert!(line.contains(&text(dir)) && line.ends_with(says), "{line}");
    }
    let dir = temp.dir("dir");
    let line = one_line("mooseng-mount", &["127.0.0.1:1", &text(&dir), "-o", "fast"], 2);
    assert!(line.contains("unknown mount option `fast`"), "{line}");
}

#[test]
fn json_names_a_path_that_is_not_utf8() {
    use std::os::unix::ffi::OsStrExt;
    let temp = TempDir::new("latin1");
    let dir = temp.path().join(std::ffi::OsStr::from_bytes(b"M\xfcller"));
    let mut init = std::process::Command::new(common::program("mooseng"));
    let output = init.args(["--json", "init", "--data"]).arg(&dir).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let printed: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(printed["data"], format!("{}/M\u{fffd}ller", text(temp.path())));
}

#[test]
fn a_closed_pipe_is_no_error() {
    use std::process::{Command, Stdio};
    let temp = common::TempDir::new("pipe");
    let mut command = Command::new(common::program("mooseng"));
    command.args(["init", "--data"]).arg(temp.path().join("m"));
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let output = command.stdout(writer).stderr(Stdio::piped()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(common::text(&output.stderr), "", "no error line");
}
