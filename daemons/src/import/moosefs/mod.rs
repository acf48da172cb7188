//! Runs the tools of MooseFS 3 and 4, and reads what they print.

pub mod classes;
pub mod exports;

use mooseng_import::Entry;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::Command;

fn unknown(tool: &str, text: &str) -> io::Error {
    io::Error::other(format!(
        "cannot parse the output of {tool}: {:.200}; use --plain to import without the MooseFS \
         tools",
        format!("{:?}", text.trim())
    ))
}

/// Runs a tool in this directory. Returns its output, or its errors if there is none.
fn run(dir: &Path, line: &str, names: &[&OsStr]) -> io::Result<Vec<u8>> {
    let (tool, flags) = line.split_once(' ').unwrap_or((line, ""));
    let mut command = Command::new(tool);
    command
        .args(flags.split_whitespace())
        .args(names.iter().map(|it| Path::new(".").join(it)))
        .current_dir(dir);
    let missing = |error| {
        io::Error::other(format!(
            "cannot run {tool}: {error}; install the MooseFS client tools, or import with --plain"
        ))
    };
    command
        .output()
        .map_err(missing)
        .map(|it| if it.stdout.is_empty() { it.stderr } else { it.stdout })
}

/// The text about each name. A name may have any bytes, so it is expected, and not searched for.
fn sections(mut rest: &[u8], names: &[&OsStr]) -> Vec<String> {
    // MooseFS 4 begins with a line about a deprecated tool.
    rest = &rest[rest.windows(2).position(|it| it == b"./").unwrap_or(0)..];
    let next = |name: &&OsStr| {
        let Some(own) = rest.strip_prefix(&[b"./", name.as_bytes(), b":"].concat()[..]) else {
            return String::new();
        };
        let end = own.windows(3).position(|it| it == b"\n./").map_or(own.len(), |at| at + 1);
        rest = &own[end..];
        String::from_utf8_lossy(&own[..end]).into_owned()
    };
    names.iter().map(next).collect()
}

/// Asks a tool about names in a directory. A name that has gone gets the default.
fn ask<T: Default>(
    dir: &Path,
    line: &str,
    names: &[&OsStr],
    parse: fn(&str) -> Option<T>,
) -> io::Result<Vec<T>> {
    let output = if names.is_empty() { Vec::new() } else { run(dir, line, names)? };
    let one = |(text, name): (String, &&OsStr)| {
        let again = || {
            let output = run(dir, line, &[name])?;
            let is_gone = || output.ends_with(b"(No such file or directory)\n");
            parse(&sections(&output, &[name])[0])
                .or_else(|| is_gone().then(T::default))
                .ok_or_else(|| unknown(line, &String::from_utf8_lossy(&output)))
        };
        parse(&text).map_or_else(again, Ok)
    };
    sections(&output, names).into_iter().zip(names).map(one).collect()
}

fn names<'a>(entries: &'a [&mut Entry]) -> Vec<&'a OsStr> {
    entries.iter().map(|it| it.name.as_os_str()).collect()
}

fn class(text: &str) -> Option<String> {
    Some(text.trim().trim_matches('\'').to_owned())
        .filter(|it| !it.is_empty() && !it.contains(": "))
}

pub fn add_classes(dir: &Path, entries: Vec<&mut Entry>) -> io::Result<()> {
    let found = ask(dir, "mfsgetsclass", &names(&entries), |text| class(text).map(Some))?;
    entries.into_iter().zip(found).for_each(|(entry, class)| entry.class = class);
    Ok(())
}

/// Empty unless each chunk is a hole or has a number.
fn chunks(text: &str) -> Option<Vec<u64>> {
    let one = |(nth, line): (usize, &str)| match line.strip_prefix(&format!("{nth}: "))? {
        "empty" => Some(0),
        other => u64::from_str_radix(other.split_once('_')?.0, 16).ok().filter(|id| *id != 0),
    };
    Some(
        text.lines()
            .filter_map(|line| line.strip_prefix("\tchunk "))
            .enumerate()
            .map(one)
            .collect::<Option<_>>()
            .unwrap_or_default(),
    )
}

pub fn add_chunks(dir: &Path, entries: Vec<&mut Entry>) -> io::Result<()> {
    let found = ask(dir, "mfsfileinfo", &names(&entries), chunks)?;
    entries.into_iter().zip(found).for_each(|(entry, chunks)| entry.chunks = chunks);
    Ok(())
}

/// The hard limits of a directory.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Quota {
    pub inodes: Option<u64>,
    /// The lower one of `length` and `size`.
    pub bytes: Option<u64>,
    /// Bytes with all their copies.
    pub real_bytes: Option<u64>,
    pub has_soft: bool,
}

fn quota(text: &str) -> Option<Quota> {
    let limits = |name| {
        let cells = text
            .lines()
            .map(|line| Vec::from_iter(line.split('|').map(str::trim)))
            .find(|it| it[0] == name)?;
        let ([_, _, soft, hard, ""] | [_, _, soft, _, hard, _, ""]) = cells[..] else {
            return None;
        };
        Some((soft != "-", if hard == "-" { None } else { Some(hard.parse::<u64>().ok()?) }))
    };
    let all @ [inodes, length, size, real] =
        [limits("inodes")?, limits("length")?, limits("size")?, limits("realsize")?];
    Some(Quota {
        inodes: inodes.1,
        bytes: length.1.into_iter().chain(size.1).min(),
        real_bytes: real.1,
        has_soft: all.iter().any(|it| it.0),
    })
}

pub fn quotas(dir: &Path, names: &[&OsStr]) -> io::Result<Vec<Quota>> {
    ask(dir, "mfsgetquota -n", names, quota)
}

fn about<T: Default>(dir: &Path, line: &str, parse: fn(&str) -> Option<T>) -> io::Result<T> {
    Ok(ask(dir, line, &[OsStr::new(".")], parse)?.remove(0))
}

pub fn class_of(dir: &Path) -> io::Result<String> {
    about(dir, "mfsgetsclass", class)
}

pub fn trash_seconds(dir: &Path) -> io::Result<u64> {
    about(dir, "mfsgettrashtime -n", |text| text.trim().parse().ok())
}

/// How many inodes have each value.
pub type Census = std::collections::BTreeMap<String, u64>;

fn census(text: &str) -> Option<Census> {
    let mut all = Census::new();
    let mut lines = text.strip_prefix('\n')?.lines();
    while let Some(line) = lines.next() {
        let (what, count) = line.split_once(" with ")?.1.rsplit_once(':')?;
        let value = ["storage class :", "storage class", "goal", "trashtime", "attribute"]
            .iter()
            .find_map(|it| what.strip_prefix(it))?;
        let count = if count.trim().is_empty() { lines.next()?.split_once(':')?.1 } else { count };
        let sum = all.entry(value.trim().trim_matches('\'').to_owned()).or_default();
        *sum = sum.saturating_add(count.trim().parse().ok()?);
    }
    all.retain(|_, count| *count > 0);
    Some(all)
}

/// The classes, trash times or attributes of a whole tree, by the tool for them.
pub fn count(dir: &Path, tool: &str) -> io::Result<Census> {
    about(dir, &format!("{tool} -n -r"), census)
}

/// The bytes that a tree takes on the chunkservers, where shared chunks count for each file.
pub fn real_bytes(dir: &Path) -> io::Result<u64> {
    about(dir, "mfsdirinfo -n", |text| {
        text.lines().find_map(|it| it.trim().strip_prefix("realsize:")?.trim().parse().ok())
    })
}

/// For the fuzzer: gives these bytes to each parser of MooseFS's files and tools. No input may make
/// it panic.
pub fn parse_as_all(bytes: &[u8]) {
    let text = &String::from_utf8_lossy(bytes);
    let _ = (quota(text), census(text), chunks(text), classes::parse(text), exports::parse(bytes));
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_answers_of_both_versions_mean_the_same() {
        let three = " inodes | 3 | - | 10 |\n length | 2 | - | 50 |\n size | 7 | 1 | 40 |\n realsize | 9 | - | - |";
        let four = "\n inodes | 3 | - | - | 10 | 30.0 |\n length | 2 | - | - | 50 | 4.0 |\n size | 7 | 1 | 9 | 40 | 1 |\n realsize | 9 | - | - | - | - |";
        assert_eq!(
            [three, four].map(quota),
            [Some(Quota { inodes: Some(10), bytes: Some(40), real_bytes: None, has_soft: true });
                2]
        );
        let three = "\n files with goal   2 :  5\n directories with storage class 'a b' :  1\n";
        let four = "\n files with storage class : 2 :\n count : 5\n directories with storage class : a b :\n count : 1\n";
        for text in [three, four] {
            assert_eq!(census(text), Some([("2".to_owned(), 5), ("a b".to_owned(), 1)].into()));
        }
        assert_eq!(
            chunks(
                "\n\tchunk 0: 000000000000001A_00000001 / (id:26 ver:1)\n\t\tcopy 1: x\n\tchunk 1: empty\n"
            ),
            Some(vec![26, 0])
        );
        assert_eq!(
            (quota(" realpath error"), census(" realpath error"), chunks("\n\tchunk 1: empty")),
            (None, None, Some(vec![]))
        );
    }

    #[test]
    fn the_corpus_of_the_fuzzer_is_parsed() {
        let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../proptests/fuzz/corpus/moosefs");
        let inputs = Vec::from_iter(
            corpus.read_dir().unwrap().map(|it| std::fs::read(it.unwrap().path()).unwrap()),
        );
        assert!(!inputs.is_empty());
        inputs.iter().for_each(|input| parse_as_all(input));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..Default::default() })]
        #[test]
        fn each_name_gets_its_own_text(names in prop::collection::vec("[a:\n\t .]{1,6}", 0..6)) {
            let texts = Vec::from_iter((0..names.len()).map(|nth| format!("\n\t{nth}\n")));
            let output = String::from_iter(names.iter().zip(&texts).map(|(name, text)| format!("./{name}:{text}")));
            prop_assert_eq!(sections(output.as_bytes(), &Vec::from_iter(names.iter().map(OsStr::new))), texts);
        }

        #[test]
        fn no_text_makes_a_parser_panic(text in "( with |goal|\tchunk |inodes|name: |keep_labels: |10.0.0.1|maproot=|[-0-9@+*/,;:|é \n]){0,30}") {
            parse_as_all(text.as_bytes());
        }
    }
}
