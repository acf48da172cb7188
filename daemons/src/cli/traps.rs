//! Warnings about command lines that are valid, and that scripts rely on, but that people mostly
//! type with another meaning.

use super::Common;
use mooseng_admin::usage::{Quota, Use};
use mooseng_core::posix::owners::Who;
use mooseng_process::out::{plain, shell_word};
use std::path::Path;

/// The limits that a `mooseng quota` command has changed.
pub(super) struct QuotaChange<'a> {
    pub dir: &'a Path,
    /// The user or group; `None` for the whole volume.
    pub who: Option<Who>,
    /// Each changed limit: its flag, and its value as it was typed.
    pub flags: Vec<(&'static str, &'a str)>,
}

impl QuotaChange<'_> {
    /// The command that gives these limits the values that `value` returns for each flag.
    fn command(&self, common: &Common, value: impl Fn(&str, &str) -> String) -> String {
        let who = match self.who {
            None => String::new(),
            Some(who) if who == Who::ANY_USER => " --each-user".to_owned(),
            Some(who) => format!(" --{} {}", who.kind(), who.id()),
        };
        let limits =
            self.flags.iter().map(|(flag, typed)| format!(" --{flag} {}", value(flag, typed)));
        format!("{} quota {}{who}{}", common.program(), word(self.dir), String::from_iter(limits))
    }

    /// The value of a flag that restores the limit in `before`.
    fn previous_value(&self, before: &Quota, flag: &str) -> String {
        let of = |it: &Use| if flag == "bytes" { it.bytes_max } else { it.inodes_max };
        let rates = before.per_second.as_ref();
        let owners = before.owners.as_ref();
        let each_user = owners
            .and_then(|it| if flag == "bytes" { it.user_bytes_max } else { it.user_inodes_max });

        let limit = match (flag, self.who) {
            ("calls", _) => rates.and_then(|it| it.calls_max),
            ("read", _) => rates.and_then(|it| it.read_bytes_max),
            ("write", _) => rates.and_then(|it| it.written_bytes_max),
            (_, None) => of(&before.all),
            (_, Some(who)) if who == Who::ANY_USER => each_user,
            (_, Some(who)) => {
                let limit = owners.and_then(|it| of(&it.all.first()?.own));
                if who.kind() == "user" && limit == each_user {
                    return "default".to_owned();
                }
                limit
            }
        };
        limit.map_or("none".to_owned(), |limit| limit.to_string())
    }

    /// Warns that the change applies to the volume around a plain directory.
    pub(super) fn warn_of_enclosing_volume(&self, common: &Common, before: &Quota) {
        let dir = word(self.dir);
        let undo = self.command(common, |flag, _| self.previous_value(before, flag));
        let again = self.command(common, |_, typed| shell_word(typed));
        let whole = match before.volume.as_str() {
            "/" => "the whole filesystem".to_owned(),
            volume => format!("the whole volume {volume}"),
        };
        let lines = [
            format!("{dir} is not a volume, so this changed the limits of {whole}"),
            format!("to undo this, run: {undo}"),
            "to limit only this directory, move its contents out and make it a volume:".to_owned(),
            format!("  {} volume create {dir} && {again}", common.program()),
        ];
        // A file cannot become a volume, and removing a limit needs none.
        let only_removes = self.flags.iter().all(|(_, typed)| ["none", "default"].contains(typed));
        warn(if self.dir.is_file() || only_removes { &lines[..2] } else { &lines });
    }
}

/// Warns if the file that `mooseng backup` has written has the name of a usual subcommand.
pub(super) fn warn_of_backup_named_like_a_verb(typed: &Path, written: &Path, is_encrypted: bool) {
    let meant = match typed.to_str().filter(|_| typed == written).unwrap_or_default() {
        "list" | "ls" | "show" | "info" | "get" | "status" => {
            "`mooseng status` shows the age of the newest metadata backup, and \
             `mooseng receive REPOSITORY --key FILE --list` lists off-site backups"
        }
        "create" | "add" | "new" | "now" | "run" | "start" => {
            "`mooseng backup DIR` writes a metadata backup into a directory"
        }
        "remove" | "delete" | "rm" | "prune" => {
            "`mooseng backup DIR --last COUNT` writes a metadata backup and deletes older ones"
        }
        "restore" => "`mooseng restore FILE` restores a metadata backup",
        "check" | "verify" => "`mooseng check FILE` verifies a metadata backup",
        _ => return,
    };

    let name = word(typed);
    let keys = if is_encrypted { "" } else { ", including the cluster's private keys," };
    warn(&[
        format!(
            "`{name}` is not a subcommand, so this wrote a metadata backup{keys} to the file ./{name}"
        ),
        format!("to undo this, run: rm ./{name}"),
        "the cluster counts this file as its newest metadata backup until you take another"
            .to_owned(),
        format!("you may have meant: {meant}"),
    ]);
}

/// Warns if the file that `mooseng key` has written has the name of a usual subcommand.
pub(super) fn warn_of_key_named_like_a_verb(typed: &Path) {
    if let Some(name @ ("generate" | "create" | "new" | "list")) = typed.to_str() {
        warn(&[
            format!("`{name}` is not a subcommand, so this wrote a new key to the file ./{name}"),
            format!("to undo this, run: rm ./{name}"),
        ]);
    }
}

fn word(path: &Path) -> String {
    shell_word(&path.to_string_lossy())
}

fn warn(lines: &[String]) {
    let lines = Vec::from_iter(lines.iter().map(|line| plain(line)));
    eprintln!("mooseng: warning: {}", lines.join("\n  "));
}
