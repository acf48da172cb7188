//! Serves signatures for regions such as s3cmd's `US` or OpenStack's `RegionOne`. s3s checks such a
//! signature, and only then refuses the region's name.

use super::answers::{REGION, custom};
use super::bodies::{Exchange, is_chunked};
use super::gate::Gate;
use super::headers::{self, in_query, text};
use super::mending::{Mender, Original};
use super::service::Service;
use hyper::HeaderMap;
use hyper::http::request::Parts;
use s3s::auth::{S3Auth, SecretKey};
use s3s::service::S3ServiceBuilder;
use s3s::{Body, HttpRequest, HttpResponse, S3Error, S3Result, s3_error};
use std::sync::{Arc, OnceLock};

/// How s3s answers a correct signature with such a region. Each other answer refuses the request,
/// and a system test with a wrong secret pins this order of its checks.
const AFTER_SIGNATURE: &str = "<Code>InvalidRequest</Code><Message>invalid credential region";

/// Whether the request is signed for a region that s3s refuses.
pub fn is_odd(Parts { uri, headers, .. }: &Parts) -> bool {
    let in_header = text(headers, "authorization").and_then(|it| it.split_once("Credential="));
    let credential =
        in_header.map(|it| it.1.to_owned()).or_else(|| in_query(uri, "X-Amz-Credential"));
    let region = credential.as_deref().and_then(|it| it.split('/').nth(2)).unwrap_or_default();
    !region.is_empty() && region.parse::<s3s::region::Region>().is_err()
}

/// Notes the id of the key for whose secret s3s asks.
struct Witness(Gate, Arc<OnceLock<String>>);

#[async_trait::async_trait]
impl S3Auth for Witness {
    async fn get_secret_key(&self, id: &str) -> S3Result<SecretKey> {
        self.1.get_or_init(|| id.to_owned());
        self.0.get_secret_key(id).await
    }
}

/// S3's answer to a wrong region, after which most clients sign again.
fn wrong_region() -> S3Error {
    let why = format!("for a body in chunks the region is wrong; expecting '{REGION}'");
    let mut error = custom(400, "AuthorizationHeaderMalformed", why);
    let mut named = HeaderMap::new();
    headers::set(&mut named, "x-amz-bucket-region", REGION);
    error.set_headers(named);
    error
}

/// Lets a service without a gate, which carries out no operation, check the head of the request.
pub async fn serve(
    gate: &Gate,
    mender: &Mender,
    head: Parts,
    exchange: &Exchange,
) -> S3Result<HttpResponse> {
    // s3s decodes chunks only for a request that it has accepted.
    if is_chunked(&head.headers) {
        return Err(wrong_region());
    }
    let asked = Arc::new(OnceLock::new());
    let mut checker = S3ServiceBuilder::new(Service);
    checker.set_auth(Witness(gate.clone(), asked.clone()));
    checker.set_host(gate.clone());
    let verdict = checker.build().call(HttpRequest::from_parts(head.clone(), Body::empty())).await;
    let verdict = verdict.map_err(|why| s3_error!(InternalError, "{why:?}"))?;
    let xml = verdict.body().bytes().unwrap_or_default();
    let is_signed = String::from_utf8_lossy(&xml).contains(AFTER_SIGNATURE);
    let Some(id) = asked.get().filter(|_| is_signed) else { return Ok(verdict) };
    let Parts { method, uri, headers, extensions, .. } = head;
    let original = Original { uri, headers, signer: Some(id.clone()), trailers: None };
    mender.serve(method, original, extensions, exchange.body()).await
}
