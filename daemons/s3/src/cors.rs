//! Tells browsers which web pages may use a bucket. That grants no rights: a page's requests need
//! signatures like all others.

use super::answers::{Answer, custom, from_xml, to_xml};
use super::gate::{Caller, in_time};
use super::headers::{is_in, set, text};
use super::service::{Reply, reply_xml};
use super::settings;
use hyper::HeaderMap;
use hyper::http::request::Parts;
use mooseng_core::errno::Errno;
use mooseng_core::pb::BucketSetting;
use mooseng_objects::{Error, Rights, Setting, Store, uncharged};
use s3s::dto::*;
use s3s::{HttpResponse, S3Request, S3Result, s3_error};

const RULES_MAX: usize = 100;
const METHOD: &str = "access-control-request-method";

/// What a page asks for.
pub struct Page {
    origin: String,
    method: String,
    /// In small letters.
    headers: Vec<String>,
}

/// Whether a pattern with at most one star stands for the text. Neither hosts nor headers have a case.
fn fits(pattern: &str, text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let pattern = pattern.trim().to_ascii_lowercase();
    match pattern.split_once('*') {
        Some((start, end)) => text.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
        None => pattern == text,
    }
}

impl Page {
    /// `None` unless a page has made the request.
    pub fn of(Parts { method, headers, .. }: &Parts) -> Option<Page> {
        let origin = text(headers, "origin")?.to_owned();
        let names = text(headers, "access-control-request-headers").unwrap_or_default().split(',');
        Some(Page {
            origin,
            method: text(headers, METHOD).unwrap_or(method.as_str()).to_owned(),
            headers: names
                .map(|it| it.trim().to_ascii_lowercase())
                .filter(|it| !it.is_empty())
                .collect(),
        })
    }

    /// The headers that allow the request, by the first export whose bucket has a rule for it.
    pub async fn allow(&self, stores: &[Store], bucket: &str) -> S3Result<Option<HeaderMap>> {
        for store in stores {
            let found =
                async { store.bucket(bucket, &Rights::Export).await?.setting(Setting::Cors).await };
            // Another export's bucket may be meant.
            let setting = match in_time(uncharged(found)).await? {
                Err(Error::NoSuchBucket | Error::Failed(Errno::EACCES)) => None,
                found => found.answer()?,
            };
            let rules = setting.map(|it| rules(&it)).transpose()?.unwrap_or_default();
            if let Some(headers) = rules.iter().find_map(|rule| self.by(rule)) {
                return Ok(Some(headers));
            }
        }
        Ok(None)
    }

    fn by(&self, rule: &CORSRule) -> Option<HeaderMap> {
        // People copy an origin from the address bar, with its slash.
        let origin =
            rule.allowed_origins.iter().find(|it| fits(it.trim_end_matches('/'), &self.origin))?;
        let allows = |name: &String| rule.allowed_headers.iter().flatten().any(|it| fits(it, name));
        if !rule.allowed_methods.contains(&self.method) || !self.headers.iter().all(allows) {
            return None;
        }
        let is_any = origin == "*";
        let all = [
            ("allow-origin", if is_any { origin } else { &self.origin }.clone()),
            ("allow-credentials", if is_any { "" } else { "true" }.to_owned()),
            ("allow-methods", rule.allowed_methods.join(", ")),
            ("allow-headers", self.headers.join(", ")),
            ("expose-headers", rule.expose_headers.as_deref().unwrap_or_default().join(", ")),
            ("max-age", rule.max_age_seconds.map(|it| it.to_string()).unwrap_or_default()),
        ];
        let mut headers = HeaderMap::new();
        for (name, value) in all.iter().filter(|(_, value)| !value.is_empty()) {
            set(&mut headers, &format!("access-control-{name}"), value);
        }
        Some(headers)
    }
}

fn rules(setting: &BucketSetting) -> S3Result<Vec<CORSRule>> {
    Ok(from_xml::<CORSConfiguration>(setting.document.as_bytes())?.cors_rules)
}

/// Answers the question that a browser asks before a page's request.
pub async fn preflight(stores: &[Store], bucket: &str, head: &Parts) -> S3Result<HttpResponse> {
    let page = Page::of(head).filter(|_| head.headers.contains_key(METHOD)).ok_or_else(|| {
        custom(
            400,
            "BadRequest",
            "a preflight request requires the Origin and Access-Control-Request-Method headers",
        )
    })?;
    let mut response = HttpResponse::default();
    *response.headers_mut() = page.allow(stores, bucket).await?.ok_or_else(|| {
        custom(
            403,
            "AccessForbidden",
            "no CORS rule of the bucket allows this origin, method and headers",
        )
    })?;
    Ok(response)
}

fn vet(rule: &CORSRule) -> S3Result {
    if let Some(method) =
        rule.allowed_methods.iter().find(|it| !is_in("GET HEAD PUT POST DELETE", it))
    {
        return Err(s3_error!(
            InvalidRequest,
            "a CORS method must be GET, HEAD, PUT, POST or DELETE, not {method:?}"
        ));
    }
    let mut patterns = rule.allowed_origins.iter().chain(rule.allowed_headers.iter().flatten());
    match patterns.find(|it| it.matches('*').count() > 1) {
        Some(pattern) => Err(s3_error!(InvalidRequest, "{pattern:?} has more than one wildcard")),
        None => Ok(()),
    }
}

pub async fn put_bucket_cors(
    caller: Caller,
    request: S3Request<PutBucketCorsInput>,
) -> Reply<PutBucketCorsOutput> {
    let PutBucketCorsInput { bucket, cors_configuration: cors, .. } = request.input;
    if cors.cors_rules.len() > RULES_MAX {
        return Err(s3_error!(InvalidRequest, "a bucket can have at most 100 CORS rules"));
    }
    cors.cors_rules.iter().try_for_each(vet)?;
    let setting = BucketSetting { document: to_xml(&cors)?, ..Default::default() };
    settings::store(&caller, &bucket, Setting::Cors, Some(setting)).await
}

pub async fn get_bucket_cors(
    caller: Caller,
    request: S3Request<GetBucketCorsInput>,
) -> Reply<GetBucketCorsOutput> {
    let setting = settings::load(&caller, &request.input.bucket, Setting::Cors).await?;
    reply_xml(&GetBucketCorsOutput { cors_rules: Some(rules(&setting)?) })
}

pub async fn delete_bucket_cors(
    caller: Caller,
    request: S3Request<DeleteBucketCorsInput>,
) -> Reply<DeleteBucketCorsOutput> {
    settings::store(&caller, &request.input.bucket, Setting::Cors, None).await
}
