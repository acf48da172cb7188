//! Generates the reference pages of the manual from the code, and tests that the committed pages
//! say the same.

mod commands;
mod configuration;
mod metrics;

use std::path::{Path, PathBuf};

/// The command that rewrites the pages.
const REWRITE: &str = "MOOSENG_WRITE_DOCS=1 cargo test --lib reference::";
/// Longest line of prose, characters.
const WIDTH: usize = 120;

/// A Markdown page under construction.
struct Page(String);

impl Page {
    fn new(title: &str) -> Page {
        Page(format!("# {title}\n\n<!-- Generated from the code by: {REWRITE} -->\n\n"))
    }

    fn heading(&mut self, level: usize, text: &str) {
        self.0 += &format!("{} {text}\n\n", "#".repeat(level));
    }

    fn paragraph(&mut self, text: &str) {
        self.0 += &(wrap(text, "") + "\n");
    }

    fn code(&mut self, language: &str, text: &str) {
        self.0 += &format!("```{language}\n{text}\n```\n\n");
    }

    fn list(&mut self, items: impl IntoIterator<Item = String>) {
        let lines: String =
            items.into_iter().map(|item| wrap(&format!("- {item}"), "  ")).collect();
        if !lines.is_empty() {
            self.0 += &(lines + "\n");
        }
    }

    /// Fails unless the committed page `name` has this text. With `MOOSENG_WRITE_DOCS=1`, writes
    /// that page first.
    fn compare(self, name: &str) {
        let path = in_repository(name);
        let text = self.0.trim_end().to_owned() + "\n";
        if std::env::var_os("MOOSENG_WRITE_DOCS").is_some_and(|value| value == "1") {
            std::fs::write(&path, &text).expect("a writable page");
        }
        let committed = std::fs::read_to_string(&path).unwrap_or_default();
        let same = committed.lines().zip(text.lines()).take_while(|(old, new)| old == new).count();
        assert!(
            committed == text,
            "{name} differs from the code in line {}; rewrite it with: {REWRITE}",
            same + 1
        );
    }
}

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

/// Breaks a text into lines, of which all but the first begin with `indent`.
fn wrap(text: &str, indent: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            None => lines.push(word.to_owned()),
            Some(line) if line.len() + 1 + word.len() <= WIDTH => *line += &format!(" {word}"),
            Some(_) => lines.push(format!("{indent}{word}")),
        }
    }
    lines.join("\n") + "\n"
}
