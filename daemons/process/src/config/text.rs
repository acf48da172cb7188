//! Reads a configuration file into a table with the names that [`crate::config`] knows.
//!
//! In the file, names may be in any case and have `-` for `_`, and a string may stand for a list.
//! If the encoding is wrong or quotes are missing, the error names the remedy.

use crate::fail::Fail;
use crate::units;
use std::path::Path;
use toml::{Table, Value};

/// Keys whose value is a list. A string with commas between the items is accepted too.
const LISTS: [&str; 5] = ["masters", "data_dirs", "disk_kinds", "compressed_dirs", "labels"];

/// The limits that are on or off.
const SWITCHES: [&str; 5] =
    ["local_sockets", "trust_local_users", "require_encryption", "leader_lease", "compression"];

/// The text of a file. If it is not UTF-8, the error says how to convert it.
pub fn read(path: &Path) -> Result<String, Fail> {
    let bytes = std::fs::read(path);
    let text = bytes.map_err(|e| e.to_string()).and_then(|bytes| decode(&bytes, path));
    text.map_err(|why| Fail::usage(format!("{}: {why}", path.display())))
}

fn decode(bytes: &[u8], path: &Path) -> Result<String, String> {
    let convert =
        |from: &str| format!("save it as UTF-8 (iconv -f {from} -t UTF-8 {})", path.display());
    if bytes.starts_with(&[0xff, 0xfe]) || bytes.starts_with(&[0xfe, 0xff]) {
        return Err(format!("this is UTF-16, not UTF-8: {}", convert("UTF-16")));
    }
    if let Some(at) = bytes.iter().position(|byte| *byte == 0) {
        // Without a byte order mark, the byte order shows in which of an ASCII character's two
        // bytes is zero.
        let order = if at % 2 == 0 { "UTF-16BE" } else { "UTF-16LE" };
        return Err(format!(
            "the file contains NUL bytes and is most likely UTF-16, not UTF-8: {}",
            convert(order)
        ));
    }
    match std::str::from_utf8(bytes) {
        Ok(text) => Ok(text.strip_prefix('\u{feff}').unwrap_or(text).to_owned()),
        Err(error) => {
            let before = &bytes[..error.valid_up_to()];
            let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
            let byte = bytes[before.len()];
            let remedy = convert("WINDOWS-1252");
            Err(format!(
                "line {line} is not UTF-8 (byte {byte:#04x}), most likely Latin-1: {remedy}"
            ))
        }
    }
}

/// Parses a file's text. In the returned table, names of sections and keys are in lower case with
/// `_`.
pub fn parse(source: &str, text: &str) -> Result<Table, Fail> {
    let table = text.parse::<Table>().map_err(|error| {
        let start = error.span().map(|span| span.start.min(text.len()));
        let line = start.map(|start| text[..start].matches('\n').count());
        let hint = line.and_then(|line| unquoted(text.lines().nth(line)?)).unwrap_or_default();
        let line = line.map(|line| format!(":{}", line + 1)).unwrap_or_default();
        Fail::usage(format!("{source}{line}: {}{hint}", error.message()))
    })?;
    let mut known = Table::new();
    for (section, value) in normalize_names(source, table)? {
        let value = match value {
            Value::Table(keys) => Value::Table(normalize_section(source, &section, keys)?),
            other => other,
        };
        known.insert(section, value);
    }
    Ok(known)
}

/// The remedy for a line whose value has no quotes or typographic quotes; `None` if the line has
/// another mistake.
fn unquoted(line: &str) -> Option<String> {
    let (key, value) = line.split_once('=')?;
    let key = key.trim();
    let value = value.trim();
    if value.starts_with(['"', '\'', '[', '{']) {
        return None;
    }
    let value = value.trim_matches(|c| matches!(c, '“' | '”' | '„' | '‘' | '’' | '"'));
    Some(format!("; put strings in straight quotes: {key} = \"{value}\""))
}

/// The keys of a section, from a file or the environment, with names and values as
/// [`crate::config`] expects them.
pub(crate) fn normalize_section(source: &str, section: &str, keys: Table) -> Result<Table, Fail> {
    let keys = normalize_names(&format!("{source}: [{section}]"), keys)?;
    let normalize = |(key, value): (String, Value)| {
        let value = match section {
            "limits" => limit(&key, value)
                .map_err(|why| Fail::usage(format!("{source}: [limits] {key}: {why}")))?,
            _ => normalize_value(section, &key, value),
        };
        Ok((key, value))
    };
    keys.into_iter().map(normalize).collect()
}

/// A limit as a number. Its name says whether it is a time, a size or a switch.
fn limit(key: &str, value: Value) -> Result<Value, String> {
    let text = match &value {
        Value::String(text) => text.clone(),
        Value::Boolean(is) => is.to_string(),
        _ => return Ok(value),
    };
    let (number, form) = match key {
        _ if let Ok(number) = text.trim().parse::<i64>() => return Ok(number.into()),
        _ if SWITCHES.contains(&key) => (units::switch(&text).map(u64::from), "true or false"),
        _ if key.split('_').any(|word| word == "ms") => {
            (units::time_ms(&text), "milliseconds, or a time such as \"30s\"")
        }
        _ if key.contains("bytes") => (units::bytes(&text), "bytes, or a size such as \"64M\""),
        // The next step refuses an unknown key, and a text for a plain number.
        _ => return Ok(value),
    };
    let number = number.ok_or_else(|| format!("`{text}` is not valid: specify {form}"))?;
    Ok(i64::try_from(number).unwrap_or(i64::MAX).into())
}

fn normalize_value(section: &str, key: &str, value: Value) -> Value {
    let Value::String(text) = value else { return value };
    if LISTS.contains(&key) {
        let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
        return Value::Array(items.map(|item| item.to_owned().into()).collect());
    }
    match (section, key) {
        ("log", "format") => text.to_lowercase().into(),
        (_, "readable_credentials") => {
            units::switch(&text).map_or(Value::String(text), Value::Boolean)
        }
        _ => Value::String(text),
    }
}

/// The table with its names in lower case and `_` for `-`. Two names that become the same are an
/// error.
fn normalize_names(source: &str, table: Table) -> Result<Table, Fail> {
    let mut known = Table::new();
    for (name, value) in table {
        let plain = name.to_lowercase().replace('-', "_");
        if known.insert(plain.clone(), value).is_some() {
            return Err(Fail::usage(format!(
                "{source}: `{plain}` appears twice with different spellings: remove one"
            )));
        }
    }
    Ok(known)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(bytes: &[u8]) -> String {
        decode(bytes, Path::new("/x/m.toml")).unwrap_err()
    }

    #[test]
    fn another_encoding_is_named_with_the_remedy() {
        let text = "[node]\nlisten = \"a\"\n";
        let utf16 =
            |order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect::<Vec<u8>>();
        let marked = [vec![0xff, 0xfe], utf16(u16::to_le_bytes)].concat();
        assert!(
            refused(&marked).ends_with("save it as UTF-8 (iconv -f UTF-16 -t UTF-8 /x/m.toml)")
        );
        let marked = [vec![0xfe, 0xff], utf16(u16::to_be_bytes)].concat();
        assert!(refused(&marked).starts_with("this is UTF-16, not UTF-8: "));
        assert!(refused(&utf16(u16::to_le_bytes)).contains("iconv -f UTF-16LE "));
        assert!(refused(&utf16(u16::to_be_bytes)).contains("iconv -f UTF-16BE "));
        let latin = refused(b"[node]\n# M\xfcller\n");
        assert!(
            latin.starts_with("line 2 is not UTF-8 (byte 0xfc), most likely Latin-1: save"),
            "{latin}"
        );
    }

    #[test]
    fn a_byte_order_mark_and_windows_line_ends_are_accepted() {
        let text =
            decode("\u{feff}[node]\r\nlisten = \"ü\"\r\n".as_bytes(), Path::new("x")).unwrap();
        let table = parse("x", &text).unwrap();
        assert_eq!(table["node"]["listen"].as_str(), Some("ü"));
    }

    #[test]
    fn a_value_without_quotes_is_answered_with_the_quoted_one() {
        for line in
            ["masters = 10.0.0.1:9420", "masters = “10.0.0.1:9420”", "masters=10.0.0.1:9420 "]
        {
            let said = parse("m.toml", &format!("[cluster]\n{line}\n")).unwrap_err().to_string();
            assert!(said.starts_with("m.toml:2: "), "{said}");
            assert!(said.ends_with("in straight quotes: masters = \"10.0.0.1:9420\""), "{said}");
        }
        let said = parse("m.toml", "[cluster\n").unwrap_err().to_string();
        assert!(!said.contains("quotes"), "{said}");
    }
}
