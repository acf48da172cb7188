//! Keeps updatedb(8) from crawling the whole cluster every night, on every host that mounts it.

use super::dirs;
use mooseng_fuse::KIND;
use mooseng_process::fail::Fail;

pub const FILE: &str = "/etc/updatedb.conf";

/// The text with our filesystem type in `PRUNEFS`; `None` if it has that already.
fn with_own_type(text: &str) -> Option<String> {
    let is_setting = |line: &&str| {
        let rest = line.trim_start().strip_prefix("PRUNEFS");
        rest.is_some_and(|rest| rest.trim_start().starts_with('='))
    };
    let Some(line) = text.lines().find(is_setting) else {
        return Some(format!("{}\nPRUNEFS=\"{KIND}\"\n", text.trim_end()));
    };

    let (before, rest) = line.split_once('"')?;
    let types = rest.split('"').next()?;
    if types.split_whitespace().any(|it| it.eq_ignore_ascii_case(KIND)) {
        return None;
    }
    let changed = format!("{before}\"{KIND} {rest}");
    let lines = text.lines().map(|it| if it == line { &changed } else { it });
    Some(lines.flat_map(|it| [it, "\n"]).collect())
}

fn changed_text() -> Option<String> {
    with_own_type(&std::fs::read_to_string(FILE).ok()?)
}

pub fn crawls_mounts() -> bool {
    changed_text().is_some()
}

pub fn hide_mounts() -> Result<(), Fail> {
    changed_text().map_or(Ok(()), |text| dirs::replace(FILE.as_ref(), &text, 0o644))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_type_is_added_once_to_the_setting_that_counts() {
        for (text, changed) in [
            (
                "# PRUNEFS=\"a\"\nPRUNEFS = \"b\"\n",
                "# PRUNEFS=\"a\"\nPRUNEFS = \"fuse.mooseng b\"\n",
            ),
            ("PRUNEPATHS=\"/tmp\"", "PRUNEPATHS=\"/tmp\"\nPRUNEFS=\"fuse.mooseng\"\n"),
        ] {
            assert_eq!(with_own_type(text).as_deref(), Some(changed));
            assert_eq!(with_own_type(changed), None);
        }
    }
}
