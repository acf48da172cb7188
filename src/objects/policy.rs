//! Reads the policy of a bucket. A gateway can keep only statements that let anonymous callers read
//! or list, and refuses all others, because ignoring one could leave open what it was to close.

use mooseng_core::pb::{Pattern, PublicPolicy, clip};
use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// Longest policy, bytes.
pub const BYTES_MAX: usize = 20 << 10;
const ARN: &str = "arn:aws:s3:::";
const VERSIONS: [&str; 2] = ["2012-10-17", "2008-10-17"];

/// Why a policy is not stored.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// S3 would refuse it too.
    #[error("{0}")]
    Malformed(String),
    /// It has this part, which the gateway lacks.
    #[error(
        "the gateway does not support {0} in a policy. A policy can allow s3:GetObject and \
         s3:ListBucket to \"*\"; for other permissions, see `mooseng s3 key create --help`"
    )]
    Unsupported(String),
}

type Parsed<T> = Result<T, Refusal>;

fn malformed(why: &str) -> Refusal {
    Refusal::Malformed(why.to_owned())
}

fn unsupported(what: &str, value: impl ToString) -> Refusal {
    Refusal::Unsupported(format!("{what} {}", clip(&value.to_string(), 200)))
}

/// Any JSON in which no object has a name twice. A [`Value`] would keep only the last one, and so
/// could lose a `Deny` or a condition.
struct UniqueNames;

impl<'de> Deserialize<'de> for UniqueNames {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<UniqueNames, D::Error> {
        json.deserialize_any(UniqueNames)
    }
}

impl<'de> Visitor<'de> for UniqueNames {
    type Value = UniqueNames;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("an object, a list or a string")
    }

    fn visit_str<E: de::Error>(self, _: &str) -> Result<UniqueNames, E> {
        Ok(self)
    }

    // Conditions have booleans and numbers, and their refusal should name the condition.
    fn visit_bool<E: de::Error>(self, _: bool) -> Result<UniqueNames, E> {
        Ok(self)
    }

    fn visit_u64<E: de::Error>(self, _: u64) -> Result<UniqueNames, E> {
        Ok(self)
    }

    fn visit_unit<E: de::Error>(self) -> Result<UniqueNames, E> {
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<UniqueNames, A::Error> {
        while items.next_element::<UniqueNames>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<UniqueNames, A::Error> {
        let mut names = BTreeSet::new();
        while let Some((name, UniqueNames)) = fields.next_entry::<String, _>()? {
            if let Some(name) = names.replace(name) {
                let name = clip(&name, 200);
                return Err(de::Error::custom(format_args!("the element {name} appears twice")));
            }
        }
        Ok(self)
    }
}

/// What this policy of the bucket with this name allows.
pub fn parse(bucket: &str, document: &str) -> Parsed<PublicPolicy> {
    if document.len() > BYTES_MAX {
        return Err(malformed("a policy must not exceed 20 KiB"));
    }
    let json = serde_json::from_str::<UniqueNames>(document)
        .and_then(|_| serde_json::from_str(document))
        .map_err(|why| Refusal::Malformed(format!("the policy is not valid JSON: {why}")))?;
    let top = fields(&json, &["Version", "Id", "Statement"])?;
    if top.get("Version").is_some_and(|version| !VERSIONS.iter().any(|it| version == it)) {
        return Err(malformed("the policy's Version must be 2012-10-17 or 2008-10-17"));
    }

    let mut policy = PublicPolicy::default();
    for statement in one_or_many(required(top, "Statement")?) {
        add(&mut policy, bucket, statement)?;
    }
    Ok(policy)
}

fn fields<'a>(value: &'a Value, known: &[&str]) -> Parsed<&'a Map<String, Value>> {
    let all = value
        .as_object()
        .ok_or_else(|| malformed("the policy has a value that must be a JSON object but is not"))?;
    match all.keys().find(|name| !known.contains(&name.as_str())) {
        Some(name) => Err(unsupported("the element", name)),
        None => Ok(all),
    }
}

fn required<'a>(fields: &'a Map<String, Value>, name: &str) -> Parsed<&'a Value> {
    fields
        .get(name)
        .ok_or_else(|| Refusal::Malformed(format!("the policy is missing the element {name}")))
}

fn one_or_many(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn texts(value: &Value) -> Parsed<Vec<&str>> {
    let all = one_or_many(value).iter().map(Value::as_str).collect::<Option<_>>();
    all.ok_or_else(|| malformed("actions, resources and prefixes must be strings"))
}

/// A text that may end with a star.
fn pattern(text: &str) -> Parsed<Pattern> {
    let start = text.trim_end_matches('*');
    if start.contains(['*', '?']) || start.contains("${") {
        return Err(unsupported("a variable or non-trailing wildcard in", text));
    }
    Ok(Pattern { text: start.to_owned(), is_prefix: start != text })
}

fn add(policy: &mut PublicPolicy, bucket: &str, statement: &Value) -> Parsed<()> {
    let known = ["Sid", "Effect", "Principal", "Action", "Resource", "Condition"];
    let statement = fields(statement, &known)?;
    let effect = required(statement, "Effect")?;
    if effect != "Allow" {
        return Err(unsupported("the Effect", effect));
    }
    let principal = required(statement, "Principal")?;
    let only_aws = principal.as_object().filter(|it| it.len() == 1).and_then(|it| it.get("AWS"));
    if one_or_many(only_aws.unwrap_or(principal)) != ["*"] {
        return Err(unsupported("the Principal", principal));
    }
    let (has_bucket, keys) = resources(bucket, required(statement, "Resource")?)?;
    let condition = statement.get("Condition").filter(|it| **it != Value::Object(Map::new()));
    let mut lists = false;
    let mut reads = false;
    for action in texts(required(statement, "Action")?)? {
        match &action.to_ascii_lowercase()[..] {
            "s3:getobject" => reads = true,
            "s3:listbucket" => lists = true,
            "s3:getbucketlocation" | "s3:getobjectversion" => {}
            _ => return Err(unsupported("the Action", action)),
        }
    }
    let prefixes = match condition {
        Some(condition) if reads => {
            return Err(unsupported("the s3:GetObject Condition", condition));
        }
        Some(condition) => prefixes(condition)?,
        None => vec![pattern("*")?],
    };
    if (reads || lists) && !(reads && !keys.is_empty() || lists && has_bucket) {
        return Err(malformed(
            "s3:GetObject requires a Resource of the form BUCKET/KEY, and s3:ListBucket one of the \
             form BUCKET",
        ));
    }
    policy.reads.extend(keys.into_iter().filter(|_| reads));
    policy.lists.extend(prefixes.into_iter().filter(|_| lists && has_bucket));
    Ok(())
}

/// Whether the resources include the bucket itself, and their keys.
fn resources(bucket: &str, value: &Value) -> Parsed<(bool, Vec<Pattern>)> {
    let mut has_bucket = false;
    let mut keys = Vec::new();
    for resource in texts(value)? {
        let path = resource.strip_prefix(ARN).or((resource == "*").then_some(resource));
        let rest =
            path.and_then(|path| path.strip_prefix(bucket).or((path == "*").then_some(path)));
        match rest {
            Some("") => has_bucket = true,
            Some("*") => {
                has_bucket = true;
                keys.push(pattern("*")?);
            }
            Some(rest) if rest.starts_with('/') => keys.push(pattern(&rest[1..])?),
            _ => {
                let resource = clip(resource, 200);
                let why = format!("the Resource {resource} is outside {ARN}{bucket}");
                return Err(Refusal::Malformed(why));
            }
        }
    }
    Ok((has_bucket, keys))
}

/// The prefixes with which a condition allows a listing.
fn prefixes(condition: &Value) -> Parsed<Vec<Pattern>> {
    fn only(value: &Value) -> Option<(&str, &Value)> {
        let all = value.as_object().filter(|all| all.len() == 1)?;
        all.iter().next().map(|(name, value)| (name.as_str(), value))
    }
    let exact = |text: &str| match text.contains("${") {
        true => Err(unsupported("the variable in", text)),
        false => Ok(Pattern { text: text.to_owned(), is_prefix: false }),
    };
    match only(condition).and_then(|(operator, keys)| Some((operator, only(keys)?))) {
        Some(("StringEquals", ("s3:prefix", values))) => {
            texts(values)?.into_iter().map(exact).collect()
        }
        Some(("StringLike", ("s3:prefix", values))) => {
            texts(values)?.into_iter().map(pattern).collect()
        }
        _ => Err(unsupported("the Condition", condition)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_element_that_appears_twice_is_refused() {
        let statement =
            r#""Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "*""#;
        assert!(parse("pail", &format!(r#"{{"Statement": [{{{statement}}}]}}"#)).is_ok());

        let twice =
            parse("pail", &format!(r#"{{"Statement": [{{"Effect": "Deny", {statement}}}]}}"#));
        assert!(
            matches!(twice, Err(Refusal::Malformed(why)) if why.contains("Effect appears twice"))
        );
    }
}
