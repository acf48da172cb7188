//! The mount's line in fstab.

use super::dirs;
use mooseng_process::config::DEFAULT_FILE;
use mooseng_process::fail::Fail;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

pub const FILE: &str = "/etc/fstab";
/// The boot does not depend on the mount, and the mount waits for masters that boot later.
const OPTIONS: &str = "_netdev,nofail,nosuid,nodev,retry,x-systemd.mount-timeout=infinity";

/// A path as one field. The C library reads only these escapes.
fn field(path: &Path) -> String {
    let escaped = |c| match c {
        ' ' | '\t' | '\n' | '\\' => format!("\\{:03o}", c as u32),
        c => c.to_string(),
    };
    path.to_string_lossy().chars().map(escaped).collect()
}

/// The path in a field.
fn path(field: &str) -> PathBuf {
    let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    let text = escapes.iter().fold(field.to_owned(), |text, (from, to)| text.replace(from, to));
    Path::new(&text).components().collect()
}

/// A line that mounts a cluster at each boot, with a credential beside the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    pub credential: PathBuf,
    pub dir: PathBuf,
}

fn own_line(text: &str) -> Option<Line> {
    let [source, point, kind, options, ..] = Vec::from_iter(text.split_ascii_whitespace())[..]
    else {
        return None;
    };
    let line = Line { credential: path(source), dir: path(point) };
    let is_own = ["mooseng", mooseng_fuse::KIND].contains(&kind)
        && line.credential.parent() == Path::new(DEFAULT_FILE).parent()
        && !options.split(',').any(|it| ["noauto", "x-systemd.automount"].contains(&it));
    is_own.then_some(line)
}

pub fn own_lines(fstab: &str) -> Vec<Line> {
    fstab.lines().filter_map(own_line).collect()
}

pub fn remove(line: &Line) -> Result<(), Fail> {
    let text = std::fs::read_to_string(FILE).map_err(|error| Fail::at(FILE.as_ref(), error))?;
    let kept = text.split_inclusive('\n').filter(|it| own_line(it).as_ref() != Some(line));
    dirs::replace(FILE.as_ref(), &kept.collect::<String>(), 0o644)
}

/// The text of the file, to be searched. Bytes that are not UTF-8 do no harm there.
pub fn read() -> Result<String, Fail> {
    match std::fs::read(FILE) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Fail::at(FILE.as_ref(), error)),
        read => Ok(String::from_utf8_lossy(&read.unwrap_or_default()).into_owned()),
    }
}

/// The first two fields of each line.
fn sources_and_points(fstab: &str) -> impl Iterator<Item = (&str, &str)> {
    fstab.lines().filter_map(|line| {
        let mut fields = line.split_ascii_whitespace();
        Some((fields.next().filter(|it| !it.starts_with('#'))?, fields.next()?))
    })
}

/// What `fstab` mounts on the directory, as it is written there.
pub fn source_at<'a>(fstab: &'a str, dir: &Path) -> Option<&'a str> {
    sources_and_points(fstab).find_map(|(source, point)| (path(point) == dir).then_some(source))
}

/// Whether another line than this one uses its credential.
pub fn shares_credential(fstab: &str, line: &Line) -> bool {
    sources_and_points(fstab)
        .any(|(source, point)| path(source) == line.credential && path(point) != line.dir)
}

/// The line that `fstab` lacks for this mount. A line with other options is good enough. Fails if a
/// line mounts something else on the directory.
pub fn missing_line(fstab: &str, credential: &Path, dir: &Path) -> Result<Option<String>, Fail> {
    let [source, point] = [credential, dir].map(field);
    match source_at(fstab, dir) {
        None => Ok(Some(format!("{source} {point} mooseng {OPTIONS} 0 0"))),
        Some(present) if present == source => Ok(None),
        Some(other) => Err(Fail::usage(format!(
            "{FILE} already mounts {other} on {point}: remove that line, or specify a different \
             directory with --mount"
        ))),
    }
}

pub fn append(line: &str) -> Result<(), Fail> {
    let is_unfinished = read()?.ends_with(|last| last != '\n');
    let text = format!("{}{line}\n", if is_unfinished { "\n" } else { "" });
    let file = std::fs::File::options().append(true).create(true).open(FILE);
    file.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()))
        .map_err(|error| Fail::at(FILE.as_ref(), error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_line_for_the_same_directory_counts() {
        let missing = |fstab| missing_line(fstab, "/c".as_ref(), "/mnt/a".as_ref());
        assert!(missing("#/c /mnt/a mooseng\n/c /mnt/ab mooseng\n").unwrap().is_some());
        assert!(missing("  /c\t/mnt/a/ mooseng ro").unwrap().is_none());
        assert!(missing("server:/x /mnt/a nfs").is_err());
    }

    #[test]
    fn a_line_that_setup_does_not_manage_shares_the_credential() {
        let line = Line { credential: "/c".into(), dir: "/mnt/a".into() };
        assert!(!shares_credential("/c /mnt/a mooseng nofail\n#/c /mnt/b mooseng noauto", &line));
        assert!(shares_credential("/c /mnt/a mooseng nofail\n/c /mnt/b mooseng noauto", &line));
    }

    proptest::proptest! {
        #[test]
        fn any_directory_is_one_field_and_is_found_again(dir in "/[a #\t\n\\\\ü]{1,8}") {
            let missing = |fstab: &str| missing_line(fstab, "/c".as_ref(), dir.as_ref()).unwrap();
            let line = missing("").unwrap();
            assert_eq!(line.split_ascii_whitespace().count(), 6);
            assert_eq!(missing(&line), None);
            assert_eq!(path(&field(dir.as_ref())), Path::new(&dir));
        }
    }
}
