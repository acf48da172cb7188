//! `mooseng support`: writes what a person needs to diagnose this machine and its cluster into one file.
//!
//! The bundle never reads a credential or a data directory, and [`redact`] sees every line of it.

use super::Common;
use mooseng_core::seam;
use mooseng_process::config::DEFAULT_FILE;
use mooseng_process::fail::Fail;
use serde_json::json;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// All commands run at once, and get this time.
const DEADLINE: Duration = Duration::from_secs(20);
/// A section has at most the last so many bytes of its source.
const SECTION_BYTES_MAX: u64 = 4 << 20;
const REDACTED: &str = "[redacted]";

/// Commands of `mooseng` that ask the masters.
const QUESTIONS: [&str; 7] =
    ["health", "status", "chunkserver disks", "mounts", "class list", "events", "status --json"];
/// Commands that describe the machine.
const PROBES: [&str; 14] = [
    "mooseng --version",
    "mooseng-master --version",
    "mooseng-chunkserver --version",
    "mooseng-mount --version",
    "uname -a",
    "uptime",
    "free -h",
    "timedatectl",
    "ip -brief address",
    "df -hT -x fuse.mooseng -x tmpfs -l",
    "findmnt -t fuse.mooseng",
    "findmnt --fstab -t mooseng,fuse.mooseng",
    "systemctl list-units --all --no-pager mooseng-*",
    "systemctl list-unit-files --no-pager mooseng-*",
];
/// Matches of the journal. Each gets a section, so that a chatty daemon does not crowd the others out.
const LOGS: [&str; 4] =
    ["-u mooseng-master", "-u mooseng-chunkserver", "-t mooseng-mount", "-u mooseng-*"];

/// A part of the bundle.
struct Section {
    title: String,
    text: String,
}

pub(super) fn run(common: &Common, file: Option<PathBuf>) -> Result<(), Fail> {
    let named =
        || format!("mooseng-support-{}-{}.txt", seam::host_name(), seam::wall_ns() / 1_000_000_000);
    let file = file.unwrap_or_else(|| named().into());
    let failed = |error| Fail::at(&file, format!("{error}; specify a new file on a local disk"));
    let mut bundle =
        File::options().write(true).create_new(true).mode(0o600).open(&file).map_err(failed)?;

    let mut sections = run_all(commands(common));
    sections.extend(files(common));
    for Section { title, text } in sections {
        writeln!(bundle, "===== {}", redact(&format!("{title}\n{text}"))).map_err(failed)?;
    }
    bundle.sync_all().map_err(failed)?;

    let text = format!(
        "wrote {}; review it before you share it, because the logs may contain file names",
        file.display()
    );
    common.print(&json!({ "file": file.to_string_lossy() }), &text);
    Ok(())
}

fn commands(common: &Common) -> Vec<(String, Command)> {
    let own = std::env::current_exe().unwrap_or("mooseng".into());
    let command = |line: &str| {
        let mut words = line.split(' ');
        let program = words.next().unwrap_or_default();
        let beside = program.starts_with("mooseng").then_some(own.with_file_name(program));
        let mut command = Command::new(beside.unwrap_or(program.into()));
        command.args(words);
        (line.to_owned(), command)
    };

    let lists = [("--masters", &common.masters), ("--grpc", &common.grpc)];
    let lists = lists.into_iter().filter(|(_, list)| !list.is_empty());
    let mut flags =
        Vec::from_iter(lists.flat_map(|(flag, list)| [flag.into(), list.join(",").into()]));
    for (flag, path) in [("--config", &common.config), ("--credential", &common.credential)] {
        flags.extend(path.iter().flat_map(|path| [OsString::from(flag), path.into()]));
    }

    let mut all = Vec::from_iter(PROBES.map(command));
    for question in QUESTIONS {
        let (title, mut command) = command(&format!("mooseng --no-wait {question}"));
        command.args(&flags);
        all.push((title, command));
    }
    all.extend(
        LOGS.map(|unit| command(&format!("journalctl --no-pager -o short-iso -n 3000 {unit}"))),
    );
    all
}

fn run_all(commands: Vec<(String, Command)>) -> Vec<Section> {
    let start = |mut command: Command| {
        // A pipe would stop a command while another one is being read.
        let output = tempfile::tempfile().or_else(|_| tempfile::tempfile_in("/dev/shm"))?;
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output.try_clone()?);
        Ok::<_, io::Error>((command.spawn()?, output))
    };
    let started = Vec::from_iter(commands.into_iter().map(|(title, it)| (title, start(it))));

    let until = Instant::now() + DEADLINE;
    let finish = |(mut child, output): (std::process::Child, File)| {
        while child.try_wait()?.is_none() && Instant::now() < until {
            std::thread::sleep(Duration::from_millis(20));
        }
        // A command that hangs in a mount may not even die, so it is not awaited.
        let ending = match child.try_wait()? {
            Some(status) if status.success() => String::new(),
            Some(status) => format!("({status})\n"),
            None => child.kill().map(|()| format!("(timed out after {DEADLINE:?})\n"))?,
        };
        Ok(tail(output)? + &ending)
    };
    started.into_iter().map(|(title, it)| section(title, it.and_then(finish))).collect()
}

fn section(title: String, text: io::Result<String>) -> Section {
    Section { title, text: text.unwrap_or_else(|error| format!("(not available: {error})\n")) }
}

/// The last whole lines of a file.
fn tail(mut file: File) -> io::Result<String> {
    let start = file.metadata()?.len().saturating_sub(SECTION_BYTES_MAX);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(SECTION_BYTES_MAX).read_to_end(&mut bytes)?;

    let text = String::from_utf8_lossy(&bytes);
    Ok(text.split_inclusive('\n').skip(usize::from(start > 0)).collect())
}

fn files(common: &Common) -> Vec<Section> {
    let read = |path: &Path| File::open(path).and_then(tail);
    let config = common.config.clone().unwrap_or(DEFAULT_FILE.into());
    let log = common.load().ok().and_then(|config| config.log.file);
    let whole = [PathBuf::from("/etc/os-release"), config.clone()].into_iter().chain(log);
    let mut all =
        Vec::from_iter(whole.map(|path| section(path.display().to_string(), read(&path))));

    // Any value in a file of variables may be a secret.
    let beside = std::fs::read_dir(config.with_file_name("")).into_iter().flatten().flatten();
    for path in beside.map(|it| it.path()).filter(|it| it.extension() == Some("env".as_ref())) {
        let title = format!("{}, without values", path.display());
        all.push(section(title, read(&path).map(|text| variable_names(&text))));
    }
    all
}

fn variable_names(text: &str) -> String {
    let names = text.lines().filter_map(|line| Some(line.split_once('=')?.0.trim()));
    let is_name = |name: &&str| name.bytes().all(|it| it.is_ascii_uppercase() || it == b'_');
    names.filter(is_name).flat_map(|name| [name, "\n"]).collect()
}

/// Removes join tokens, and the value of each setting or variable whose name suggests a secret.
fn redact(text: &str) -> String {
    let mut redacted = String::with_capacity(text.len());
    let is_word = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    let mut may_continue = false;
    for line in text.split_inclusive('\n') {
        // An editor or a terminal may have wrapped a token.
        let mut rest = line;
        let after_word = line.trim_start().trim_start_matches(is_word);
        let is_end_of_token = may_continue && ["", "\"", "'"].contains(&after_word.trim_end());
        if is_end_of_token && !line.trim().is_empty() {
            redacted.push_str(REDACTED);
            rest = after_word;
        }
        while let Some(at) = rest.find("mng1_") {
            redacted.extend([&rest[..at], REDACTED]);
            rest = rest[at..].trim_start_matches(is_word);
        }

        may_continue = rest.len() < line.len() && ["", "\\"].contains(&rest.trim_end());

        let is_secret = |(at, _): &(usize, &str)| {
            let name = rest[..*at].trim_end().trim_end_matches('"').to_lowercase();
            ["token", "secret", "password", "secret_access_key"].iter().any(|it| name.ends_with(it))
        };
        match rest.match_indices('=').find(is_secret) {
            Some((at, _)) => redacted.extend([&rest[..=at], REDACTED, "\n"]),
            None => redacted.push_str(rest),
        }
    }
    redacted
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn no_token_outlasts_the_redaction(before in "[a-z \n\"=ü]{0,12}", after in "[ \n\",ü]{1,3}.{0,9}") {
            let text = redact(&format!("{before}mng1_CAES-x_9{after}mng1_CAES"));
            assert!(!text.contains("CAES") && !text.contains("x_9"), "{text}");
        }
    }

    #[test]
    fn a_wrapped_token_is_removed_too() {
        let text = redact("token = \"mng1_CAES\n  abc\nx_9\"\nlevel = \"info\"\n");
        assert_eq!(text, "token = \"[redacted]\n[redacted]\n[redacted]\"\nlevel = \"info\"\n");
    }

    #[test]
    fn secrets_are_known_by_their_names_too() {
        let text = "level = \"info\"\nToken = \"abc\"\nAWS_SECRET_ACCESS_KEY=abc\n";
        assert_eq!(
            redact(text),
            "level = \"info\"\nToken =[redacted]\nAWS_SECRET_ACCESS_KEY=[redacted]\n"
        );
        assert_eq!(variable_names("# a=b\nOPTIONS=--join abc\nabc==\n"), "OPTIONS\n");
    }
}
