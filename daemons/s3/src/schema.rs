//! Validates the XML of settings before s3s reads it. s3s skips stray text and reads the first
//! digits of a number, so a slip in a filter could make a rule cover a whole bucket.

use Content::{Any, Elements, Integer, Text};
use quick_xml::events::Event;
use quick_xml::events::attributes::Attribute;

/// What an element may contain.
#[derive(Clone, Copy)]
pub enum Content {
    Text,
    Integer,
    /// Only elements with these names. A name that ends with `*` may appear several times.
    Elements(&'static [(&'static str, Content)]),
    /// The operation refuses the element as a whole.
    Any,
}

const TAG: Content = Elements(&[("Key", Text), ("Value", Text)]);
const AND: Content = Elements(&[
    ("Prefix", Text),
    ("Tag*", TAG),
    ("ObjectSizeGreaterThan", Integer),
    ("ObjectSizeLessThan", Integer),
]);
const FILTER: Content = Elements(&[
    ("And", AND),
    ("Prefix", Text),
    ("Tag", TAG),
    ("ObjectSizeGreaterThan", Integer),
    ("ObjectSizeLessThan", Integer),
]);
const RULE: Content = Elements(&[
    ("ID", Text),
    ("Status", Text),
    ("Prefix", Text),
    ("Filter", FILTER),
    (
        "Expiration",
        Elements(&[("Days", Integer), ("Date", Text), ("ExpiredObjectDeleteMarker", Text)]),
    ),
    ("AbortIncompleteMultipartUpload", Elements(&[("DaysAfterInitiation", Integer)])),
    (
        "NoncurrentVersionExpiration",
        Elements(&[("NoncurrentDays", Integer), ("NewerNoncurrentVersions", Integer)]),
    ),
    ("Transition*", Any),
    ("NoncurrentVersionTransition*", Any),
]);
const CORS_RULE: Content = Elements(&[
    ("ID", Text),
    ("AllowedOrigin*", Text),
    ("AllowedMethod*", Text),
    ("AllowedHeader*", Text),
    ("ExposeHeader*", Text),
    ("MaxAgeSeconds", Integer),
]);

/// The content of the root of a lifecycle configuration.
pub const LIFECYCLE: Content = Elements(&[("Rule*", RULE)]);
/// The content of the root of a CORS configuration.
pub const CORS: Content = Elements(&[("CORSRule*", CORS_RULE)]);

/// An element whose end has not come yet.
struct Open {
    name: String,
    content: Content,
    children: Vec<&'static str>,
    text: String,
}

impl Open {
    fn new(name: String, content: Content) -> Open {
        Open { name, content, children: Vec::new(), text: String::new() }
    }

    fn child(&mut self, name: String) -> Result<Open, String> {
        let known = match self.content {
            Any => return Ok(Open::new(name, Any)),
            Elements(known) => known,
            Text | Integer => &[],
        };
        let Some((listed, content)) = known.iter().find(|it| it.0.trim_end_matches('*') == name)
        else {
            return Err(format!("<{}> cannot contain the element <{name}>", self.name));
        };

        if !listed.ends_with('*') {
            if self.children.contains(listed) {
                return Err(format!("<{}> contains <{name}> twice", self.name));
            }
            self.children.push(listed);
        }
        Ok(Open::new(name, *content))
    }

    fn close(self) -> Result<(), String> {
        let Open { name, text, .. } = self;
        match self.content {
            Elements(_) if !text.trim().is_empty() => {
                Err(format!("<{name}> must contain only elements, not text"))
            }
            Integer if text.parse::<i64>().is_err() => Err(format!("<{name}> must be an integer")),
            _ => Ok(()),
        }
    }
}

/// Refuses XML that has anything else than one root with this content. The error says what.
pub fn validate(xml: &[u8], root: Content) -> Result<(), String> {
    let mut reader = quick_xml::Reader::from_reader(xml);
    reader.config_mut().expand_empty_elements = true;
    let mut open = Vec::<Open>::new();
    let mut root = Some(root);
    loop {
        let text = match reader.read_event().map_err(|why| why.to_string())? {
            Event::Start(start) => {
                let name = mooseng_core::pb::clip(start.name().0, 64);
                let is_namespace = |it: Result<Attribute<'_>, _>| {
                    it.is_ok_and(|it| it.key.as_namespace_binding().is_some())
                };
                if !open.is_empty() && !start.attributes().all(is_namespace) {
                    return Err(format!("<{name}> cannot have attributes"));
                }

                let element = match open.last_mut() {
                    Some(parent) => parent.child(name)?,
                    None => Open::new(
                        name,
                        root.take().ok_or("the XML has more than one root element")?,
                    ),
                };
                open.push(element);
                continue;
            }
            Event::End(_) => {
                open.pop().map_or(Ok(()), Open::close)?;
                continue;
            }
            Event::Eof if open.is_empty() => return Ok(()),
            Event::Eof => return Err("the XML ends unexpectedly".to_owned()),
            Event::Text(text) => str::to_owned(&text),
            Event::CData(_) | Event::GeneralRef(_) => "&".to_owned(),
            _ => continue,
        };
        if let Some(element) = open.last_mut() {
            element.text += &text;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn rule(content: &str) -> Result<(), String> {
        let xml =
            format!("<LifecycleConfiguration><Rule>{content}</Rule></LifecycleConfiguration>");
        validate(xml.as_bytes(), LIFECYCLE)
    }

    #[test]
    fn a_slip_in_a_rule_is_named() {
        assert_eq!(rule("<Filter>\n <Prefix>a&amp;b</Prefix>\n</Filter><ID/>"), Ok(()));
        for (content, why) in [
            ("<Filter>tmp/</Filter>", "<Filter> must contain only elements, not text"),
            ("<Filter><And>&lt;</And></Filter>", "<And> must contain only elements, not text"),
            ("<Filter><prefix/></Filter>", "<Filter> cannot contain the element <prefix>"),
            ("<Prefix><Prefix>a</Prefix></Prefix>", "<Prefix> cannot contain the element <Prefix>"),
            ("<Filter Prefix='tmp/'/>", "<Filter> cannot have attributes"),
            ("<Filter/><Filter/>", "<Rule> contains <Filter> twice"),
            ("<Expiration><Days>1y</Days></Expiration>", "<Days> must be an integer"),
        ] {
            assert_eq!(rule(content), Err(why.to_owned()));
        }
    }

    proptest! {
        #[test]
        fn no_text_passes_between_the_elements_of_a_filter(text in "[a-z/ ]*[a-z/]", at in 0..3_usize) {
            let mut pieces = vec!["<Filter><And>", "<Prefix>a</Prefix>", "</And>", "</Filter>"];
            pieces.insert(at + 1, &text);
            prop_assert!(rule(&pieces.concat()).is_err());
        }

        #[test]
        fn unbalanced_markup_is_refused(xml in "(</?(Rule|Filter|Days|Transition)>|[a1]){0,30}") {
            let is_whole = xml.matches("<Rule>").count() == xml.matches("</Rule>").count();
            prop_assert!(validate(xml.as_bytes(), LIFECYCLE).is_err() || is_whole);
        }
    }
}
