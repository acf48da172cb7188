//! Tests of the command lines that the four programs accept.

use super::command;
use clap::CommandFactory;

/// The names of the subcommands that a line selects.
fn selected(line: &str) -> String {
    let matches = command().try_get_matches_from(line.split(' '));
    let matches = matches.unwrap_or_else(|error| panic!("{line}: {error}"));
    let path = std::iter::successors(matches.subcommand(), |(_, below)| below.subcommand());
    Vec::from_iter(path.map(|(name, _)| name)).join(" ")
}

/// clap panics when it reads a global flag that a command has defined with another type.
#[test]
fn a_flag_with_the_name_of_a_global_one_has_its_type() {
    let top = command();
    let mut commands = Vec::from_iter(top.get_subcommands());
    while let Some(command) = commands.pop() {
        commands.extend(command.get_subcommands());
        for own in command.get_arguments() {
            for global in top.get_arguments().filter(|global| global.get_id() == own.get_id()) {
                let types = [own, global].map(|arg| arg.get_value_parser().type_id());
                assert_eq!(types[0], types[1], "{} {own:?}", command.get_name());
            }
        }
    }
}

#[test]
fn no_alias_collides_with_another_name() {
    command().debug_assert();
}

#[test]
fn the_same_verbs_and_flags_work_everywhere() {
    for (line, meant) in [
        ("mooseng snapshot remove /v monday -y", "snapshot delete"),
        ("mooseng volumes delete /v --yes", "volume remove"),
        ("mooseng s3 key rm ID", "s3 key revoke"),
        ("mooseng export add x --volume /v --read-only -o x", "export create"),
        ("mooseng clients ls", "mounts list"),
        ("mooseng chunkserver drain store3 -f", "chunkserver drain"),
        ("mooseng restore finish -y", "restore finish"),
        ("mooseng setup --leave -n", "setup"),
        ("mooseng prune repository --key k --daily 1 -n", "prune"),
    ] {
        assert_eq!(selected(line), meant);
    }
}

/// A command that ignored the flag would make the change that the user only wanted to preview.
#[test]
fn a_command_without_a_dry_run_refuses_the_flag() {
    for line in ["mooseng volume remove /v -n", "mooseng chunkserver remove s1 --dry-run"] {
        assert!(command().try_get_matches_from(line.split(' ')).is_err(), "{line}");
    }
}

#[test]
fn every_command_and_flag_of_0_5_0_still_parses() {
    let mut programs = [
        command(),
        crate::master::Cli::command(),
        crate::chunkserver::Cli::command(),
        mooseng_mount::Cli::command(),
    ];
    let lines = include_str!("released-0.5.0.txt").lines().filter(|line| !line.starts_with('#'));

    let mut rejected = Vec::new();
    for line in lines {
        let words = Vec::from_iter(line.split(' '));
        let program = programs.iter_mut().find(|it| it.get_name() == words[0]).unwrap();
        if let Err(error) = program.try_get_matches_from_mut(words) {
            rejected.push(format!("{line}\n{error}"));
        }
    }
    assert!(rejected.is_empty(), "{}", rejected.join("\n"));
}
