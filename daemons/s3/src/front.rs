//! The first stop of each request. s3s gets all but the check of health, the preflights of browsers
//! and forms.

use super::answers::{self, XML_HEAD, blob};
use super::bodies::Exchange;
use super::gate::Gate;
use super::headers::{self, is_in, text};
use super::mending::Mender;
use super::{cors, forms, regions, vetting};
use crate::metrics::Counts;
use bytes::Bytes;
use futures_util::future::{BoxFuture, select_ok};
use futures_util::{FutureExt, StreamExt, stream};
use hyper::Method;
use hyper::http::request::Parts;
use s3s::service::S3Service;
use s3s::{HttpRequest, HttpResponse, S3Result, s3_error};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// No bucket can have this name.
const HEALTH: &str = "/_health";
/// A gateway is healthy if a leader answers within this time.
const HEALTHY_WITHIN: Duration = Duration::from_secs(2);
/// The operations that may take long after their request has arrived.
const SLOW: &str = "CopyObject UploadPartCopy CompleteMultipartUpload DeleteObjects";
/// Their client gets a byte at least so often. SDKs give up after 30 to 60 s.
const QUIET_MAX: Duration = Duration::from_secs(10);

/// Answers the requests of all connections.
pub struct Front {
    pub gate: Gate,
    service: S3Service,
    mender: Mender,
    pub counts: Arc<Counts>,
}

impl Front {
    pub fn new(gate: Gate) -> Front {
        let (service, mender) = gate.services();
        Front { service, mender, counts: gate.counts.clone(), gate }
    }

    /// The bucket of a request, and whether the path names nothing below it.
    fn bucket(&self, head: &Parts) -> (String, bool) {
        let path = head.uri.path().strip_prefix('/').unwrap_or_default();
        match self.gate.bucket_of(text(&head.headers, "host").unwrap_or_default()) {
            Some(bucket) => (bucket, path.is_empty()),
            None => {
                let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
                (bucket.to_owned(), key.is_empty())
            }
        }
    }

    pub async fn answer(self: Arc<Front>, head: Parts, exchange: Exchange) -> HttpResponse {
        let page = cors::Page::of(&head).filter(|_| head.method != Method::OPTIONS);
        let page = page.map(|page| (page, self.bucket(&head).0));
        let is_safe = head.method.is_safe();
        let work = self.clone().work(head, exchange.clone());
        let mut response =
            if is_safe { work.await } else { patiently(work.boxed(), &exchange).await };
        if let Some((page, bucket)) = page {
            let stores = exchange.store().map_or(self.gate.stores.clone(), |store| [store].into());
            response
                .headers_mut()
                .extend(page.allow(&stores, &bucket).await.unwrap_or_default().unwrap_or_default());
        }
        // Otherwise a cache would give the answer for one page, or for none, to another.
        headers::set(response.headers_mut(), "vary", "Origin");
        response
    }

    async fn work(self: Arc<Front>, head: Parts, exchange: Exchange) -> HttpResponse {
        let began = mooseng_core::seam::now();
        let uri = head.uri.clone();
        let mut response = self.route(head, &exchange).await.unwrap_or_else(answers::response_of);
        let operation = exchange.operation();
        answers::polish(&mut response, &operation, uri.path());
        self.counts.answered(operation, response.status().as_u16(), began);
        response
    }

    async fn route(&self, mut head: Parts, exchange: &Exchange) -> S3Result<HttpResponse> {
        if head.method == Method::OPTIONS {
            exchange.set_operation("Preflight");
            return cors::preflight(&self.gate.stores, &self.bucket(&head).0, &head).await;
        }
        if head.method.is_safe() && head.uri.path() == HEALTH && self.bucket(&head).0 == HEALTH[1..]
        {
            exchange.set_operation("Health");
            return self.health().await;
        }
        vetting::vet_head(&head)?;
        if forms::is_form(&head) {
            exchange.set_operation("PostObject");
            let (bucket, true) = self.bucket(&head) else {
                return Err(s3_error!(
                    MethodNotAllowed,
                    "a POST form must be sent to the bucket's URL"
                ));
            };
            return forms::post(&self.gate, &bucket, &head, exchange).await;
        }
        head.extensions.insert(exchange.clone());
        if regions::is_odd(&head) {
            return regions::serve(&self.gate, &self.mender, head, exchange).await;
        }
        let answer = self.service.call(HttpRequest::from_parts(head, exchange.body())).await;
        answer.map_err(|why| s3_error!(InternalError, "{why:?}"))
    }

    /// One export suffices, because the removal of another one concerns all gateways alike.
    async fn health(&self) -> S3Result<HttpResponse> {
        let questions = self.gate.stores.iter().map(|store| store.vet_served().boxed());
        match timeout(HEALTHY_WITHIN, select_ok(questions)).await {
            Ok(Ok(_)) => Ok(HttpResponse::default()),
            _ => Err(s3_error!(
                ServiceUnavailable,
                "no master is serving this gateway: see `mooseng status`"
            )),
        }
    }
}

/// Waits for an answer. A slow copy, completion or deletion gets the status 200 early and then blanks, as in
/// S3, so its result or its error is only in the body.
async fn patiently(
    mut work: BoxFuture<'static, HttpResponse>,
    exchange: &Exchange,
) -> HttpResponse {
    loop {
        match timeout(QUIET_MAX, &mut work).await {
            Ok(response) => return response,
            Err(_) if exchange.store().is_some() && is_in(SLOW, &exchange.operation()) => break,
            Err(_) => {}
        }
    }
    let rest = stream::unfold(Some(work), async |work| {
        let mut work = work?;
        let Ok(response) = timeout(QUIET_MAX, &mut work).await else {
            return Some((Bytes::from(" "), Some(work)));
        };
        let xml = response.body().bytes().unwrap_or_default();
        Some((xml.slice_ref(xml.strip_prefix(XML_HEAD.as_bytes()).unwrap_or(&xml)), None))
    });
    let all = stream::iter([Bytes::from(XML_HEAD)]).chain(rest).map(Ok::<_, !>);
    let mut response = HttpResponse::new(blob(all).into());
    headers::set(response.headers_mut(), "content-type", "application/xml");
    response
}
