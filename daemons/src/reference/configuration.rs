//! The page of settings. Their meanings are the docstrings of their fields, which only the source
//! files have.

use super::{Page, in_repository};
use mooseng_core::limits::{CHUNK_BYTES_MAX, Limits};
use mooseng_process::config::DEFAULT_FILE;
use mooseng_process::config::limits::{KEYS, Key};

/// A value above the range of every limit.
const TOO_MUCH: u64 = 1 << 50;

/// A public field of a struct.
struct Field {
    /// The last plain comment above it, which names a group of fields.
    group: String,
    name: String,
    kind: String,
    docstring: String,
}

fn source(path: &str) -> String {
    std::fs::read_to_string(in_repository(path)).expect("a readable source file")
}

/// The fields of the struct `name` in a source text.
fn fields(source: &str, name: &str) -> Vec<Field> {
    let (_, body) = source.split_once(&format!("pub struct {name} {{\n")).expect("the struct");
    let mut fields = Vec::new();
    let mut group = "";
    let mut doc = Vec::new();
    for line in body.lines().take_while(|line| *line != "}").map(str::trim) {
        if let Some(text) = line.strip_prefix("/// ") {
            doc.push(text);
        } else if let Some(text) = line.strip_prefix("// ") {
            group = text;
        } else if let Some((name, kind)) =
            line.strip_prefix("pub ").and_then(|f| f.split_once(": "))
        {
            assert!(!doc.is_empty(), "{name} has no docstring");
            fields.push(Field {
                group: group.to_owned(),
                name: name.to_owned(),
                kind: kind.trim_end_matches(',').to_owned(),
                docstring: for_users(&std::mem::take(&mut doc).join(" ")),
            });
        }
    }
    fields
}

/// A docstring without the tags of invariants and the names of constants, which users do not know.
fn for_users(docstring: &str) -> String {
    let mut text = docstring.replace("CHUNK_BYTES_MAX", &format!("{} MiB", CHUNK_BYTES_MAX >> 20));
    while let Some(start) = text.find(" (invariant") {
        let length = text[start..].find(')').expect("a closing bracket");
        text.replace_range(start..=start + length, "");
    }
    text
}

/// Describes all sections but `[limits]`.
fn sections(page: &mut Page) {
    let source = source("daemons/process/src/config/mod.rs");
    for section in fields(&source, "Config").iter().filter(|section| section.name != "limits") {
        let title = format!("`[{}]`", section.name);
        let (_, about) = source.split_once(&format!("/// {title}: ")).expect("its docstring");
        page.heading(2, &title);
        let (about, _) = about.split_once("\n#[").expect("the attributes of its struct");
        page.paragraph(&format!("This section describes {}", about.replace("\n///", "")));
        page.list(fields(&source, &section.kind).iter().map(|key| {
            let kind = if key.kind.starts_with("Vec<") { " (a list)" } else { "" };
            format!("`{}`{kind}: {}", key.name, key.docstring)
        }));
    }
}

/// A value of a key with its unit, in the largest unit that divides it.
fn amount(key: &Key, value: u64) -> String {
    let units: &[(u64, &str)] = if key.name.contains("_ms") {
        &[(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1000, "s"), (1, "ms")]
    } else if key.name.contains("_bytes") {
        &[(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB"), (1, "bytes")]
    } else {
        &[]
    };
    match units.iter().find(|(unit, _)| value > 0 && value.is_multiple_of(*unit)) {
        Some((unit, name)) => format!("{} {name}", value / unit),
        None if value > 1 << 32 && value.is_power_of_two() => format!("2^{}", value.ilog2()),
        None => value.to_string(),
    }
}

/// The range into which [`Limits::fit`] moves a key while the others have their defaults, if there
/// is one.
fn range(key: &Key) -> Option<String> {
    let fitted = |value| {
        let mut limits = Limits::production();
        (key.set)(&mut limits, value);
        limits.fit();
        limits
    };
    let [zero, one, most] = [0, 1, TOO_MUCH].map(|value| (key.get)(&fitted(value)));
    if most == TOO_MUCH {
        return None;
    }
    // Some keys refuse 0 instead of moving it, and some have their least value among the
    // conditions.
    let least = if fitted(0).check().is_ok() { Some(zero) } else { (one > 1).then_some(one) };
    Some(match least {
        Some(least) => format!("from {} to {}", amount(key, least), amount(key, most)),
        None => format!("at most {}", amount(key, most)),
    })
}

fn limit(key: &Key, field: &Field) -> String {
    let default = (key.get)(&Limits::production());
    let name = key.name;
    let meaning = &field.docstring;
    if field.kind == "bool" {
        return format!("`{name} = {default}` (0 or 1): {meaning}");
    }
    let mut notes = vec![amount(key, default)];
    notes.retain(|amount| !amount.starts_with(&default.to_string()));
    notes.extend(range(key));
    let notes = if notes.is_empty() { String::new() } else { format!(" ({})", notes.join("; ")) };
    format!("`{name} = {default}`{notes}: {meaning}")
}

/// The conditions between settings, in the words with which a program refuses to start.
fn conditions() -> Vec<String> {
    let source = source("src/core/limits/checks.rs");
    let texts = source.split('"').skip(1).step_by(2);
    let conditions = texts.filter(|text| KEYS.iter().any(|key| text.starts_with(key.name)));
    conditions.map(|text| format!("`{text}`")).collect()
}

fn limits(page: &mut Page) {
    page.heading(2, "`[limits]`");
    page.paragraph(
        "Each value is an integer: milliseconds if the key contains `_ms`, bytes if it contains \
         `_bytes`, and otherwise a count, or 0 or 1 for off or on. A duration or size can also be \
         a string with a unit, such as `\"30s\"`, `\"1h30m\"` or `\"64M\"`; size units are powers \
         of 1024. A switch can also be `true` or `false`. The lists show each key with its \
         default. An out-of-range value is clamped to the nearest valid one, and the program logs \
         a warning at startup. A timeout of 0 is rejected.",
    );
    let fields = fields(&source("src/core/limits.rs"), "Limits");
    let mut listed = 0;
    for group in fields.chunk_by(|a, b| a.group == b.group) {
        let item =
            |field: &Field| Some(limit(KEYS.iter().find(|key| key.field == field.name)?, field));
        let items: Vec<String> = group.iter().filter_map(item).collect();
        listed += items.len();
        if !items.is_empty() {
            page.heading(3, &group[0].group);
            page.list(items);
        }
    }
    assert_eq!(listed, KEYS.len(), "the fields of some keys were not found");
    page.heading(3, "Conditions");
    page.paragraph(
        "A small `chunk_bytes` also lowers `append_bytes_max` to the size of one chunk, and \
         `dirty_bytes_max` to the size of eight. Use the same `attr_ttl_ms` for all processes, or \
         a lower value on a client: with a higher value, the client may use a cached directory \
         entry after its file is gone. A program refuses to start unless these conditions hold:",
    );
    page.list(conditions());
}

#[test]
fn the_page_lists_the_settings_of_the_programs() {
    let mut page = Page::new("Configuration");
    page.paragraph(&format!(
        "A [flag](commands.md) overrides the environment, which overrides the configuration file, \
         which overrides the default. Programs read the file specified with `--config`, or \
         otherwise `{DEFAULT_FILE}` if it exists. The file is TOML in UTF-8, and all keys are \
         optional. An unknown section or key is an error."
    ));
    page.paragraph(
        "The environment variable `MOOSENG_SECTION__KEY` sets a key. Separate list items with \
         commas: `MOOSENG_NODE__DATA_DIRS=/srv/a,/srv/b` sets `data_dirs` in `[node]`. A user's \
         credentials are stored in `$MOOSENG_CREDENTIALS` if it is set, otherwise in \
         `$XDG_CONFIG_HOME/mooseng` or `~/.config/mooseng`.",
    );
    sections(&mut page);
    limits(&mut page);
    page.compare("docs/reference/configuration.md");
}
