//! Prints results: JSON for programs, tables for people.

use comfy_table::{Table, presets};
use serde::Serialize;
use std::fmt::Arguments;
use std::io::{ErrorKind, Write};
use std::str::Utf8Chunk;

/// Prints a line of results, as `println!` does.
#[macro_export]
macro_rules! say {
    ($($text:tt)*) => { $crate::out::line(format_args!($($text)*)) };
}

/// Prints lines for people. No text can control their terminal.
pub fn line(text: Arguments<'_>) {
    let lines: Vec<String> = text.to_string().split('\n').map(plain).collect();
    write(format_args!("{}\n", lines.join("\n")));
}

/// Warns that a snapshot or a copy may lack data of the mounts on these hosts, if there are any.
pub fn warn_of_silent(what: &str, hosts: &[String]) {
    if !hosts.is_empty() {
        let hosts = plain(&hosts.join(", "));
        eprintln!(
            "mooseng: the {what} may be missing the last few seconds of writes from these \
             clients, which are outdated, busy or unreachable: {hosts}"
        );
    }
}

/// A user's text as one line, with its control characters written as escapes.
pub fn plain(text: &str) -> String {
    // These would turn the direction of the rest of the line.
    let turns = |c| matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let shown = |c: char| {
        if c.is_control() || turns(c) { c.escape_debug().to_string() } else { c.to_string() }
    };
    text.chars().map(shown).collect()
}

/// A path as one line that no other path has.
pub fn path(bytes: &[u8]) -> String {
    let shown = |part: Utf8Chunk| {
        plain(&part.valid().replace('\\', r"\\")) + &part.invalid().escape_ascii().to_string()
    };
    bytes.utf8_chunks().map(shown).collect()
}

/// A word of a command that the user can paste into a shell, quoted if necessary.
pub fn shell_word(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-:,+@=".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// Empties the terminal.
pub fn clear_screen() {
    write(format_args!("\x1b[H\x1b[2J"));
}

/// If the reader has closed the pipe (`| head`), the program ends with success.
fn write(text: Arguments<'_>) {
    match std::io::stdout().lock().write_fmt(text) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::BrokenPipe => std::process::exit(0),
        Err(error) => {
            eprintln!("mooseng: cannot write to standard output: {error}");
            std::process::exit(1);
        }
    }
}

/// Prints pretty JSON with sorted keys, whatever the order of the fields is. Results hold paths as
/// text, in which U+FFFD stands for bytes that are not UTF-8, because JSON cannot hold those.
pub fn json(value: &impl Serialize) {
    let value = serde_json::to_value(value).expect("results hold only text and numbers");
    write(format_args!("{value:#}\n"));
}

/// The same in one line, for results that come one after another.
pub fn json_line(value: &impl Serialize) {
    let value = serde_json::to_value(value).expect("results hold only text and numbers");
    write(format_args!("{value}\n"));
}

/// Prints a table without borders.
pub fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header.iter().copied());
    for row in rows {
        table.add_row(row.iter().map(|cell| plain(cell)));
    }
    // comfy-table pads the first and the last column too.
    for line in table.lines() {
        say!("{}", line.strip_prefix(' ').unwrap_or(&line).trim_end());
    }
}

/// A number with a noun in the singular or plural: `1 entry`, `2 entries`.
pub fn counted<N: std::fmt::Display>(number: N, noun: &str) -> String {
    let number = number.to_string();
    match noun.strip_suffix("ry") {
        _ if number == "1" => format!("1 {noun}"),
        Some(stem) => format!("{number} {stem}ries"),
        None => format!("{number} {noun}s"),
    }
}

/// A number of bytes with its unit: 1536 is `1.5 KiB`.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{bytes} B") } else { format!("{value:.1} {}", UNITS[unit]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_paths_look_different() {
        let paths: [&[u8]; 4] = [b"a\n", br"a\n", b"a\xff", "a\u{202e}".as_bytes()];
        assert_eq!(paths.map(path), [r"a\n", r"a\\n", r"a\xff", r"a\u{202e}"]);
    }

    #[test]
    fn sizes_have_units() {
        let sizes = [0, 1023, 1024, 1536, 5 << 30].map(size);
        assert_eq!(sizes, ["0 B", "1023 B", "1.0 KiB", "1.5 KiB", "5.0 GiB"]);
    }
}
