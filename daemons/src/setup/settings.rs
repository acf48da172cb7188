//! Sets keys in the configuration file. It keeps all other lines and comments.

use mooseng_process::config::{Config, DEFAULT_FILE, text};
use mooseng_process::fail::Fail;
use std::path::Path;
use toml_edit::{DocumentMut, Item, Value};

const PACKAGED: &str = include_str!("../../packaging/mooseng.toml");

/// The file with the changes that are planned.
pub struct Settings {
    document: DocumentMut,
    /// Each as `key = value`.
    pub changes: Vec<String>,
}

/// The spelling that a name has in a table. The configuration accepts any case, and `-` for `_`.
fn spelt(table: &Item, name: &str) -> String {
    let mut keys = table.as_table_like().into_iter().flat_map(|it| it.iter().map(|(key, _)| key));
    keys.find(|key| key.to_lowercase().replace('-', "_") == name).unwrap_or(name).to_owned()
}

/// The items of a list, which may also be one text with commas.
fn items(value: &Value) -> Vec<String> {
    match value {
        Value::Array(all) => all.iter().flat_map(items).collect(),
        one => {
            let parts = one.as_str().into_iter().flat_map(|text| text.split(','));
            parts.map(|it| it.trim().trim_end_matches('/').to_owned()).collect()
        }
    }
}

impl Settings {
    pub fn load() -> Result<Settings, Fail> {
        let path = Path::new(DEFAULT_FILE);
        if path.exists() {
            return Settings::parse(&text::read(path)?);
        }
        Ok(Settings {
            changes: vec!["the package defaults".to_owned()],
            ..Settings::parse(PACKAGED)?
        })
    }

    fn parse(text: &str) -> Result<Settings, Fail> {
        Config::of_text(Path::new(DEFAULT_FILE), text.to_owned())?;
        let document =
            text.parse().map_err(|error| Fail::usage(format!("{DEFAULT_FILE}: {error}")))?;
        Ok(Settings { document, changes: Vec::new() })
    }

    pub fn text(&self) -> String {
        self.document.to_string()
    }

    /// What the daemons will read.
    pub fn config(&self) -> Result<Config, Fail> {
        Config::of_text(Path::new(DEFAULT_FILE), self.text())
    }

    fn get(&self, section: &str, key: &str) -> Vec<String> {
        let table = self.document.get(&spelt(self.document.as_item(), section));
        table.and_then(|it| it.get(spelt(it, key))?.as_value()).map(items).unwrap_or_default()
    }

    /// Whether the key has another value than in the package.
    pub fn is_chosen(&self, section: &str, key: &str) -> bool {
        let present = self.get(section, key);
        let packaged = Settings::parse(PACKAGED).expect("the package's file is valid");
        !present.is_empty() && present != packaged.get(section, key)
    }

    /// Whether this key has been set or removed.
    pub fn has_changed(&self, key: &str) -> bool {
        self.changes.iter().any(|change| change.split(' ').next() == Some(key))
    }

    /// Removes a key.
    pub fn remove(&mut self, (section, key): (&str, &str)) {
        if self.get(section, key).is_empty() {
            return;
        }

        self.changes.push(format!("{key} (removed)"));
        let section = spelt(self.document.as_item(), section);
        let key = spelt(&self.document[&section], key);
        self.document[&section].as_table_like_mut().map(|table| table.remove(&key));
    }

    /// Sets a key, unless it has the same items already.
    pub fn set(&mut self, (section, key): (&str, &str), value: Value) {
        let sorted = |items: Vec<String>| std::collections::BTreeSet::from_iter(items);
        if sorted(items(&value)) == sorted(self.get(section, key)) {
            return;
        }

        self.changes.push(format!("{key} = {value}"));
        let section = spelt(self.document.as_item(), section);
        let table = self.document.entry(&section).or_insert(toml_edit::table());
        let key = spelt(table, key);
        let mut value = value;
        if let Some(old) = table.get(&key).and_then(Item::as_value) {
            old.decor().clone_into(value.decor_mut());
        }
        table[&key] = Item::Value(value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIRS: (&str, &str) = ("node", "data_dirs");

    #[test]
    fn only_the_value_changes_and_only_once() {
        let edited = PACKAGED.replace("#level = \"info\"", "level = \"debug\" # for now");
        let mut settings = Settings::parse(&edited).unwrap();
        for _ in 0..2 {
            settings.set(DIRS, Value::from_iter(["/a"]));
        }
        assert_eq!(settings.changes, ["data_dirs = [\"/a\"]"]);
        assert_eq!(settings.text(), edited.replace("/var/lib/mooseng-chunkserver", "/a"));
    }

    #[test]
    fn a_key_is_found_however_it_is_spelt() {
        let mut settings = Settings::parse("[Node]\nData-Dirs = \"/a/, /b\"\n").unwrap();
        settings.set(DIRS, Value::from_iter(["/b", "/a"]));
        assert!(settings.changes.is_empty());

        settings.remove(DIRS);
        assert!(settings.has_changed("data_dirs") && !settings.has_changed("data_dir"));
        assert_eq!(settings.text(), "[Node]\n");
    }

    #[test]
    fn a_value_stays_text() {
        let mut settings = Settings::parse("").unwrap();
        let dir = "/a \"b\"\n[log]";
        settings.set(("node", "data_dir"), dir.into());
        assert_eq!(settings.config().unwrap().node.data_dir, Some(dir.into()));
    }
}
