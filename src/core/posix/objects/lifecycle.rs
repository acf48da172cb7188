//! Which objects a lifecycle rule covers, for masters and gateways alike (invariant W6).

use crate::pb::{Attr, BucketSetting, ExpiryRule, Pair};

impl BucketSetting {
    /// A setting with these lifecycle rules.
    pub fn with_rules(rules: Vec<ExpiryRule>) -> BucketSetting {
        let (sized_rules, rules) = rules.into_iter().partition(ExpiryRule::has_size_bound);
        BucketSetting { rules, sized_rules, ..Default::default() }
    }

    /// All of its enabled lifecycle rules.
    pub fn expiry_rules(&self) -> Vec<ExpiryRule> {
        let mut rules = self.rules.clone();
        if rules.iter().all(|rule| rule.id.is_empty()) {
            complete_from_document(&mut rules, &self.document);
        }
        rules.extend_from_slice(&self.sized_rules);
        rules
    }
}

/// Version 0.5.0 kept a rule's id, and the only bound of size that it accepted, in the document
/// alone. Its gateway wrote that XML itself, so each element has one spelling.
fn complete_from_document(rules: &mut [ExpiryRule], document: &str) {
    let enabled = document.split("<Rule>").filter(|text| text.contains("<Status>Enabled<"));
    for (rule, text) in rules.iter_mut().zip(enabled) {
        let id = text.split_once("<ID>").and_then(|(_, rest)| rest.split_once('<'));
        id.map_or("", |(id, _)| id).clone_into(&mut rule.id);
        rule.size_above = text.contains("<ObjectSizeGreaterThan>0<").then_some(0);
    }
}

impl ExpiryRule {
    /// Whether it concerns only objects of some sizes.
    pub fn has_size_bound(&self) -> bool {
        self.size_above.or(self.size_below).is_some()
    }

    /// Whether the object expires by this rule once it is old enough. The object `dir/` never does,
    /// because its purpose is to keep the directory.
    pub fn covers(&self, key: &str, size: u64, tags: &[Pair]) -> bool {
        self.objects_s > 0
            && key.starts_with(&self.prefix)
            && !key.ends_with('/')
            && self.size_above.is_none_or(|bound| size > bound)
            && self.size_below.is_none_or(|bound| size < bound)
            && self.tags.iter().all(|tag| tags.contains(tag))
    }
}

/// The time from which an object's age counts, if a directory of its key was last renamed at
/// `moved_ns`.
pub fn born_ns(attr: &Attr, moved_ns: i64) -> i64 {
    attr.mtime_ns.max(attr.ctime_ns).max(moved_ns)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_of_version_0_5_get_their_ids_and_spare_empty_objects() {
        let document = "<LifecycleConfiguration>\
            <Rule><ID>off</ID><Status>Disabled</Status></Rule>\
            <Rule><Filter><ObjectSizeGreaterThan>0</ObjectSizeGreaterThan></Filter>\
                <ID>full</ID><Status>Enabled</Status></Rule>\
            <Rule><ID>all</ID><Status>Enabled</Status></Rule></LifecycleConfiguration>";
        let stored = ExpiryRule { objects_s: 1, ..Default::default() };
        let setting = BucketSetting {
            document: document.to_owned(),
            rules: vec![stored; 2],
            ..Default::default()
        };

        let found = setting.expiry_rules();
        let found = found.iter().map(|rule| (&rule.id[..], rule.covers("empty", 0, &[])));
        assert_eq!(Vec::from_iter(found), [("full", false), ("all", true)]);
    }
}
