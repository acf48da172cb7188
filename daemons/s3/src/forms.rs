//! Uploads by the forms of browsers, with their signed policies. s3s would keep a file of unknown
//! length in memory, and refuse each form 15 minutes after it was signed.

use super::acls::with_canned;
use super::answers::{Answer, blob, from_xml, to_xml};
use super::bodies::{Exchange, Receiver};
use super::gate::{Caller, Gate, needs_signature};
use super::headers::{self, is_in, set};
use super::mending::plain_xml;
use super::server::SILENCE_MAX;
use super::vetting::vet_features;
use aws_lc_rs::{constant_time, hmac};
use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::StreamExt;
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, StatusCode, Uri};
use mooseng_core::pb::{About, Condition};
use mooseng_core::trust::hex;
use s3s::dto::{PostResponse, Tagging};
use s3s::post_policy::{PostPolicy, PostPolicyCondition};
use s3s::{Body, HttpResponse, S3Error, S3Result, s3_error};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, Ordering::Relaxed};

/// Most bytes of the names and values before the file.
const FIELDS_BYTES_MAX: usize = 32 << 10;
/// Most bytes that the parser may buffer before it has found the file. It reads somewhat ahead.
const BUFFERED_BYTES_MAX: isize = 1 << 20;
/// Stands for the name of the file in any field.
const FILENAME: &str = "${filename}";
/// The fields that a policy need not name.
const FREE: &str = "awsaccesskeyid policy signature x-amz-signature";
/// How further such fields begin. A checksum can only refuse a file.
const FREE_STARTS: [&str; 2] = ["x-ignore-", headers::CHECKSUM];

/// The fields before the file, by their names in small letters.
#[derive(Default)]
struct Fields {
    values: BTreeMap<String, String>,
    /// Those that had [`FILENAME`], as they were sent. A policy may name a field in that form.
    templates: BTreeMap<String, String>,
}

pub fn is_form(head: &Parts) -> bool {
    let mut kinds = head.headers.get_all("content-type").iter();
    head.method == Method::POST
        && kinds.any(|it| it.as_bytes().to_ascii_lowercase().starts_with(b"multipart/form-data"))
}

fn malformed(why: impl std::fmt::Display) -> S3Error {
    s3_error!(MalformedPOSTRequest, "cannot parse the form: {why}")
}

fn too_long() -> S3Error {
    s3_error!(
        MaxPostPreDataLengthExceededError,
        "the form fields before the file must not exceed 32 KiB"
    )
}

fn denied(why: String) -> S3Error {
    s3_error!(AccessDenied, "Invalid according to Policy: {why}")
}

/// Reads a form up to the first byte of its file.
async fn read(kind: &str, body: Body) -> S3Result<(Fields, multer::Field<'static>)> {
    let room = Arc::new(AtomicIsize::new(BUFFERED_BYTES_MAX));
    let left = room.clone();
    let bounded = body.map(move |piece| match piece {
        Ok(bytes) if left.fetch_sub(bytes.len().cast_signed(), Relaxed) < 0 => {
            Err("the file does not start within the first 32 KiB".into())
        }
        other => other,
    });
    let mut parser =
        multer::Multipart::new(bounded, multer::parse_boundary(kind).map_err(malformed)?);
    let mut fields = Fields::default();
    let mut bytes = 0;
    while let Some(field) = parser.next_field().await.map_err(malformed)? {
        let name = field.name().unwrap_or_default().to_ascii_lowercase();
        if name == "file" {
            room.store(isize::MAX, Relaxed);
            return Ok((fields, field));
        }
        let value =
            String::from_utf8(field.bytes().await.map_err(malformed)?.into()).map_err(malformed)?;
        bytes += name.len() + value.len();
        if bytes > FIELDS_BYTES_MAX {
            return Err(too_long());
        }
        if fields.values.insert(name.clone(), value).is_some() {
            return Err(s3_error!(InvalidArgument, "the form contains the field {name:?} twice"));
        }
    }
    Err(s3_error!(InvalidArgument, "the form must have a `file` field, after all other fields"))
}

impl Fields {
    fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    fn required(&self, name: &str) -> S3Result<&str> {
        self.get(name).ok_or_else(|| {
            s3_error!(InvalidArgument, "the form must have the field `{name}` before the file")
        })
    }

    /// Puts the file's name into the fields, as text also where a field is XML or a URL.
    fn substitute(&mut self, filename: &str) -> S3Result {
        let mut bytes = 0;
        for (name, value) in self.values.iter_mut().filter(|it| it.1.contains(FILENAME)) {
            let text = match &name[..] {
                "tagging" => quick_xml::escape::escape(filename),
                "redirect" | "success_action_redirect" | "x-amz-tagging" => {
                    urlencoding::encode(filename)
                }
                _ => filename.into(),
            };
            bytes += value.matches(FILENAME).count() * text.len();
            if bytes > FIELDS_BYTES_MAX {
                return Err(too_long());
            }

            let substituted = value.replace(FILENAME, &text);
            self.templates.insert(name.clone(), std::mem::replace(value, substituted));
        }
        Ok(())
    }

    /// The caller whose key has signed the policy, by version 4 or 2.
    async fn signer(&self, gate: &Gate) -> S3Result<Caller> {
        let sign = |algorithm, key: &[u8], text: &str| {
            hmac::sign(&hmac::Key::new(algorithm, key), text.as_bytes())
        };
        let (right, named, caller) = if let Some(credential) = self.get("x-amz-credential") {
            let (id, scope) = credential.split_once('/').unwrap_or_default();
            if self.required("x-amz-algorithm")? != "AWS4-HMAC-SHA256"
                || !scope.ends_with("/s3/aws4_request")
            {
                return Err(s3_error!(
                    InvalidArgument,
                    "the form must be signed with AWS4-HMAC-SHA256 for the service s3"
                ));
            }
            let (secret, caller) = gate.signer(id).await?;
            let steps = scope.splitn(4, '/').chain([self.required("policy")?]);
            let tag = steps.fold(format!("AWS4{secret}").into_bytes(), |key, step| {
                sign(hmac::HMAC_SHA256, &key, step).as_ref().to_vec()
            });
            (hex(&tag), self.required("x-amz-signature")?, caller)
        } else {
            let (secret, caller) =
                gate.signer(self.get("awsaccesskeyid").ok_or_else(needs_signature)?).await?;
            let tag = sign(
                hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
                secret.as_bytes(),
                self.required("policy")?,
            );
            (BASE64_STANDARD.encode(tag), self.required("signature")?, caller)
        };
        constant_time::verify_slices_are_equal(right.as_bytes(), named.as_bytes()).map_err(
            |_| s3_error!(SignatureDoesNotMatch, "the POST policy does not match its signature"),
        )?;
        Ok(caller)
    }

    /// Compares the fields with the policy, and returns the lengths that it allows for the file.
    fn vet(&self, policy: &PostPolicy) -> S3Result<RangeInclusive<u64>> {
        let mut allowed = 0..=u64::MAX;
        let mut named = Vec::new();
        for condition in &policy.conditions {
            let found = |field| self.get(field).unwrap_or_default();
            let (field, holds) = match condition {
                PostPolicyCondition::Eq { field, value } => {
                    (field, found(field) == value || self.templates.get(field) == Some(value))
                }
                // A browser takes the last of several types.
                PostPolicyCondition::StartsWith { field, prefix } if field == "content-type" => {
                    (field, found(field).split(',').all(|it| it.trim_start().starts_with(prefix)))
                }
                PostPolicyCondition::StartsWith { field, prefix } => {
                    (field, found(field).starts_with(prefix))
                }
                PostPolicyCondition::ContentLengthRange { min, max } => {
                    allowed = *min.max(allowed.start())..=*max.min(allowed.end());
                    continue;
                }
            };
            if !holds {
                return Err(denied(format!("the field {field:?} does not meet its condition")));
            }
            named.push(field);
        }
        let is_free =
            |name: &str| is_in(FREE, name) || FREE_STARTS.iter().any(|it| name.starts_with(it));
        match self.values.keys().find(|name| !is_free(name) && !named.contains(name)) {
            Some(name) => {
                Err(denied(format!("the policy has no condition for the field {name:?}")))
            }
            None => Ok(allowed),
        }
    }

    /// The headers of a PUT that means the same.
    fn headers(&self) -> HeaderMap {
        let mut all = HeaderMap::new();
        for (name, value) in &self.values {
            set(&mut all, if name == "acl" { "x-amz-acl" } else { name }, value);
        }
        all
    }

    fn about(&self, headers: &HeaderMap) -> S3Result<About> {
        let mut about = headers::about(headers)?;
        if let Some(xml) = self.get("tagging") {
            let tagging: Tagging = from_xml(&plain_xml(xml.as_bytes()).map_err(malformed)?)?;
            about.tags = headers::tags(tagging.tag_set, headers::TAGS_MAX)?;
        }
        Ok(about)
    }

    /// The answer that the form asks for.
    fn answer(&self, done: &PostResponse<'_>) -> S3Result<HttpResponse> {
        let mut response = HttpResponse::default();
        let etag = format!("\"{}\"", done.etag);
        set(response.headers_mut(), "etag", &etag);
        set(response.headers_mut(), "location", done.location);
        let redirect = self.get("success_action_redirect").or(self.get("redirect"));
        let redirect = redirect.filter(|it| it.starts_with("http") && it.parse::<Uri>().is_ok());
        *response.status_mut() = match (redirect, self.get("success_action_status")) {
            (Some(url), _) => {
                let (url, fragment) = url.split_at(url.find('#').unwrap_or(url.len()));
                let pairs = [("bucket", done.bucket), ("key", done.key), ("etag", &etag)];
                let query =
                    form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
                let joint = if url.contains('?') { '&' } else { '?' };
                set(response.headers_mut(), "location", format!("{url}{joint}{query}{fragment}"));
                StatusCode::SEE_OTHER
            }
            (None, Some("201")) => {
                set(response.headers_mut(), "content-type", "application/xml");
                *response.body_mut() = to_xml(done)?.into();
                StatusCode::CREATED
            }
            (None, Some("200")) => StatusCode::OK,
            _ => StatusCode::NO_CONTENT,
        };
        Ok(response)
    }
}

fn policy(fields: &Fields) -> S3Result<PostPolicy> {
    let policy = PostPolicy::from_base64(fields.required("policy")?)
        .map_err(|why| s3_error!(InvalidPolicyDocument, "cannot parse the POST policy: {why}"))?;
    let until = time::OffsetDateTime::from(policy.expiration.clone());
    if until.unix_timestamp_nanos() <= i128::from(mooseng_core::seam::wall_ns()) {
        return Err(denied("Policy expired".to_owned()));
    }
    Ok(policy)
}

/// Stores the file of a form, which gets its key only after all checks.
pub async fn post(
    gate: &Gate,
    bucket: &str,
    head: &Parts,
    exchange: &Exchange,
) -> S3Result<HttpResponse> {
    let kind = headers::text(&head.headers, "content-type").unwrap_or_default();
    let form = tokio::time::timeout(SILENCE_MAX, read(kind, exchange.body())).await;
    let (mut fields, file) = form.map_err(|_| s3_error!(RequestTimeout))??;
    let name = file.file_name().unwrap_or_default().rsplit(['/', '\\']).next().unwrap_or_default();
    fields.substitute(name)?;
    let key = fields.required("key")?.to_owned();
    fields.values.insert("bucket".to_owned(), bucket.to_owned());
    let caller = fields.signer(gate).await?;
    exchange.admit(&caller.store);
    let allowed = fields.vet(&policy(&fields)?)?;
    let headers = fields.headers();
    vet_features("PutObject", &Method::PUT, &Uri::default(), &headers)?;
    let receiver = Receiver::of_form(blob(file).into(), &headers, allowed)?;
    let caller = gate.admit(caller).await?;
    let stored = async {
        let bucket = caller.bucket(bucket).await?;
        let about = with_canned(&bucket, &key, fields.about(&headers)?, &headers).await?;
        let mut writer = bucket.begin(&key, Condition::default()).await.answer()?;
        let (etag, checksum) = receiver.write(&mut writer).await?;
        writer.finish(About { etag, checksum, ..about }).await.answer()
    };
    let mooseng_objects::Stored { etag, expiration, .. } =
        caller.runs("post_object", &key, stored).await?;
    let encoded = urlencoding::encode(&key).replace("%2F", "/");
    let path = format!("{}/{encoded}", head.uri.path().trim_end_matches('/'));
    let location = exchange.url(&head.headers, &path);
    let done = PostResponse { location: &location, bucket, key: &key, etag: &etag };
    let mut response = fields.answer(&done)?;
    super::lifecycle::announce(response.headers_mut(), expiration.as_ref());
    Ok(response)
}
