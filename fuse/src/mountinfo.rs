//! Reads `/proc/self/mountinfo`. The kernel writes this list by itself, so it also works if the
//! process that serves a mount does not answer.

use std::ffi::OsString;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// One mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountEntry {
    /// The kernel's number of the mount. After an unmount another mount may get it.
    pub id: u64,
    /// `major:minor` of the superblock, the name of its `/sys/class/bdi` entry.
    pub device: String,
    /// Whether the mount shows the root of its file system. A bind mount may show another
    /// directory.
    pub is_whole: bool,
    /// The mount point.
    pub point: PathBuf,
    /// Type of the file system, e.g. `fuse.mooseng`.
    pub kind: String,
    /// Its source, e.g. the addresses of the masters.
    pub source: String,
    /// Options of the mount and of its superblock, separated by commas.
    pub options: String,
}

/// All mounts that this process sees. If several have the same mount point, the last one covers the
/// others.
pub fn read() -> std::io::Result<Vec<MountEntry>> {
    let raw = std::fs::read("/proc/self/mountinfo")?;
    Ok(raw.split(|byte| *byte == b'\n').filter_map(parse_line).collect())
}

/// The topmost mount at exactly `point`.
pub fn at(point: &Path) -> std::io::Result<Option<MountEntry>> {
    Ok(read()?.into_iter().rev().find(|entry| entry.point == point))
}

/// The mount that an open file or directory is on.
pub fn of(file: impl AsFd) -> std::io::Result<Option<MountEntry>> {
    let path = format!("/proc/self/fdinfo/{}", file.as_fd().as_raw_fd());
    let info = std::fs::read_to_string(path)?;
    let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
    Ok(read()?.into_iter().find(|entry| Some(entry.id) == id))
}

/// The mount that `path` (absolute, without symbolic links) is on.
pub fn containing(path: &Path) -> std::io::Result<Option<MountEntry>> {
    let inside = |entry: &MountEntry| path.starts_with(&entry.point);
    let depth = |entry: &MountEntry| entry.point.components().count();
    Ok(read()?.into_iter().filter(inside).max_by_key(depth))
}

fn parse_line(line: &[u8]) -> Option<MountEntry> {
    let fields: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
    let dash = fields.iter().position(|field| *field == b"-")?;
    let text = |field: Option<&&[u8]>| field.map(|raw| String::from_utf8_lossy(raw).into_owned());
    let options = [text(fields.get(5))?, text(fields.get(dash + 3)).unwrap_or_default()];
    Some(MountEntry {
        id: text(fields.first())?.parse().ok()?,
        device: text(fields.get(2))?,
        is_whole: *fields.get(3)? == b"/",
        point: PathBuf::from(OsString::from_vec(unescape(fields.get(4)?))),
        kind: text(fields.get(dash + 1))?,
        source: String::from_utf8_lossy(&unescape(fields.get(dash + 2)?)).into_owned(),
        options: options.join(","),
    })
}

/// Decodes the octal escapes (`\040`) that the kernel writes for spaces, tabs, newlines and
/// backslashes.
fn unescape(raw: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(raw.len());
    let mut rest = raw;
    while let Some((&byte, tail)) = rest.split_first() {
        let octal = tail.get(..3).filter(|d| d.iter().all(|b| (b'0'..=b'7').contains(b)));
        match octal {
            Some(digits) if byte == b'\\' => {
                out.push(digits.iter().fold(0u8, |sum, d| (sum << 3) | (d - b'0')));
                rest = &tail[3..];
            }
            _ => {
                out.push(byte);
                rest = tail;
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_with_a_space_in_its_path_is_parsed() {
        let line = b"36 35 0:52 / /mnt/a\\040b rw,noatime shared:1 - fuse.mooseng moose rw,fd=3";
        let entry = parse_line(line).unwrap();
        assert_eq!((entry.id, entry.device.as_str()), (36, "0:52"));
        assert_eq!(entry.options, "rw,noatime,rw,fd=3");
        assert_eq!(entry.point, Path::new("/mnt/a b"));
        assert_eq!((entry.kind.as_str(), entry.source.as_str()), ("fuse.mooseng", "moose"));
        assert_eq!(parse_line(b""), None);
        assert_eq!(parse_line(b"36 35 0:52 / /mnt"), None);
    }

    #[test]
    fn mounts_are_found_by_path_and_by_open_file() {
        assert!(at(Path::new("/")).unwrap().is_some());
        assert_eq!(containing(Path::new("/no/such")).unwrap().unwrap().point, Path::new("/"));
        let process = std::fs::File::open("/proc").unwrap();
        assert_eq!(of(&process).unwrap().unwrap().kind, "proc");
    }
}
