//! The patterns of `--exclude`, which mean what they mean to rsync.

use glob::{MatchOptions, Pattern};
use std::path::Path;

struct Rule {
    /// For a path from the source's top on.
    pattern: Pattern,
    only_dirs: bool,
}

/// The names that an import neither copies nor deletes.
pub struct Excluded(Vec<Rule>);

impl Rule {
    fn parse(text: &str, source: &Path) -> Result<Rule, String> {
        // A shell completes a name with the source's path in front of it.
        let completed = Path::new(text).strip_prefix(source).ok().and_then(Path::to_str);
        let completed = completed.filter(|rest| !rest.is_empty());
        let from_top = completed.or(text.strip_prefix('/')).or(text.strip_prefix("./"));
        let (start, rest) = from_top.map_or(("**/", text), |rest| ("", rest));
        let rest = rest.trim_matches('/');
        if rest.is_empty() {
            return Err("the pattern contains no file name".to_owned());
        }
        let pattern = Pattern::new(&format!("{start}{rest}")).map_err(|it| it.msg.to_owned())?;
        Ok(Rule { pattern, only_dirs: text.ends_with('/') })
    }
}

impl Excluded {
    /// The error is a line for the user.
    pub fn parse(patterns: &[String], source: &Path) -> Result<Excluded, String> {
        let parse = |text: &String| {
            Rule::parse(text, source).map_err(|why| {
                format!("--exclude {text:?}: {why}; specify a pattern such as '*.tmp' or /scratch")
            })
        };
        patterns.iter().map(parse).collect::<Result<_, _>>().map(Excluded)
    }

    /// Whether a pattern names this entry of a directory, whose path begins at the top.
    pub fn has(&self, dir: &Path, name: impl AsRef<Path>, is_dir: bool) -> bool {
        let how = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
        self.0.iter().any(|rule| {
            (is_dir || !rule.only_dirs)
                && rule.pattern.matches_with(&dir.join(&name).to_string_lossy(), how)
        })
    }

    /// Whether a pattern names this directory or one above it.
    pub fn covers(&self, dir: &Path) -> bool {
        dir.ancestors()
            .filter_map(|it| it.parent().zip(it.file_name()))
            .any(|(above, name)| self.has(above, name, true))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn has(pattern: &str, path: &str, is_dir: bool) -> bool {
        let excluded = Excluded::parse(&[pattern.to_owned()], Path::new("/mnt/old")).unwrap();
        excluded.has(Path::new(""), path, is_dir)
    }

    #[test]
    fn a_pattern_holds_at_any_depth_unless_it_begins_at_the_top() {
        assert!(has("*.tmp", "a.tmp", false) && has("*.tmp", "x/y/.a.tmp", false));
        assert!(has("b/c", "a/b/c", false) && !has("b/c", "ab/c", false));
        for top in ["/a", "./a", "/mnt/old/a", "/mnt/old/a/"] {
            assert!(has(top, "a", true) && !has(top, "x/a", true), "{top}");
        }
        assert!(has("a/", "x/a", true) && !has("a/", "x/a", false));
        assert!(!has("/*.c", "x/a.c", false));
    }

    proptest::proptest! {
        #[test]
        fn any_pattern_is_used_or_refused_in_one_line(text in "[a/.*?!\\[\\]\n-]{0,8}") {
            match Excluded::parse(&[text], Path::new("a")) {
                Ok(excluded) => assert!(!excluded.covers(Path::new(""))),
                Err(why) => assert_eq!(why.lines().count(), 1),
            }
        }
    }
}
