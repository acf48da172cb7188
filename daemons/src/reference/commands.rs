//! The page of commands, from the parsers of the four programs.

use super::Page;
use crate::{chunkserver, cli, master};
use clap::{Arg, Command, CommandFactory};

/// Describes a command and all below it. `above` are the words that lead to it.
fn describe(page: &mut Page, above: &[&str], command: &Command) {
    let words = [above, &[command.get_name()]].concat();
    page.heading(2 + above.len(), &words.join(" "));
    let about = command.get_long_about().or(command.get_about());
    let about = about.expect("a command has a description").to_string();
    for paragraph in about.split("\n\n") {
        page.paragraph(&with_full_stop(paragraph));
    }
    let usage = command.clone().render_usage().to_string();
    page.code("text", usage.trim_start_matches("Usage: "));
    // Flags of all commands are listed once, with their program.
    let is_listed = |arg: &&Arg| {
        let is_inherited = arg.is_global_set() && !above.is_empty();
        !arg.is_hide_set() && !is_inherited && !["help", "version"].contains(&arg.get_id().as_str())
    };
    page.list(command.get_arguments().filter(is_listed).map(item));
    let aliases = Vec::from_iter(command.get_visible_aliases().map(|alias| format!("`{alias}`")));
    if !aliases.is_empty() {
        page.paragraph(&format!("Aliases: {}.", aliases.join(", ")));
    }
    if let Some(examples) = cli::help::examples(&words[1..].join(" ")) {
        page.code("sh", examples);
    }
    for below in command.get_subcommands().filter(|below| !below.is_hide_set()) {
        if below.get_name() != "help" {
            describe(page, &words, below);
        }
    }
}

fn with_full_stop(text: &str) -> String {
    format!("{}.", text.trim_end().trim_end_matches('.'))
}

fn item(arg: &Arg) -> String {
    let short = arg.get_short().filter(|_| arg.get_long().is_some());
    let short = short.map(|letter| format!("`-{letter}`, ")).unwrap_or_default();
    let help = arg.get_long_help().or(arg.get_help());
    let help = help.unwrap_or_else(|| panic!("{arg} has no description")).to_string();
    let help = match help.split_once("\n\n") {
        Some((summary, details)) => format!("{} {details}", with_full_stop(summary)),
        None => help,
    };
    let mut text = format!("{short}`{arg}`: {help}");
    for alias in arg.get_visible_aliases().unwrap_or_default() {
        text += &format!(" [alias: --{alias}]");
    }
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        let names: Vec<_> = values.iter().map(|value| value.get_name()).collect();
        if !names.is_empty() {
            text += &format!(" [one of: {}]", names.join(", "));
        }
        for default in arg.get_default_values() {
            text += &format!(" [default: {}]", default.display());
        }
    }
    text
}

#[test]
fn the_page_lists_the_commands_and_flags_of_the_programs() {
    let mut page = Page::new("Commands");
    page.paragraph(
        "MooseNG has four programs: [`mooseng`](#mooseng) for administration, and the daemons \
         [`mooseng-master`](#mooseng-master), [`mooseng-chunkserver`](#mooseng-chunkserver) and \
         [`mooseng-mount`](#mooseng-mount). Each accepts `--help` and `--version`. The flags \
         listed for `mooseng` itself can also be placed after a subcommand. Flags override the \
         [configuration](configuration.md).",
    );
    page.paragraph(
        "On a fatal error, a program prints a one-line message. The exit code is 2 for an invalid \
         command line or configuration, and 1 for any other failure.",
    );
    let programs = [
        cli::command(),
        master::Cli::command(),
        chunkserver::Cli::command(),
        mooseng_mount::Cli::command(),
    ];
    for mut program in programs {
        program.build();
        describe(&mut page, &[], &program);
    }
    page.compare("docs/reference/commands.md");
}
