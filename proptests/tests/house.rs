//! Rules for sources and docs that the compiler does not check: imports inside the client and the
//! master, sizes of files, marks of open work, vague words, references to the
//! protocol's invariants, and the form of the manual.
#![expect(clippy::disallowed_methods, reason = "these tests read the repository")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The parts of `src/client` and `src/master`. A part imports only from the parts before it, and
/// from `lib.rs`.
const PARTS: [(&str, &str); 2] = [
    (
        "client",
        "types cause attempts operations masters cache session chunks handles loader writeback early ops kernel connection",
    ),
    ("master", "cursor leadership node chunks access chunkservers mounts jobs admin rpc"),
];

/// Longest source file, lines.
const LINES_MAX: usize = 800;
/// Most words in a cell of a table.
const CELL_WORDS_MAX: usize = 25;
/// The pages that state the invariants of the protocol.
const INVARIANTS_PAGES: [&str; 4] = [
    "docs/internals/invariants.md",
    "docs/internals/file-invariants.md",
    "docs/internals/sharing-invariants.md",
    "docs/internals/upkeep-invariants.md",
];

/// Words that hide who does what. They are written in two parts here, because this file is checked
/// too.
const VAGUE_WORDS: [&str; 5] = [
    concat!("who", "ever"),
    concat!("whom", "ever"),
    UNIX_USER,
    concat!("some", "body"),
    concat!("some", "one"),
];
/// This vague word is also the name of a Unix user, so it is allowed where it means that user.
const UNIX_USER: &str = concat!("no", "body");

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("a workspace").to_path_buf()
}

/// Every source file of the repository that is not generated, with its text, by path relative to
/// the root.
fn sources() -> BTreeMap<String, String> {
    files(&["rs"])
}

/// Every file with one of these extensions.
fn files(extensions: &[&str]) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let mut dirs = vec![root()];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(&dir).expect("readable directory") {
            let path = entry.expect("entry").path();
            let name = path.file_name().expect("name").to_string_lossy().into_owned();
            if path.is_dir() && !matches!(&*name, "target" | "generated") && !name.starts_with('.')
            {
                dirs.push(path);
            } else if name.rsplit_once('.').is_some_and(|(_, ext)| extensions.contains(&ext)) {
                let relative = path.strip_prefix(root()).expect("below the root");
                let text = std::fs::read_to_string(&path).expect("readable text");
                found.insert(relative.to_string_lossy().into_owned(), text);
            }
        }
    }
    assert!(found.len() > 20, "too few files were found");
    found
}

/// Path, number and text of each line that breaks a rule.
fn lines_that(files: &BTreeMap<String, String>, breaks: impl Fn(&str) -> bool) -> Vec<String> {
    let lines = files.iter().flat_map(|(path, text)| {
        (1..).zip(text.lines()).map(move |(number, line)| (path, number, line))
    });
    let broken = lines.filter(|(_, _, line)| breaks(line));
    broken.map(|(path, number, line)| format!("{path}:{number}: {}", line.trim())).collect()
}

/// The names right after a path that ends with `::`.
fn names_after(path: &str, line: &str) -> BTreeSet<String> {
    let code = line.split("//").next().unwrap_or("");
    let word = |text: &str| -> String {
        text.trim_start().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect()
    };
    let mut names = BTreeSet::new();
    for (at, found) in code.match_indices(path) {
        let before = code[..at].chars().next_back();
        if before.is_some_and(|c| c.is_alphanumeric() || matches!(c, '_' | '$' | ':')) {
            continue;
        }
        let rest = &code[at + found.len()..];
        match rest.strip_prefix('{') {
            None => _ = names.insert(word(rest)),
            Some(group) => names.extend(top_level(group).iter().map(|part| word(part))),
        }
    }
    names.remove("");
    names
}

/// Splits `a, b::{c, d}, e}` at the commas outside inner braces.
fn top_level(group: &str) -> Vec<String> {
    let mut depth = 0;
    let mut parts = vec![String::new()];
    for c in group.chars() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => parts.push(String::new()),
            _ => {}
        }
        parts.last_mut().expect("never empty").push(c);
    }
    parts.iter().map(|part| part.trim_start_matches(',').to_owned()).collect()
}

/// The lines of a file, with each import of several lines joined to one.
fn statements(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    let mut continues = false;
    for line in text.lines() {
        if continues {
            lines.last_mut().expect("a statement that continues").push_str(line.trim());
        } else {
            lines.push(line.to_owned());
        }
        let last = lines.last().expect("just pushed");
        let import = last.contains("use crate::") || last.contains("use super::");
        continues = import && !last.contains(';');
    }
    lines
}

/// The parts of a crate that a line of the file `inside` it names, by an absolute path or through
/// `super`.
fn parts_named(inside: &str, line: &str) -> BTreeSet<String> {
    let depth = inside.split('/').count() - usize::from(inside.ends_with("/mod.rs"));
    let mut names = names_after("crate::", line);
    names.extend(names_after(&"super::".repeat(depth), line));
    names
}

#[test]
fn parts_of_client_and_master_import_downwards_only() {
    let mut wrong = Vec::new();
    for (module, order) in PARTS {
        let rank = |part: &str| order.split(' ').position(|known| known == part);
        for (path, text) in sources() {
            let Some(inside) = path.strip_prefix(&format!("src/{module}/")) else { continue };
            let part = inside.split(['/', '.']).next().unwrap_or(inside);
            if matches!(part, "lib" | "tests" | "testing") {
                continue;
            }
            let Some(own) = rank(part) else {
                wrong.push(format!("{path}: {part} has no floor"));
                continue;
            };
            for line in statements(&text) {
                let used = parts_named(inside, &line);
                for used in used.iter().filter(|used| rank(used).is_some_and(|used| used > own)) {
                    wrong.push(format!("{path}: {part} must not use {used}: {}", line.trim()));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn only_the_operations_extend_the_client() {
    let mut files = sources();
    files.retain(|path, _| {
        let is_allowed = path == "src/client/lib.rs" || path.starts_with("src/client/ops/");
        path.starts_with("src/") && !is_allowed
    });
    let found = lines_that(&files, |line| line.starts_with("impl Client "));
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn every_form_of_import_is_read() {
    let parts = |inside, line| Vec::from_iter(parts_named(inside, line)).join(" ");
    assert_eq!(parts("cache/dirs.rs", "use crate::{ops::A, early};"), "early ops");
    assert_eq!(parts("cache/dirs.rs", "use super::super::ops::A; use super::inode;"), "ops");
    assert_eq!(parts("cache/mod.rs", "use super::ops::A;"), "ops");
    let seen = |line: &str| names_after("crate::", line).into_iter().collect::<Vec<_>>().join(" ");
    assert_eq!(seen("use crate::wal::Wal;"), "wal");
    assert_eq!(
        seen("    let x = crate::raft::start(crate::limits::Limits::tiny());"),
        "limits raft"
    );
    assert_eq!(seen("use crate::{ids::{A, B}, pb, seam::{self, Disk}};"), "ids pb seam");
    assert_eq!(seen("// crate::raft is above"), "");
    assert_eq!(seen("$crate::marks::hit($name)"), "");
    let joined = statements("use crate::{\n    ids,\n    raft::X,\n};\nfn f() {}");
    assert_eq!(seen(&joined[0]), "ids raft");
    assert_eq!(joined.len(), 2);
}

#[test]
fn files_are_short() {
    let lengths = sources().into_iter().map(|(path, text)| (path, text.lines().count()));
    let long: Vec<String> = lengths
        .filter(|(_, lines)| *lines > LINES_MAX)
        .map(|(path, lines)| format!("{path}: {lines} lines"))
        .collect();
    assert!(long.is_empty(), "longer than {LINES_MAX} lines, split them:\n{}", long.join("\n"));
}

/// The manual: the README and the pages of `docs`.
fn pages() -> BTreeMap<String, String> {
    let mut pages = files(&["md"]);
    pages.retain(|path, _| path == "README.md" || path.starts_with("docs/"));
    pages
}

#[test]
fn cells_of_tables_are_short() {
    let is_long = |cell: &str| cell.split_whitespace().count() > CELL_WORDS_MAX;
    let long = lines_that(&pages(), |line| line.starts_with('|') && line.split('|').any(is_long));
    assert!(long.is_empty(), "write paragraphs instead of these rows:\n{}", long.join("\n"));
}

#[test]
fn the_guide_names_no_test_invariant_or_commit() {
    let mut guide = pages();
    let invariants = INVARIANTS_PAGES.map(|page| guide[page].as_str()).concat();
    guide.retain(|path, _| path.starts_with("docs/guide/"));
    let invariants = stated_invariants(&invariants);
    let is_internal = |word: &str| {
        let is_test = word.contains("::") && word.contains('_');
        let is_hex = word.len() == 7 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_test || invariants.contains(word) || (is_hex && word.parse::<u32>().is_err())
    };
    let found = lines_that(&guide, |line| {
        line.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c)).any(is_internal)
    });
    assert!(!guide.is_empty() && found.is_empty(), "{}", found.join("\n"));
}

/// The anchor of each heading of a page.
fn anchors(page: &str) -> BTreeSet<String> {
    let headings = page.lines().filter(|line| line.starts_with('#'));
    let anchor = |line: &str| {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
    };
    headings.map(anchor).collect()
}

#[test]
fn links_lead_to_pages_and_headings() {
    let mut broken = Vec::new();
    for (path, text) in pages() {
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (name, anchor) = link.split_once('#').unwrap_or((link, ""));
            let own = root().join(&path);
            let target = if name.is_empty() { own } else { own.with_file_name(name) };
            let has_anchor = |page: String| anchors(&page).contains(anchor);
            if !target.exists()
                || !(anchor.is_empty() || std::fs::read_to_string(&target).is_ok_and(has_anchor))
            {
                broken.push(format!("{path}: {link}"));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

/// The site and the package have only `docs`.
#[test]
fn the_site_has_each_page_and_no_link_leaves_it() {
    let pages = pages();
    for (path, text) in &pages {
        let Some(page) = path.strip_prefix("docs/").filter(|it| *it != "SUMMARY.md") else {
            continue;
        };
        assert!(pages["docs/SUMMARY.md"].contains(&format!("({page})")), "SUMMARY.md lacks {page}");
        let outside = format!("]({}", "../".repeat(page.split('/').count()));
        assert!(!text.contains(&outside), "a link of {page} leaves docs");
    }
}

#[test]
fn no_line_is_marked_as_open_work() {
    let words = [concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X")];
    let marked = lines_that(&sources(), |line| words.iter().any(|word| line.contains(word)));
    assert!(marked.is_empty(), "{}", marked.join("\n"));
}

/// The first vague word of a line. The Unix user `nobody` may be named in backquotes, or in a line
/// with its number or the word `uid`.
fn vague_word(line: &str) -> Option<&'static str> {
    let line = line.to_lowercase();
    // This program is not optimised, and nearly all lines end here.
    VAGUE_WORDS.iter().find(|word| line.contains(**word))?;
    let line = line.replace(&format!("`{UNIX_USER}`"), "");
    let names_uid = line.split(|c: char| !c.is_alphanumeric()).any(|word| word == "uid");
    let means_user = names_uid || line.replace('_', "").contains("65534");
    let mut words = line.split(|c: char| !c.is_alphanumeric() && c != '_');
    let vague = |word: &str| VAGUE_WORDS.into_iter().find(|vague| *vague == word);
    words.find_map(|word| vague(word).filter(|word| !(means_user && *word == UNIX_USER)))
}

#[test]
fn no_line_has_a_vague_word() {
    let vague = lines_that(&files(&["rs", "md"]), |line| vague_word(line).is_some());
    assert!(
        vague.is_empty(),
        "say who it is (the client, the leader, the application ...) in these lines:\n{}",
        vague.join("\n")
    );
}

#[test]
fn vague_words_are_found() {
    for word in VAGUE_WORDS {
        assert_eq!(vague_word(&format!("// closed by {word}: it is gone")), Some(word));
        assert_eq!(vague_word(&format!("\"{}'s file\"", word.to_uppercase())), Some(word));
        assert_eq!(vague_word(&format!("fn as_{word}() {{ {word}s() }}")), None);
    }
    let found = |line: &str| vague_word(&line.replace("USER", UNIX_USER));
    assert_eq!(found("/// Runs as `USER`."), None);
    assert_eq!(found("const ID: u32 = 65_534; // USER"), None);
    assert_eq!(found("command.uid(USER)"), None);
    assert_eq!(found("`USER` has no rights, USER else"), Some(UNIX_USER));
    assert_eq!(found("liquid for USER"), Some(UNIX_USER));
}

/// The invariants that a page states. Each has a heading, as in `### A1: ...`.
fn stated_invariants(page: &str) -> BTreeSet<&str> {
    page.lines()
        .filter_map(|line| line.strip_prefix("### ")?.split(':').next())
        .filter(|tag| is_invariant(tag))
        .collect()
}

/// Whether a word is the name of an invariant: a letter and a number.
fn is_invariant(word: &str) -> bool {
    let number = word.strip_prefix(|c: char| c.is_ascii_uppercase()).unwrap_or_default();
    !number.is_empty() && number.bytes().all(|b| b.is_ascii_digit())
}

/// The names that follow the word "invariant" or "invariants" in a text, with their line numbers. A
/// list of names may have commas, "and", "or" and "to", and may go on in the next line of a
/// comment.
fn named_invariants(text: &str) -> Vec<(usize, &str)> {
    let mut named = Vec::new();
    let mut expected = false;
    for (number, line) in (1..).zip(text.lines()) {
        for text in line.split_whitespace() {
            let word = text.trim_matches(|c: char| !c.is_alphanumeric());
            if is_invariant(word) {
                named.extend(expected.then_some((number, word)));
                expected &= text.ends_with(|c: char| c.is_alphanumeric() || c == ',');
            } else if !word.is_empty() {
                let goes_on = expected && matches!(word, "and" | "or" | "to");
                expected = goes_on
                    || matches!(word, "invariant" | "invariants" | "Invariant" | "Invariants");
            }
        }
    }
    named
}

#[test]
fn named_invariants_are_stated_in_the_protocol() {
    let files = files(&["rs", "md", "proto"]);
    let invariants = INVARIANTS_PAGES.map(|page| files[page].as_str()).concat();
    let stated = stated_invariants(&invariants);
    assert!(stated.len() > 15, "invariants of {INVARIANTS_PAGES:?}: {stated:?}");
    let mut unknown = Vec::new();
    for (path, text) in &files {
        let named =
            named_invariants(text).into_iter().filter(|(_, invariant)| !stated.contains(invariant));
        unknown
            .extend(named.map(|(line, invariant)| format!("{path}:{line}: invariant {invariant}")));
    }
    assert!(
        unknown.is_empty(),
        "{INVARIANTS_PAGES:?} do not state these invariants:\n{}",
        unknown.join("\n")
    );
}

#[test]
fn references_to_invariants_are_found() {
    let page = "## Chunks\n### A1: A sync names what it covers\n### Reasons\n";
    assert_eq!(stated_invariants(page), BTreeSet::from(["A1"]));
    let comment =
        "/// Plants M26 (invariants A1, A2\n    /// and B1): O7. Invariant A3 holds, A4 too.";
    assert_eq!(named_invariants(comment), [(1, "A1"), (1, "A2"), (2, "B1"), (2, "A3")]);
}
