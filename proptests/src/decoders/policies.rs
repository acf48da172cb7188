//! Parses the policy of a bucket.

use mooseng_objects::policy::parse;

pub(super) fn run(input: &[u8]) {
    let document = String::from_utf8_lossy(input);
    let Ok(policy) = parse("pail", &document) else { return };
    // Escapes can spell any word.
    if document.contains('\\') {
        return;
    }
    for (patterns, action) in [(&policy.reads, "s3:getobject"), (&policy.lists, "s3:listbucket")] {
        let is_named = document.to_ascii_lowercase().contains(action) && document.contains("Allow");
        assert!(patterns.is_empty() || is_named, "nothing is allowed by default");
        assert!(patterns.iter().all(|it| document.contains(&it.text)));
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let reads = r#"{"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject",
        "Resource": ["arn:aws:s3:::pail/a/*", "arn:aws:s3:::pail/b"]}"#;
    let lists = r#"{"Sid": "1", "Effect": "Allow", "Principal": {"AWS": ["*"]},
        "Action": ["s3:ListBucket"], "Resource": "arn:aws:s3:::pail",
        "Condition": {"StringLike": {"s3:prefix": ["a/*"]}}}"#;
    let statements = [reads.to_owned(), format!("[{reads}, {lists}]")];
    statements
        .map(|all| format!(r#"{{"Version": "2012-10-17", "Statement": {all}}}"#).into())
        .into()
}
