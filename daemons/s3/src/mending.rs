//! Rewrites the requests that s3s would refuse or misread, although S3 takes them. The signature
//! covers the parts concerned, so s3s first checks the request as it is. A second service then gets
//! the mended request without a signature.

use super::bodies::Exchange;
use super::gate::needs_signature;
use super::headers::{self, in_query, is_in, query};
use super::schema;
use hyper::http::Extensions;
use hyper::{HeaderMap, Method, Uri};
use quick_xml::escape::{EscapeError, ParseCharRefError};
use quick_xml::events::{BytesRef, BytesText, Event};
use s3s::dto::{ETagCondition, Range, Timestamp, TimestampFormat};
use s3s::route::S3Route;
use s3s::service::S3Service;
use s3s::{
    Body, HttpRequest, HttpResponse, S3Request, S3Response, S3Result, TrailingHeaders, s3_error,
};
use std::sync::Arc;

/// A request as it came, after s3s has checked its signature.
pub struct Original {
    pub uri: Uri,
    pub headers: HeaderMap,
    /// The id of the key; `None` for an anonymous request.
    pub signer: Option<String>,
    pub trailers: Option<TrailingHeaders>,
}

impl Original {
    /// Gives a mended request its own URL and headers again, which the operations read themselves.
    pub fn restore<T>(request: &mut S3Request<T>) {
        if let Some(original) = request.extensions.remove::<Arc<Original>>() {
            request.uri = original.uri.clone();
            request.headers = original.headers.clone();
            request.trailing_headers = original.trailers.clone();
        }
    }
}

/// Whether s3s might answer this header or part of a query with 400.
fn is_odd(name: &str, value: &[u8]) -> bool {
    let text = || String::from_utf8_lossy(value);
    match name.strip_prefix("x-amz-copy-source-").filter(|it| it.starts_with("if-")).unwrap_or(name)
    {
        "range" => Range::parse(&text()).is_err(),
        "expires" | "response-expires" | "if-modified-since" | "if-unmodified-since" => {
            Timestamp::parse(TimestampFormat::HttpDate, &text()).is_err()
        }
        "if-match" | "if-none-match" => ETagCondition::parse_http_header(value).is_err(),
        _ => false,
    }
}

/// Whether the body is XML with texts of the client's choice.
fn has_xml(method: &Method, uri: &Uri) -> bool {
    let names = match *method {
        Method::POST => "delete uploadId",
        Method::PUT => "cors lifecycle tagging",
        _ => return false,
    };
    query(uri).any(|(name, _)| is_in(names, &name))
}

/// The character that a reference names by its number. Keys may have U+FFFE and U+FFFF, which XML
/// forbids.
fn character(reference: &BytesRef<'_>) -> quick_xml::Result<Option<char>> {
    match reference.resolve_char_ref() {
        Err(quick_xml::Error::Escape(EscapeError::InvalidCharRef(
            ParseCharRefError::IllegalCharacter(code @ (0xFFFE | 0xFFFF)),
        ))) => Ok(char::from_u32(code)),
        other => other,
    }
}

/// The same XML without CDATA, which s3s drops, and without references to characters, of which s3s
/// refuses emoji.
pub fn plain_xml(xml: &[u8]) -> quick_xml::Result<Vec<u8>> {
    let mut reader = quick_xml::Reader::from_reader(xml);
    let mut writer = quick_xml::Writer::new(Vec::with_capacity(xml.len()));
    loop {
        let text = |text: &str| Event::Text(BytesText::new(text).into_owned());
        writer.write_event(match reader.read_event()? {
            Event::Eof => return Ok(writer.into_inner()),
            // s3s would take the text before a comment for the whole text.
            Event::Comment(_) | Event::PI(_) => continue,
            Event::CData(data) => text(&data),
            Event::GeneralRef(name) => match character(&name)? {
                Some(character) => text(&character.to_string()),
                None => Event::GeneralRef(name),
            },
            other => other,
        })?;
    }
}

fn without_signature(uri: &Uri) -> S3Result<Uri> {
    let is_kept =
        |(name, _): &(String, String)| !is_in("Signature X-Amz-Signature response-expires", name);
    let mut rest = form_urlencoded::Serializer::new(String::new());
    let rest = rest.extend_pairs(query(uri).filter(is_kept)).finish();
    format!("{}?{rest}", uri.path()).parse().map_err(|_| s3_error!(InvalidURI))
}

/// Has the second service.
#[derive(Clone)]
pub struct Mender(pub S3Service);

#[async_trait::async_trait]
impl S3Route for Mender {
    fn is_match(
        &self,
        method: &Method,
        uri: &Uri,
        headers: &HeaderMap,
        _: &mut Extensions,
    ) -> bool {
        has_xml(method, uri)
            || headers.iter().any(|(name, value)| is_odd(name.as_str(), value.as_bytes()))
            || in_query(uri, "response-expires").is_some_and(|it| is_odd("expires", it.as_bytes()))
    }

    /// The gate of the second service decides.
    async fn check_access(&self, _: &mut S3Request<Body>) -> S3Result {
        Ok(())
    }

    async fn call(&self, request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        let S3Request { input, method, uri, headers, extensions, .. } = request;
        let signer = request.credentials.map(|it| it.access_key);
        let original = Original { uri, headers, signer, trailers: request.trailing_headers };
        let (head, body) = self.serve(method, original, extensions, input).await?.into_parts();
        let mut response = S3Response::with_headers(body, head.headers);
        response.status = Some(head.status);
        response.extensions = head.extensions;
        Ok(response)
    }
}

impl Mender {
    /// Mends a request whose signature was checked, and answers it.
    pub async fn serve(
        &self,
        method: Method,
        original: Original,
        mut extensions: Extensions,
        mut body: Body,
    ) -> S3Result<HttpResponse> {
        let Original { uri, headers, signer, .. } = &original;
        let mut mended = HttpRequest::new(());
        let kept = headers.iter().filter(|(name, value)| {
            *name != "authorization" && !is_odd(name.as_str(), value.as_bytes())
        });
        mended.headers_mut().extend(kept.map(|(name, value)| (name.clone(), value.clone())));
        if has_xml(&method, uri) {
            signer.as_ref().ok_or_else(needs_signature)?;
            let exchange = Exchange::of(&extensions)?;
            exchange.buffer(headers, in_query(uri, "uploadId").is_none()).await?;
            let xml = plain_xml(&exchange.take_buffered())
                .map_err(|why| s3_error!(MalformedXML, "{why}"))?;
            for (name, root) in [("lifecycle", schema::LIFECYCLE), ("cors", schema::CORS)] {
                if in_query(uri, name).is_some() {
                    schema::validate(&xml, root).map_err(|why| s3_error!(MalformedXML, "{why}"))?;
                }
            }
            headers::set(mended.headers_mut(), "content-length", xml.len().to_string());
            body = xml.into();
        }
        *mended.method_mut() = method;
        *mended.uri_mut() = without_signature(uri)?;
        extensions.insert(Arc::new(original));
        *mended.extensions_mut() = extensions;
        self.0.call(mended.map(|()| body)).await.map_err(|why| s3_error!(InternalError, "{why:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use s3s::dto::Delete;

    #[test]
    fn a_reference_may_name_any_character_of_a_key() {
        let plain = plain_xml(b"<Key>&#1;&#xFFFE;&#65535;</Key>").unwrap();
        assert_eq!(plain, "<Key>\u{1}\u{FFFE}\u{FFFF}</Key>".as_bytes());
        assert!(plain_xml(b"<Key>&#0;</Key>").is_err());
    }

    proptest! {
        #[test]
        fn a_key_means_the_same_in_all_spellings(pieces: Vec<(char, u8)>) {
            let pieces = Vec::from_iter(pieces.into_iter().filter(|it| it.0 != '\0'));
            let spelt = pieces.iter().map(|(character, way)| match way % 4 {
                0 => format!("&#{};", u32::from(*character)),
                1 => format!("&#x{:X};", u32::from(*character)),
                2 => format!("<![CDATA[{character}]]>"),
                _ => quick_xml::escape::escape(character.to_string()).into_owned(),
            });
            let xml = format!("<Delete><Object><Key>{}</Key></Object></Delete>", String::from_iter(spelt));
            let delete: Delete = super::super::answers::from_xml(&plain_xml(xml.as_bytes()).unwrap()).unwrap();
            prop_assert_eq!(&delete.objects[0].key, &String::from_iter(pieces.iter().map(|it| it.0)));
        }
    }
}
