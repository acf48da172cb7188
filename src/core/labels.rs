//! What the labels that an administrator types mean. A label that a daemon has registered stays as
//! it is, because another meaning could move its data.

use crate::pb::region_of;

/// The labels that one typed label stands for: `Region = eu,rack=r1` gives `region=eu` and
/// `rack=r1`.
pub fn meant(typed: &str) -> Vec<String> {
    let one = |label: &str| {
        let by_colon = || label.split_once(':').filter(|it| it.0.eq_ignore_ascii_case("region"));
        match label.split_once('=').or_else(by_colon) {
            Some((name, value)) => format!("{}={}", name.trim().to_lowercase(), value.trim()),
            None => label.to_owned(),
        }
    };
    let mut all = Vec::new();
    for part in typed.split([',', ';']).map(str::trim) {
        // Spaces separate whole pairs only, because a value may have some.
        if part.split_whitespace().all(|word| word.trim_matches('=').contains('=')) {
            all.extend(part.split_whitespace().map(one));
        } else {
            all.push(one(part));
        }
    }
    all
}

/// Whether a registered label counts otherwise than it was meant. Spaces around names and values
/// have never counted.
pub fn is_misread(label: &str) -> bool {
    let read = match label.split_once('=') {
        Some((name, value)) => format!("{}={}", name.trim(), value.trim()),
        None => label.trim().to_owned(),
    };
    !read.is_empty() && meant(label) != [read]
}

/// The labels of a daemon that starts with `typed`, and has registered `own`. A new label that
/// differs only in case from one of its own or of the `others` takes that spelling.
pub fn settle(typed: &[String], own: &[String], others: &[String]) -> Vec<String> {
    let known = || own.iter().chain(others);
    let spelt = |label: String| {
        let alike = || known().find(|it| it.to_lowercase() == label.to_lowercase());
        known().find(|it| **it == label).or_else(alike).cloned().unwrap_or(label)
    };
    let one = |label: &String| match own.contains(label) {
        true => vec![label.clone()],
        false => meant(label).into_iter().map(spelt).collect(),
    };
    typed.iter().flat_map(one).collect()
}

/// Two regions that these labels name, if there are several.
pub fn two_regions(labels: &[String]) -> Option<[&str; 2]> {
    let mut regions = labels.chunks(1).map(region_of).filter(|region| !region.is_empty());
    let first = regions.next()?;
    Some([first, regions.find(|other| *other != first)?])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(labels: &[&str]) -> Vec<String> {
        labels.iter().map(|label| (*label).to_owned()).collect()
    }

    #[test]
    fn a_new_label_means_what_was_meant() {
        for typed in [
            "region=eu,rack=r1",
            " Region = eu , RACK=r1,",
            "region=eu rack=r1",
            "region:eu;rack=r1",
            "region=EU,rack=R1",
        ] {
            let right = list(&["region=eu", "rack=r1"]);
            assert_eq!(settle(&list(&[typed]), &[], &right), right, "{typed}");
        }
        assert_eq!(meant("room=Old Hall 2"), ["room=Old Hall 2"]);
        assert_eq!(two_regions(&meant("region=eu,rack=r1,Region=us")), Some(["eu", "us"]));
        assert_eq!(two_regions(&meant("region=eu,region=eu")), None);
    }

    #[test]
    fn a_registered_label_keeps_its_meaning_until_it_is_corrected() {
        let own = list(&["region=eu,rack=r1", "Room=2", "row=A"]);
        assert_eq!(settle(&own, &own, &list(&["row=a"])), own);
        assert_eq!(settle(&list(&["row=a"]), &own, &list(&["row=a"])), ["row=a"]);
        assert_eq!(Vec::from_iter(own.iter().map(|it| is_misread(it))), [true, true, false]);
        assert!(!is_misread(" rack = r1") && !is_misread(""));
    }
}
