//! Measures what programs do with a source tree: unpack it, search it, copy it and remove it.

use super::report::Results;
use super::{Place, Random, at, caches, metric, noise};
use mooseng_process::fail::Fail;
use rustix::fs::{MemfdFlags, memfd_create};
use std::fs::{self, File};
use std::io::{self, BufWriter, Seek, Write};
use std::path::Path;
use std::process::{Command, Output};
use std::time::Instant;

/// Name of the tree's topmost directory.
const ROOT: &str = "tree";
/// Number of directories.
const DIRS: usize = 60;
/// Most subdirectories of a directory.
const SUBDIRS: usize = 4;
/// Quantiles of the file size in bytes, in steps of 5%. The mean is 12 KB, as in source trees.
const SIZES: [usize; 21] = [
    40, 150, 300, 500, 750, 1_000, 1_300, 1_700, 2_200, 2_800, 3_500, 4_400, 5_500, 7_000, 9_000,
    11_500, 15_000, 20_000, 28_000, 45_000, 160_000,
];
/// The files consist of these symbols. grep must read all of a text, but may stop early in a binary
/// file.
const SYMBOLS: &[u8; 64] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789 \n";
/// What grep searches for. It ends one file in [`MARKED`], and occurs nowhere else because of its
/// colon.
const MARK: &str = "here: it is";
const MARKED: usize = 100;

/// The same tree in every run, as an archive and as files.
pub(super) struct SourceTree {
    /// Paths of the directories, each after its parent.
    dirs: Vec<String>,
    /// In the order of their paths, as in an archive.
    files: Vec<Source>,
    /// For tar. It is kept in memory, so that reading it costs the same before and after caches are
    /// dropped.
    archive: File,
    /// A directory with a copy of the tree for rsync, outside of the measured ones; or the reason
    /// why there is none.
    origin: Result<Place, String>,
}

/// A file of the tree.
struct Source {
    path: String,
    number: usize,
    bytes: usize,
}

impl Source {
    fn text(&self) -> Vec<u8> {
        let seed = (self.number as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut text = noise(seed, self.bytes);
        text.iter_mut().for_each(|byte| *byte = SYMBOLS[usize::from(*byte % 64)]);
        if self.number.is_multiple_of(MARKED) {
            text.extend_from_slice(format!("\n{MARK}\n").as_bytes());
        }
        text
    }
}

impl SourceTree {
    pub(super) fn new(files: usize) -> Result<SourceTree, Fail> {
        let (dirs, files) = plan(files);
        let archive = archive(&dirs, &files)
            .map_err(|e| Fail::new(format!("cannot create an archive in memory: {e}")))?;
        let origin = origin(&dirs, &files);
        Ok(SourceTree { dirs, files, archive, origin })
    }

    /// If a program is not installed or refuses to work in this directory, the report says so
    /// instead of a speed.
    pub(super) fn run(&self, place: &Place, results: &mut Results<'_>) -> Result<(), Fail> {
        let [tree, copy] = [ROOT, "copy"].map(|name| place.work.join(name));
        let mut record = |name, seconds: Result<f64, String>| {
            let metric = metric(name, "files/s");
            match seconds {
                Ok(seconds) => results.add(metric, self.files.len() as f64 / seconds),
                Err(reason) => results.leave_out(name, reason),
            }
        };
        let unpacked = self.unpack(&place.work);
        if unpacked.is_err() {
            // The other programs need the tree all the same.
            write(&self.dirs, &self.files, &place.work).map_err(Fail::new)?;
        }
        record("source tree: tar -x", unpacked);
        caches::drop_all(place, &[]);
        record("source tree: grep -r, cold", self.search(&tree)?);
        record("source tree: grep -r, again", self.search(&tree)?);
        let copied = self.copy(&copy, self.files.len());
        let again = copied.clone().and_then(|_| self.copy(&copy, 0));
        record("source tree: rsync -a", copied);
        record("source tree: rsync -a, nothing new", again);
        let removed = succeed(Command::new("rm").arg("-rf").arg(&tree));
        record("source tree: rm -rf", removed.map(|(seconds, _)| seconds));
        for dir in [&tree, &copy] {
            match fs::remove_dir_all(dir) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(Fail::new(at(dir)(error)));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Unpacks the archive with tar. Returns the seconds, or why that failed.
    fn unpack(&self, into: &Path) -> Result<f64, String> {
        let rewound = self.archive.try_clone().and_then(|mut archive| {
            archive.rewind()?;
            Ok(archive)
        });
        let archive = rewound.map_err(|e| e.to_string())?;
        let mut tar = Command::new("tar");
        succeed(tar.args(["-x", "-f", "-", "-C"]).arg(into).stdin(archive)).map(|(time, _)| time)
    }

    /// Searches the tree with grep. Returns the seconds, or why grep does not run. Fails if grep
    /// does not find exactly the marked lines.
    fn search(&self, tree: &Path) -> Result<Result<f64, String>, Fail> {
        let (seconds, output) = match time(Command::new("grep").args(["-r", MARK]).arg(tree)) {
            Ok(done) => done,
            Err(reason) => return Ok(Err(reason)),
        };
        let lines = output.stdout.iter().filter(|byte| **byte == b'\n').count();
        let marked = self.files.len().div_ceil(MARKED);
        if lines != marked || !output.status.success() {
            let complaint = complaint(&output);
            return Err(Fail::new(format!("grep found {lines} of {marked} lines: {complaint}")));
        }
        Ok(Ok(seconds))
    }

    /// Copies the tree with rsync, which must transfer `files` files. Returns the seconds, or why
    /// that failed.
    fn copy(&self, to: &Path, files: usize) -> Result<f64, String> {
        let from = self.origin.as_ref().map_err(String::clone)?;
        // Caches may have been dropped. How fast the origin's disk is must not matter.
        for file in &self.files {
            fs::read(from.work.join(&file.path)).map_err(|e| e.to_string())?;
        }
        // With `-i` rsync prints a line for each difference. The lines of transferred files begin
        // with `>` or `<`.
        let mut rsync = Command::new("rsync");
        let (seconds, output) = succeed(rsync.arg("-ai").arg(from.work.join(ROOT)).arg(to))?;
        let lines = output.stdout.split(|byte| *byte == b'\n');
        match lines.filter(|line| matches!(line.first(), Some(b'>' | b'<'))).count() {
            copied if copied == files => Ok(seconds),
            copied => Err(format!("rsync copied {copied} files instead of {files}")),
        }
    }
}

/// The directories and the files of a tree with this number of files.
fn plan(files: usize) -> (Vec<String>, Vec<Source>) {
    let mut dirs = vec![ROOT.to_owned()];
    for number in 1..DIRS {
        let path = format!("{}/d{number}", dirs[(number - 1) / SUBDIRS]);
        dirs.push(path);
    }
    let mut random = Random(0x9e37_79b9_7f4a_7c15);
    let mut below = |bound: usize| (random.next() % bound as u64) as usize;
    let file = |number: usize| {
        let path = format!("{}/f{number}", dirs[below(DIRS)]);
        let range = below(SIZES.len() - 1);
        let [least, most] = [range, range + 1].map(|at| SIZES[at]);
        Source { path, number, bytes: least + below(most - least) }
    };
    let mut files: Vec<Source> = (0..files).map(file).collect();
    files.sort_by(|a, b| a.path.cmp(&b.path));
    (dirs, files)
}

/// Writes a tree with this number of files into a directory.
pub(super) fn write_new(files: usize, into: &Path) -> io::Result<()> {
    let (dirs, files) = plan(files);
    write(&dirs, &files, into)
}

/// Writes the tree to a temporary directory, or tells why rsync cannot be measured.
fn origin(dirs: &[String], files: &[Source]) -> Result<Place, String> {
    succeed(Command::new("rsync").arg("--version"))?;
    let work = std::env::temp_dir().join(format!("mooseng-bench-tree-{}", std::process::id()));
    let place = Place { name: work.display().to_string(), work, second: None };
    write(dirs, files, &place.work).map_err(|e| e.to_string())?;
    Ok(place)
}

/// Writes the tree into a directory. Replaces files that exist.
fn write(dirs: &[String], files: &[Source], into: &Path) -> io::Result<()> {
    for dir in dirs {
        let path = into.join(dir);
        fs::create_dir_all(&path).map_err(at(&path))?;
    }
    for file in files {
        let path = into.join(&file.path);
        fs::write(&path, file.text()).map_err(at(&path))?;
    }
    Ok(())
}

/// Packs the tree into a tar archive in memory.
fn archive(dirs: &[String], files: &[Source]) -> io::Result<File> {
    const BLOCK: usize = 512;
    let memory = memfd_create("tree.tar", MemfdFlags::CLOEXEC)?;
    let mut out = BufWriter::new(File::from(memory));
    for dir in dirs {
        out.write_all(&header(dir, '5', 0o755, 0))?;
    }
    for file in files {
        let text = file.text();
        out.write_all(&header(&file.path, '0', 0o644, text.len()))?;
        out.write_all(&text)?;
        let rest = text.len().next_multiple_of(BLOCK) - text.len();
        out.write_all(&[0; BLOCK][..rest])?;
    }
    // Two empty blocks end an archive.
    out.write_all(&[0; 2 * BLOCK])?;
    out.into_inner().map_err(io::IntoInnerError::into_error)
}

/// The header of an archive's entry in the format `ustar` of POSIX. `kind` is `0` for a file, `5`
/// for a directory.
fn header(path: &str, kind: char, mode: u32, bytes: usize) -> [u8; 512] {
    let fields = [
        (0, path.to_owned()),
        (100, format!("{mode:07o}")),
        // User and group are root, and the modification time is a day in 2023.
        (108, format!("{:07o}", 0)),
        (116, format!("{:07o}", 0)),
        (124, format!("{bytes:011o}")),
        (136, format!("{:011o}", 1_700_000_000)),
        // The checksum field is filled with spaces while the checksum is computed.
        (148, " ".repeat(8)),
        (156, kind.to_string()),
        (257, "ustar".to_owned()),
        (263, "00".to_owned()),
    ];
    let mut out = [0; 512];
    for (at, text) in fields {
        out[at..at + text.len()].copy_from_slice(text.as_bytes());
    }
    let sum: u32 = out.iter().map(|byte| u32::from(*byte)).sum();
    out[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
    out
}

/// Runs a program to its end. Returns the seconds that this took and the program's output, or why
/// it does not run.
fn time(command: &mut Command) -> Result<(f64, Output), String> {
    let begin = Instant::now();
    let outcome = command.env("LC_ALL", "C").output();
    let seconds = begin.elapsed().as_secs_f64();
    let name = command.get_program().to_string_lossy();
    match outcome {
        Ok(output) => Ok((seconds, output)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Err(format!("{name} is not installed")),
        Err(e) => Err(format!("cannot run {name}: {e}")),
    }
}

/// [`time`], which also returns an error if the program fails.
pub(super) fn succeed(command: &mut Command) -> Result<(f64, Output), String> {
    let (seconds, output) = time(command)?;
    if output.status.success() { Ok((seconds, output)) } else { Err(complaint(&output)) }
}

/// How a program ended, and the first line of its errors.
fn complaint(output: &Output) -> String {
    let errors = String::from_utf8_lossy(&output.stderr);
    let first = errors.lines().next().unwrap_or("no message");
    format!("{} ({first})", output.status)
}
