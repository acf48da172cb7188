//! Makes the same verbs and flags work in every command, by giving each its usual synonyms.

use clap::{Arg, Command};

/// Verbs that mean the same. A subcommand with one of these names answers to all of them.
const VERBS: [&[&str]; 4] =
    [&["list", "ls"], &["create", "add"], &["remove", "delete", "rm"], &["show", "info", "get"]];

/// Further names of single commands, by their path.
const COMMANDS: [(&str, &[&str]); 21] = [
    ("master", &["masters"]),
    ("chunkserver", &["chunkservers", "server", "servers"]),
    ("class", &["classes"]),
    ("export", &["exports"]),
    ("region", &["regions"]),
    ("snapshot", &["snapshots"]),
    ("volume", &["volumes"]),
    ("quota", &["quotas"]),
    ("mounts", &["client", "clients"]),
    ("ui", &["dashboard"]),
    ("umount", &["unmount"]),
    ("chunkserver maintain", &["maintenance"]),
    ("chunkserver remove-disk", &["delete-disk"]),
    ("export remove", &["revoke"]),
    ("file scrub", &["verify", "check"]),
    ("mounts evict", &["disconnect"]),
    ("offsite setup", &["create", "add"]),
    ("upgrade status", &["show"]),
    ("ca revoke", &["remove", "delete", "rm"]),
    ("s3 key", &["keys"]),
    ("s3 key revoke", &["remove", "delete", "rm"]),
];

/// The short form that a flag has in every command.
const SHORT_FLAGS: [(&str, char); 3] = [("dry-run", 'n'), ("force", 'f'), ("out", 'o')];

/// Further long names of flags, mostly the terms that the manual uses.
const LONG_FLAGS: [(&str, &str); 8] = [
    ("alone", "force-quorum"),
    ("bytes", "size"),
    ("calls", "ops"),
    ("copies", "replicas"),
    ("kind", "device-class"),
    ("out", "output"),
    ("ro", "read-only"),
    ("rw", "read-write"),
];

/// Adds the aliases to all commands of `mooseng`.
pub(super) fn add(program: Command) -> Command {
    program.mut_subcommands(|command| add_below("", command))
}

fn add_below(parent: &str, command: Command) -> Command {
    let name = command.get_name().to_owned();
    let path = format!("{parent} {name}").trim_start().to_owned();

    let synonyms = VERBS.into_iter().filter(|verbs| verbs.contains(&name.as_str()));
    let own = COMMANDS.into_iter().filter(|(known, _)| *known == path).map(|(_, names)| names);
    let aliases = synonyms.chain(own).flatten().copied().filter(|alias| *alias != name);

    command
        .visible_aliases(aliases)
        .mut_args(add_to_flag)
        .mut_subcommands(|below| add_below(&path, below))
}

fn add_to_flag(mut flag: Arg) -> Arg {
    let long = flag.get_long().unwrap_or_default().to_owned();
    if let Some((_, short)) = SHORT_FLAGS.into_iter().find(|(name, _)| *name == long) {
        flag = flag.short(short);
    }
    let aliases = LONG_FLAGS.into_iter().filter(|(name, _)| *name == long);
    flag.visible_aliases(aliases.map(|(_, alias)| alias))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_listed_command_exists() {
        let program = crate::cli::command();
        for (path, _) in COMMANDS {
            let found = path.split(' ').try_fold(&program, Command::find_subcommand);
            assert!(found.is_some(), "{path}");
        }
    }
}
