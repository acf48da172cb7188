//! Decides which requests are served, from which export, and with which rights (invariant W4).

use super::answers::{Answer, custom};
use super::bodies::{Exchange, XML_BYTES_MAX};
use super::headers::{self, in_query, is_in, query};
use super::mending::{Mender, Original};
use super::metrics::Counts;
use super::server::CONNECTIONS_MAX;
use super::service::Service;
use super::vetting::vet_features;
use hyper::StatusCode;
use mooseng_core::posix::objects::KEY_ID_BYTES_MAX;
use mooseng_objects::{Admission, Bucket, Demand, Rights, Signer, Store};
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::{S3Auth, SecretKey};
use s3s::config::{S3Config, StaticConfigProvider};
use s3s::host::{S3Host, VirtualHost};
use s3s::path::S3Path;
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{S3Error, S3Request, S3Result, s3_error};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// What a bucket can allow without a signature.
const PUBLIC: &str = "GetObject HeadObject HeadBucket GetBucketLocation ListObjects ListObjectsV2";
/// What a URL with a signature of version 2 may do, which boto3 still makes. That does not cover
/// every part of a query.
const BY_OLD_URLS: &str = "GetObject HeadObject PutObject UploadPart DeleteObject";
/// A request waits so long for the masters to admit it. SDKs give up after 60 s, and their request
/// must not take effect later.
const ADMITTED_WITHIN: Duration = Duration::from_secs(30);

/// The exports of a gateway, and its settings.
#[derive(Clone)]
pub struct Gate {
    pub stores: Arc<[Store]>,
    /// The host BUCKET.DOMAIN names a bucket. The longest domain comes first.
    domains: Arc<[String]>,
    /// What new lifecycle rules mean by a day.
    day: Duration,
    pub counts: Arc<Counts>,
}

impl Gate {
    pub fn new(stores: &[Store], mut domains: Vec<String>, day: Duration) -> Gate {
        domains.sort_by_key(|name| std::cmp::Reverse(name.len()));
        Gate { stores: stores.into(), domains: domains.into(), day, counts: Arc::default() }
    }

    /// Whether half of all connections are in use.
    pub fn is_crowded(&self) -> bool {
        self.counts.connections.load(Relaxed) > CONNECTIONS_MAX as u64 / 2
    }

    /// Waits until the limits of the caller's volume let its request begin.
    pub async fn admit(&self, caller: Caller) -> S3Result<Caller> {
        let is_anonymous = caller.rights == Rights::Anonymous;
        let demand = Demand { is_anonymous, is_crowded: self.is_crowded() };
        let admission = caller.store.admit(demand).await.answer()?;
        Ok(Caller { _admission: Some(Arc::new(admission)), ..caller })
    }

    fn caller(&self, store: Store, rights: Rights, agent: String) -> Caller {
        Caller { store, rights, day: self.day, agent, _admission: None }
    }

    /// The service of s3s behind this gate, and the one for mended requests.
    pub fn services(&self) -> (S3Service, Mender) {
        let mender = Mender(self.builder().build());
        let mut outer = self.builder();
        outer.set_route(mender.clone());
        (outer.build(), mender)
    }

    fn builder(&self) -> S3ServiceBuilder {
        let mut builder = self.ungated_builder();
        builder.set_auth(self.clone());
        builder.set_access(self.clone());
        builder
    }

    /// A service that reads requests as the others do, but has neither keys nor this gate.
    pub fn ungated_builder(&self) -> S3ServiceBuilder {
        let mut config = S3Config::default();
        config.xml_max_body_size = XML_BYTES_MAX as usize;
        // Vetting and the gate confine version 2 to URLs for `BY_OLD_URLS`.
        config.enable_sig_v2 = true;
        // The receiver of a body bounds it, and the mender's route carries whole objects.
        config.put_object_max_size = None;
        config.custom_route_max_body_size = None;
        // The operations read the headers that the client has sent.
        config.normalize_content_length = false;
        // Otherwise `x-id` would choose the operation, although version 2 does not sign it and the
        // mender finds XML by the rest of the query.
        config.operation_id_routing = false;

        let mut builder = S3ServiceBuilder::new(Service);
        builder.set_config(Arc::new(StaticConfigProvider::new(Arc::new(config))));
        builder.set_host(self.clone());
        builder
    }

    /// The bucket that a host names.
    pub fn bucket_of(&self, host: &str) -> Option<String> {
        let name = host.split(':').next().unwrap_or(host).to_ascii_lowercase();
        let before = self.domains.iter().find_map(|it| {
            name.strip_suffix(it).filter(|rest| rest.is_empty() || rest.ends_with('.'))
        });
        Some(before?.strip_suffix('.')?.to_owned())
    }

    /// The export of an access key, and the key.
    async fn find(&self, id: &str) -> S3Result<(&Store, Signer)> {
        if let Some(known) = self.stores.iter().find_map(|it| Some((it, it.known_signer(id)?))) {
            return Ok(known);
        }
        for store in self.stores.iter().filter(|_| id.len() <= KEY_ID_BYTES_MAX) {
            if let Some(signer) = in_time(store.signer(id)).await?.answer()? {
                return Ok((store, signer));
            }
        }
        Err(s3_error!(
            InvalidAccessKeyId,
            "the access key does not belong to any export on this gateway: see `mooseng s3 key \
             list`"
        ))
    }

    /// The secret of an access key, and the caller of the requests that it has signed.
    pub async fn signer(&self, id: &str) -> S3Result<(String, Caller)> {
        let (store, Signer { secret, rights }) = self.find(id).await?;
        Ok((secret, self.caller(store.clone(), rights, format!("access key {id}"))))
    }

    /// The caller of a request without a signature, in the export that owns the bucket's public URLs.
    async fn stranger(&self, path: &S3Path) -> S3Result<Caller> {
        let name = path.get_bucket_name().ok_or_else(needs_signature)?;
        let publisher = self.stores[0].publisher(name, path.get_object_key());
        let store = in_time(publisher).await?.answer()?.ok_or_else(needs_signature)?;
        Ok(self.caller(store, Rights::Anonymous, "anonymous".to_owned()))
    }
}

pub fn needs_signature() -> S3Error {
    s3_error!(AccessDenied, "the request must be signed")
}

pub async fn in_time<T>(question: impl Future<Output = T>) -> S3Result<T> {
    let answer = tokio::time::timeout(ADMITTED_WITHIN, question).await;
    answer
        .map_err(|_| s3_error!(ServiceUnavailable, "no master is responding: see `mooseng status`"))
}

impl S3Host for Gate {
    fn parse_host_header<'a>(&'a self, host: &'a str) -> S3Result<VirtualHost<'a>> {
        Ok(match self.bucket_of(host) {
            Some(bucket) => VirtualHost::new(host).with_bucket(bucket),
            None => VirtualHost::new(host),
        })
    }
}

#[async_trait::async_trait]
impl S3Auth for Gate {
    async fn get_secret_key(&self, id: &str) -> S3Result<SecretKey> {
        Ok(self.find(id).await?.1.secret.into())
    }
}

#[async_trait::async_trait]
impl S3Access for Gate {
    async fn check(&self, context: &mut S3AccessContext<'_>) -> S3Result {
        let exchange = Exchange::of(context.extensions_mut())?;
        let original = context.extensions_mut().get::<Arc<Original>>().cloned();
        let (uri, headers, signer) = match &original {
            Some(it) => (&it.uri, &it.headers, it.signer.as_ref()),
            None => {
                (context.uri(), context.headers(), context.credentials().map(|it| &it.access_key))
            }
        };
        let operation = context.s3_op().name();
        exchange.set_operation(operation);
        let caller = match signer {
            Some(_) if in_query(uri, "Signature").is_some() && !is_in(BY_OLD_URLS, operation) => {
                return Err(s3_error!(AccessDenied, "{operation} requires Signature Version 4"));
            }
            Some(id) => self.signer(id).await?.1,
            // A link must not turn a public file into a page.
            None if query(uri).any(|(name, _)| name.starts_with("response-")) => {
                return Err(needs_signature());
            }
            None if is_in(PUBLIC, operation) => self.stranger(context.s3_path()).await?,
            None => return Err(needs_signature()),
        };
        vet_features(operation, context.method(), uri, headers)?;
        let caller = self.admit(caller).await?;
        if !context.method().is_safe() && !is_in("PutObject UploadPart", operation) {
            exchange.buffer(headers, operation != "CompleteMultipartUpload").await?;
        }
        exchange.admit(&caller.store);
        context.extensions_mut().insert(caller);
        Ok(())
    }
}

/// Where a request is served.
#[derive(Clone)]
pub struct Caller {
    pub store: Store,
    pub rights: Rights,
    /// What new lifecycle rules mean by a day.
    pub day: Duration,
    /// Its name in `mooseng top` and in the trash.
    agent: String,
    _admission: Option<Arc<Admission>>,
}

impl Caller {
    /// The caller of a request that the gate has let pass. SDKs move some headers into a presigned
    /// URL, and these return.
    pub fn of<T>(request: &mut S3Request<T>) -> S3Result<Caller> {
        Original::restore(request);
        if in_query(&request.uri, "X-Amz-Signature").is_some() {
            let has_default = in_query(&request.uri, "x-amz-sdk-checksum-algorithm").is_some();
            for (name, value) in query(&request.uri) {
                let name = name.to_ascii_lowercase();
                // The SDK for JavaScript signs the CRC of an empty body when it is given none.
                let is_default =
                    has_default && name == "x-amz-checksum-crc32" && value == "AAAAAA==";
                if name.starts_with(headers::META)
                    || name.starts_with(headers::CHECKSUM) && !is_default
                    || is_in("content-md5 x-amz-acl x-amz-tagging", &name)
                {
                    headers::set(&mut request.headers, &name, value);
                }
            }
        }
        request.extensions.remove().ok_or_else(|| s3_error!(AccessDenied))
    }

    /// The bucket of this name, which need not exist.
    pub async fn bucket(&self, name: &str) -> S3Result<Bucket> {
        self.store.bucket(name, &self.rights).await.answer()
    }

    /// Runs the work for its request.
    pub async fn runs<T>(
        &self,
        operation: &str,
        path: &str,
        work: impl Future<Output = S3Result<T>>,
    ) -> S3Result<T> {
        let client = self.store.client();
        let log = |error: &S3Error| {
            if let Some(errno) = std::error::Error::source(error).and_then(|it| it.downcast_ref()) {
                client.log_error(*errno, operation, || path);
            }
        };
        let work = Box::pin(async { work.await.inspect_err(log) });
        client.agent(&self.agent).runs(work).await.map_err(|error| self.explain(error))
    }

    /// Corrects an error whose meaning depends on the caller or on the state of the cluster.
    fn explain(&self, error: S3Error) -> S3Error {
        match error.status_code() {
            Some(StatusCode::FORBIDDEN) if self.rights == Rights::Anonymous => needs_signature(),
            Some(StatusCode::INSUFFICIENT_STORAGE) if self.store.client().lacks_chunkservers() => {
                custom(
                    503,
                    "ServiceUnavailable",
                    "too few chunkservers are running: see `mooseng status`",
                )
            }
            _ => error,
        }
    }
}
