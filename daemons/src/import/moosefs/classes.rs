//! Reads the definitions of storage classes.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

/// The fields of each class by their names.
pub type Definitions = BTreeMap<String, BTreeMap<String, String>>;

pub fn list(dir: &Path) -> io::Result<Definitions> {
    super::run(dir, "mfslistsclass -l", &[]).map(|it| parse(&String::from_utf8_lossy(&it)))
}

/// MooseFS 3 has one line for a class, and MooseFS 4 a paragraph.
pub fn parse(text: &str) -> Definitions {
    let mut all = Definitions::new();
    let mut name = "";
    for line in text.lines().filter(|it| !it.starts_with("\tdescription")) {
        name = line
            .strip_prefix("name: ")
            .or(line.split_once(" : ").filter(|_| !line.starts_with('\t')).map(|it| it.0))
            .unwrap_or(name);
        let fields = line
            .split(" ; ")
            .filter_map(|it| it.trim().split_once(": "))
            .filter(|it| !it.1.starts_with("not defined"));
        all.entry(name.to_owned())
            .or_default()
            .extend(fields.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
    all
}

/// The data and parity shards of an expression of labels.
pub fn layout(labels: &str) -> Option<(u32, u32)> {
    let number = |text: &str| {
        text.trim().split(|c: char| !c.is_ascii_digit()).next()?.parse::<u8>().ok().map(u32::from)
    };
    let labels = labels.split(['/', ':']).next().filter(|it| !matches!(it.trim(), "" | "-"))?;
    match labels
        .strip_prefix('@')
        .and_then(|it| it.split(',').next())
        .map(|it| it.split_once('+').unwrap_or(("8", it)))
    {
        Some((data, parity)) => number(data).zip(number(parity)),
        None => Some((
            1,
            labels.split(',').map(|it| number(it).unwrap_or(1)).sum::<u32>().checked_sub(1)?,
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_give_layouts() {
        let three = "my class : 3->2 ; mode: STD ; keep_labels: [A+B] , [*] , [*] ; arch_labels: [*] , [*] ; arch_delay: 7d\n";
        let four = "name: my class\n\tkeep_labels: A|B,2*\n\tarch_labels: 2* ; arch_delay: 7d\n\ttrash_labels: not defined - using keep\n\n";
        for found in [three, four].map(|it| parse(it).remove("my class").unwrap()) {
            assert_eq!(
                ["keep_labels", "arch_labels"].map(|it| layout(&found[it])),
                [Some((1, 2)), Some((1, 1))]
            );
            assert_eq!((&found["arch_delay"][..], found.get("trash_labels")), ("7d", None));
        }
        assert_eq!(
            ["@4+1,*", "@2,A+B", "2*/[RACK]:s", "-"].map(layout),
            [Some((4, 1)), Some((8, 2)), Some((1, 1)), None]
        );
    }
}
