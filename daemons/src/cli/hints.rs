//! Points from a command line that has failed to the one that was probably meant.

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use std::path::Path;

/// Advice for a command that is followed by one of some words or flags.
struct Hint {
    command: &'static str,
    guesses: &'static [&'static str],
    advice: &'static str,
}

const fn hint(
    command: &'static str,
    guesses: &'static [&'static str],
    advice: &'static str,
) -> Hint {
    Hint { command, guesses, advice }
}

const LIST: &[&str] = &["list", "ls", "show", "get", "status"];

const HINTS: [Hint; 21] = [
    hint("quota", LIST, "to list quotas, run `mooseng quota [DIR]`"),
    hint("quota", &["set", "create", "add"], "to set one, run `mooseng quota DIR --size SIZE`"),
    hint(
        "quota",
        &["remove", "delete", "rm", "clear", "unset"],
        "to remove one, run `mooseng quota DIR --size none`",
    ),
    hint("trash", LIST, "to list deleted files, run `mooseng trash DIR`"),
    hint("trash", &["restore"], "to restore deleted files, run `mooseng undo PATH`"),
    hint(
        "snapshot",
        &["restore", "rollback", "revert"],
        "to roll back, run `mooseng undo PATH --to SNAPSHOT`",
    ),
    hint("receive", LIST, "to list backups, run `mooseng receive REPOSITORY --key FILE --list`"),
    hint(
        "offsite",
        &["list", "ls", "restore"],
        "`mooseng receive` lists and restores off-site backups",
    ),
    hint("key", &["generate", "create", "new"], "to generate a key, run `mooseng key FILE`"),
    hint(
        "backup",
        &["create", "new", "run"],
        "to write a metadata backup, run `mooseng backup FILE`",
    ),
    hint("backup", &["restore"], "to restore a metadata backup, run `mooseng restore FILE`"),
    hint("backup", &["verify", "check"], "to verify a metadata backup, run `mooseng check FILE`"),
    hint(
        "chunkserver",
        &["resume", "activate", "online", "undrain"],
        "`maintain SERVER --end` ends maintenance, and `drain SERVER --cancel` cancels a drain",
    ),
    hint(
        "chunkserver",
        &["retire", "decommission"],
        "to retire a chunkserver, `drain` it, stop it once it is empty, and `remove` it",
    ),
    hint(
        "chunkserver",
        &["add", "create"],
        "`mooseng invite chunkserver` prints the command that adds one",
    ),
    hint(
        "volume create",
        &["--quota", "--size", "--bytes"],
        "create the volume first, then run `mooseng quota DIR --size SIZE`",
    ),
    hint(
        "class create",
        &["--replicas", "--copies"],
        "specify a layout instead: for 3 replicas, run `mooseng class create NAME 1+2`",
    ),
    hint(
        "class set",
        &["--replicas", "--copies"],
        "for 3 replicas, run `mooseng class set PATH 1+2`",
    ),
    hint(
        "send",
        &["--encrypt"],
        "backups are always encrypted; `mooseng key FILE` generates the key for --key",
    ),
    hint("class set", &["--recursive", "-r", "-R"], "to include existing files, use --existing"),
    hint("", &["mount"], "to mount, run `mooseng-mount CREDENTIAL DIR`"),
];

/// A command line, split where its subcommands end.
struct TypedLine<'a> {
    command: &'a Command,
    /// The command's proper name, such as `volume create`.
    path: String,
    rest: &'a [String],
}

impl<'a> TypedLine<'a> {
    fn new(program: &'a Command, mut rest: &'a [String]) -> TypedLine<'a> {
        let mut command = program;
        let mut path = Vec::new();
        while let [word, after @ ..] = rest {
            if let Some(flag) = program.get_arguments().find(|flag| is_flag(word, flag)) {
                let values = usize::from(flag.get_action().takes_values() && !word.contains('='));
                rest = after.get(values..).unwrap_or_default();
            } else if let Some(below) = command.find_subcommand(word) {
                path.push(below.get_name());
                command = below;
                rest = after;
            } else {
                break;
            }
        }
        TypedLine { command, path: path.join(" "), rest }
    }

    /// A verb counts only directly after the command, and not if it may be the name of a file.
    fn has(&self, guess: &str) -> bool {
        if guess.starts_with('-') {
            self.rest.iter().any(|word| word.split('=').next() == Some(guess))
        } else {
            let takes_files = self.command.get_positionals().next().is_some();
            let is_file = takes_files && Path::new(guess).exists();
            self.rest.first().is_some_and(|word| word == guess) && !is_file
        }
    }

    fn advice(&self) -> Option<&'static str> {
        let mut hints = HINTS.iter().filter(|hint| hint.command == self.path);
        Some(hints.find(|hint| hint.guesses.iter().any(|guess| self.has(guess)))?.advice)
    }
}

fn is_flag(word: &str, flag: &clap::Arg) -> bool {
    let long = flag.get_long().map(|long| format!("--{long}"));
    let short = flag.get_short().map(|short| format!("-{short}"));
    [long, short].into_iter().flatten().any(|name| word.split('=').next() == Some(&name))
}

/// Advice for these arguments of `mooseng`, if they are a known wrong guess.
pub(super) fn advice(program: &Command, words: &[String]) -> Option<&'static str> {
    TypedLine::new(program, words).advice()
}

/// Replaces the parser's tips where they mislead: the name most similar to `resume` is `remove`.
pub(super) fn improve(mut error: clap::Error, program: &Command, words: &[String]) -> clap::Error {
    let line = TypedLine::new(program, words);
    let tip = match (line.advice(), error.kind()) {
        (Some(advice), _) => {
            error.remove(ContextKind::SuggestedSubcommand);
            error.remove(ContextKind::SuggestedArg);
            error.remove(ContextKind::Usage);
            advice.to_owned()
        }
        (None, ErrorKind::InvalidSubcommand) if !line.path.is_empty() => {
            let names = Vec::from_iter(line.command.get_subcommands().map(Command::get_name));
            format!("the subcommands of `{}` are: {}", line.path, names.join(", "))
        }
        (None, ErrorKind::UnknownArgument) => return without_far_fetched_tips(error),
        (None, _) => return error,
    };
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}

/// Keeps only a suggested flag that begins like the typed one.
fn without_far_fetched_tips(mut error: clap::Error) -> clap::Error {
    let text = |kind| error.get(kind).map(ContextValue::to_string).unwrap_or_default();
    let typed = text(ContextKind::InvalidArg);
    let suggested = text(ContextKind::SuggestedArg);

    // An unknown long flag is far more often a wrong guess than a value that needs `--`.
    if typed.starts_with("--") {
        error.remove(ContextKind::Suggested);
    }
    if typed.get(.."--x".len()) != suggested.get(.."--x".len()) {
        error.remove(ContextKind::SuggestedArg);
        // The usage line includes the suggestion as if it were required.
        error.remove(ContextKind::Usage);
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::command;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    fn refusal(line: &str) -> String {
        let error = command().try_get_matches_from(words(&format!("mooseng {line}"))).unwrap_err();
        improve(error, &command(), &words(line)).to_string()
    }

    #[test]
    fn each_hint_belongs_to_a_command_that_lacks_the_guessed_subcommand() {
        let program = command();
        for hint in HINTS {
            for guess in hint.guesses {
                let line = words(format!("{} {guess}", hint.command).trim_start());
                assert_eq!(advice(&program, &line), Some(hint.advice), "{line:?}");
            }
        }
    }

    #[test]
    fn a_wrong_guess_leads_to_the_right_command() {
        let resume = refusal("--masters quota --config=x -y servers resume s1");
        assert!(resume.contains("--end") && !resume.contains("remove"), "{resume}");
        assert!(refusal("volume create x --quota=1G").contains("mooseng quota DIR"));
        assert!(refusal("file where x").contains("info, scrub, at-risk"));
        assert!(!refusal("undo x --unknown").contains("as a value"));
        assert!(!refusal("class list --replicas 3").contains("--grpc"));
        assert!(refusal("quota x --write-rate 1M").contains("'--write'"));
    }

    #[test]
    fn a_file_named_like_a_verb_is_no_guess() {
        assert_eq!(advice(&command(), &words("receive repository list --key k")), None);
    }
}
