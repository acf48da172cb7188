//! Serves signatures for regions such as s3cmd's `US` or OpenStack's `RegionOne`. s3s checks such a
//! signature, and only then refuses the region's name.

use super::answers::{REGION, custom};
use super::bodies::{Exchange, is_chunked};
use super::gate::Gate;
use super::headers::{self, in_query, text};
use super::mending::{Mender, Original};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};
use s3s::auth::{S3Auth, SecretKey};
use s3s::{Body, HttpRequest, HttpResponse, S3Error, S3Result, s3_error};
use std::sync::{Arc, OnceLock};

/// Whether the request is signed for a region that s3s refuses.
pub fn is_odd(Parts { uri, headers, .. }: &Parts) -> bool {
    let in_header = text(headers, "authorization").and_then(|it| it.split_once("Credential="));
    let credential =
        in_header.map(|it| it.1.to_owned()).or_else(|| in_query(uri, "X-Amz-Credential"));
    let region = credential.as_deref().and_then(|it| it.split('/').nth(2)).unwrap_or_default();
    !region.is_empty() && region.parse::<s3s::region::Region>().is_err()
}

/// Notes the id of the key whose secret s3s has got.
struct Witness(Gate, Arc<OnceLock<String>>);

#[async_trait::async_trait]
impl S3Auth for Witness {
    async fn get_secret_key(&self, id: &str) -> S3Result<SecretKey> {
        let secret = self.0.get_secret_key(id).await?;
        self.1.get_or_init(|| id.to_owned());
        Ok(secret)
    }
}

/// Gives s3s a secret that no key has.
struct Decoy;

#[async_trait::async_trait]
impl S3Auth for Decoy {
    async fn get_secret_key(&self, _: &str) -> S3Result<SecretKey> {
        Ok(SecretKey::from("\0"))
    }
}

/// The answer of a service without a gate, which carries out no operation, to the head of a request.
async fn check(gate: &Gate, auth: impl S3Auth, head: &Parts) -> S3Result<HttpResponse> {
    let mut checker = gate.ungated_builder();
    checker.set_auth(auth);
    let verdict = checker.build().call(HttpRequest::from_parts(head.clone(), Body::empty())).await;
    verdict.map_err(|why| s3_error!(InternalError, "{why:?}"))
}

/// S3's answer to a wrong region, after which most clients sign again.
fn wrong_region() -> S3Error {
    let why = format!("with an aws-chunked body, the region is wrong; expecting '{REGION}'");
    let mut error = custom(400, "AuthorizationHeaderMalformed", why);
    let mut named = HeaderMap::new();
    headers::set(&mut named, "x-amz-bucket-region", REGION);
    error.set_headers(named);
    error
}

/// Serves the request if its signature is right.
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
    let verdict = check(gate, Witness(gate.clone(), asked.clone()), &head).await?;
    // Only the signature depends on the secret. So if s3s objects to the region with the real secret,
    // and forbids the request with another one, the signature is right.
    let is_signed = verdict.status() == StatusCode::BAD_REQUEST
        && check(gate, Decoy, &head).await?.status() == StatusCode::FORBIDDEN;
    let Some(id) = asked.get().filter(|_| is_signed) else { return Ok(verdict) };
    let Parts { method, uri, headers, extensions, .. } = head;
    let original = Original { uri, headers, signer: Some(id.clone()), trailers: None };
    mender.serve(method, original, extensions, exchange.body()).await
}
