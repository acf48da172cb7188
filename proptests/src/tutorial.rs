//! Runs the commands of a tutorial, and compares what they print with the page.

use std::io::Write;
use std::process::{Command, Stdio};

/// The shell prints this after each command, with the exit code.
const END: &str = "@@ ended with ";

/// Each command of the page's `console` blocks, with the lines that the page shows below it.
fn commands(page: &str) -> Vec<(String, Vec<&str>)> {
    let blocks = page.split("```console\n").skip(1).filter_map(|rest| rest.split("```").next());
    let mut all: Vec<(String, Vec<&str>)> = Vec::new();
    for line in blocks.flat_map(str::lines) {
        match (line.strip_prefix("$ "), all.last_mut()) {
            (Some(command), _) => all.push((command.to_owned(), Vec::new())),
            (None, Some((command, _))) if command.ends_with('\\') => {
                *command += &format!("\n{line}")
            }
            (None, last) => last.expect("a block begins with a command").1.push(line),
        }
    }
    all
}

/// The words that are the same in each run: those without a digit, an ellipsis or a unit.
fn lasting_words(text: &str) -> impl Iterator<Item = &str> {
    let varies = |word: &str| {
        word.contains(|c: char| c.is_ascii_digit() || c == '…') || word.ends_with("iB")
    };
    text.split_whitespace().filter(move |word| !varies(word))
}

/// Gives the page's commands to one shell on its standard input. Panics unless each command prints
/// the words that the page shows, in their order. A command that shows none must succeed.
pub fn follow(page: &str, shell: &mut Command) {
    let commands = commands(page);
    let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("a shell");
    let mut input = shell.stdin.take().expect("a pipe");
    writeln!(input, "exec 2>&1").expect("the shell reads");
    for (command, _) in &commands {
        writeln!(input, "{command}\necho \"{END}$?\"").expect("the shell reads");
    }
    drop(input);
    let output = shell.wait_with_output().expect("the shell ends").stdout;
    let output = String::from_utf8_lossy(&output);
    let parts = Vec::from_iter(output.split(END));
    assert!(commands.len() > 3 && parts.len() == commands.len() + 1, "{output}");
    for ((command, shown), part) in commands.iter().zip(parts.windows(2)) {
        let mut printed = lasting_words(part[0]);
        let mut wanted = shown.iter().flat_map(|line| lasting_words(line));
        let missing = wanted.find(|word| !printed.any(|other| other == *word));
        // A report may show only the first lines, so the command's own output comes first.
        let context = format!("{:?}\n{output}", part[0]);
        assert!(missing.is_none(), "`{command}` does not print {missing:?}: {context}");
        assert!(!shown.is_empty() || part[1].starts_with('0'), "`{command}` fails: {context}");
    }
}
