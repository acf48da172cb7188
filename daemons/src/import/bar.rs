//! Shows an import's progress on the terminal, and lists the names that it has left out.

use indicatif::{ProgressBar, ProgressStyle};
use mooseng_import::Progress;
use mooseng_process::out;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// For the time that is left, a name weighs as much as so many bytes.
const NAME_BYTES: u64 = 64 << 10;

/// The bar vanishes when this value is dropped.
pub struct Bar<'a> {
    bar: ProgressBar,
    top: &'a Path,
    target: &'a Path,
}

impl<'a> Bar<'a> {
    /// For a tree with about so many names and bytes; 0 if these are unknown.
    pub fn new(top: &'a Path, names: u64, bytes: u64) -> Bar<'a> {
        let template = if names == 0 { "{msg}" } else { "{bar:20} {percent}%  {msg}  {eta} left" };
        let style = ProgressStyle::with_template(template).expect("a valid template");
        let bar = ProgressBar::new(bytes.saturating_add(names * NAME_BYTES)).with_style(style);
        Bar { bar, top, target: top }
    }

    /// The bar of a pass, which lists conflicts by their paths in this target.
    pub fn with_target(self, target: &'a Path) -> Bar<'a> {
        Bar { target, ..self }
    }

    fn print(&self, word: &str, path: &Path, text: &str) {
        let path = out::path(path.as_os_str().as_bytes());
        let line = format!("{word}: {path}: {}\n", out::plain(text));
        let _ = self.bar.suspend(|| io::stderr().write_all(line.as_bytes()));
    }
}

impl Progress for Bar<'_> {
    fn advance(&self, bytes: u64) {
        self.bar.inc(bytes);
    }

    fn count_name(&self) {
        self.bar.inc(NAME_BYTES);
    }

    fn show_rate(&self, names: u64, bytes: u64) {
        let [name_rate, rate] =
            [names, bytes].map(|it| (it as f64 / self.bar.elapsed().as_secs_f64()) as u64);
        self.bar
            .set_message(format!("{names} entries  {name_rate} entries/s  {}/s", out::size(rate)));
    }

    fn list(&self, word: &str, path: &Path, text: &str) {
        self.print(word, &self.top.join(path), text);
    }

    fn conflict(&self, path: &Path) {
        let text = "created or changed in the target, so it was kept";
        self.print("conflict", &self.target.join(path), text);
    }
}
