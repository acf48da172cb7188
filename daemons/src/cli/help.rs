//! What `mooseng --help` shows besides the descriptions: groups of commands, and examples.

use clap::Command;
use clap::builder::Styles;
use std::fmt::Write;

/// Every command under its heading, the most common first.
const GROUPS: [(&str, &[&str]); 9] = [
    ("Set up", &["dev", "setup", "invite", "umount"]),
    ("Monitor", &["status", "health", "ui", "events", "top", "mounts", "stats", "support"]),
    ("Volumes and access", &["volume", "quota", "export", "class", "s3"]),
    ("Files", &["du", "clone", "import", "file", "locks", "watch", "feed", "warm"]),
    ("Snapshots and trash", &["snapshot", "trash", "undo", "diff", "history"]),
    ("Off-site backups of files", &["offsite", "send", "receive", "prune", "key"]),
    ("Metadata backups", &["backup", "restore", "check"]),
    ("Maintain the cluster", &["chunkserver", "master", "region", "move", "upgrade", "ca"]),
    ("Manual setup and tools", &["init", "token", "admit", "csi", "bench", "manual"]),
];

/// Examples by command. Each begins with a comment line, and a test parses the others.
const EXAMPLES: &str = include_str!("examples.txt");

/// The examples of the command with this path, such as `volume create`.
pub(crate) fn examples(path: &str) -> Option<&'static str> {
    let section = EXAMPLES.split_once(&format!("[{path}]\n"))?.1;
    Some(section.split("\n[").next().unwrap_or_default().trim_end())
}

/// Groups the commands of `mooseng`, and adds their examples.
pub(super) fn add(program: Command) -> Command {
    let styles = Styles::default();
    let (header, literal) = (styles.get_header(), styles.get_literal());

    let mut groups = String::new();
    for (heading, names) in GROUPS {
        _ = writeln!(groups, "{header}{heading}:{header:#}");
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let about = command.get_about().unwrap_or_default();
            _ = writeln!(groups, "  {literal}{:13}{literal:#}{about}", command.get_name());
        }
        groups.push('\n');
    }

    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{groups}\
         {header}Options:{header:#}\n{{options}}\n\n\
         Run `mooseng COMMAND --help` for details and examples.\n\
         To mount a cluster, run `mooseng setup --mount DIR` or `mooseng-mount`.\n"
    );
    program.help_template(template).mut_subcommands(|command| add_examples("", command))
}

fn add_examples(parent: &str, mut command: Command) -> Command {
    let path = format!("{parent} {}", command.get_name()).trim_start().to_owned();
    if let Some(examples) = examples(&path) {
        let header = *Styles::default().get_header();
        let indented = examples.replace('\n', "\n  ").replace("\n  \n", "\n\n");
        command = command.after_help(format!("{header}Examples:{header:#}\n  {indented}"));
    }
    command.mut_subcommands(|below| add_examples(&path, below))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_in_exactly_one_group() {
        let program = crate::cli::command();
        let mut commands = Vec::from_iter(program.get_subcommands().map(Command::get_name));
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
    }

    #[test]
    fn each_example_parses_and_belongs_to_a_command() {
        let mut program = crate::cli::command();
        for line in EXAMPLES.lines() {
            if let Some(path) = line.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
                let command = path.split(' ').try_fold(&program, Command::find_subcommand);
                assert!(command.is_some_and(|it| it.get_after_help().is_some()), "{path}");
            } else if line.starts_with("mooseng ") {
                let parsed = program.try_get_matches_from_mut(shlex::split(line).unwrap());
                assert!(parsed.is_ok(), "{line}: {}", parsed.unwrap_err());
            }
        }
    }
}
