//! A request head: the method, path and headers (RFC 9113, section 8).

use super::hpack::{Field, Name};
use hyper::header::{HOST, HeaderName, HeaderValue};
use hyper::{Method, Request, Version};
use std::borrow::Cow;

/// The maximum decoded size of a request's header fields, the same as for HTTP/1. This is far more
/// than an RPC needs, to allow for metadata added by proxies and tracing.
pub(crate) const HEAD_BYTES_MAX: usize = 64 << 10;

/// A request's method, path and headers. The fast path reads them directly, avoiding the cost of
/// building a `Request`.
#[derive(Debug, Default)]
pub struct Head {
    headers: Vec<(HeaderName, HeaderValue)>,
    method: Option<HeaderValue>,
    path: Option<HeaderValue>,
    /// The `:authority` field. It is not validated, because some clients send an address list, a
    /// socket path or a whole URL here.
    authority: Option<HeaderValue>,
    has_scheme: bool,
    has_headers: bool,
    is_malformed: bool,
    /// The declared length of the body.
    pub(super) length: Option<u64>,
    bytes: usize,
}

impl Head {
    /// The method, such as `POST`.
    pub fn method(&self) -> &[u8] {
        self.method.as_ref().map_or(b"", HeaderValue::as_bytes)
    }

    /// The path, including the query string.
    pub fn path(&self) -> &[u8] {
        self.path.as_ref().map_or(b"", HeaderValue::as_bytes)
    }

    /// The size of all decoded fields as HPACK counts it: with an overhead of 32 bytes each.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Iterates over the header names and values in order.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()))
    }

    /// The first value of a header.
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        self.headers().find(|(other, _)| *other == name).map(|(_, value)| value)
    }

    /// Moves the contents into a `Request`. Returns `None` if the method or path is invalid.
    pub fn take_request<B>(&mut self, body: B) -> Option<Request<B>> {
        // Parsing would drop a fragment, which a proxy may have treated as part of the path.
        if self.path().contains(&b'#') {
            return None;
        }

        let mut request = Request::new(body);
        *request.version_mut() = Version::HTTP_2;
        *request.method_mut() = Method::from_bytes(self.method.as_ref()?.as_bytes()).ok()?;
        *request.uri_mut() = self.path().try_into().ok()?;
        *request.headers_mut() = self.headers.drain(..).collect();
        if let Some(authority) = self.authority.take() {
            // `:authority` overrides `Host` (RFC 9113, section 8.3.1).
            request.headers_mut().insert(HOST, authority);
        }
        Some(request)
    }

    /// Adds the next field, unless the head is too long already.
    pub(super) fn add(&mut self, field: Cow<'_, Field>) {
        self.bytes += field.bytes;
        if self.is_too_long() {
            return;
        }

        let Field { name, value, .. } = field.into_owned();
        // Each pseudo-header may appear once, before any regular header.
        let is_valid = match (name, value) {
            (Name::Invalid, _) | (_, None) => false,
            (Name::Header(name), Some(value)) => self.add_header(name, value),
            _ if self.has_headers => false,
            (Name::Method, Some(value)) => self.method.replace(value).is_none(),
            (Name::Path, Some(value)) => self.path.replace(value).is_none(),
            (Name::Authority, Some(value)) => self.authority.replace(value).is_none(),
            (Name::Scheme, Some(_)) => !std::mem::replace(&mut self.has_scheme, true),
        };
        self.is_malformed |= !is_valid;
    }

    /// Stores a header, except `te`, which is only checked. Returns whether HTTP/2 allows it (RFC
    /// 9113, section 8.2.2).
    fn add_header(&mut self, name: HeaderName, value: HeaderValue) -> bool {
        self.has_headers = true;
        let is_allowed = match name.as_str() {
            "te" => return value == "trailers",
            "connection" | "keep-alive" | "proxy-connection" | "transfer-encoding" | "upgrade" => {
                false
            }
            "content-length" => {
                let length = value.to_str().ok().and_then(|text| text.parse().ok());
                // If the header is repeated, all its values must agree.
                length.is_some_and(|length| *self.length.get_or_insert(length) == length)
            }
            _ => true,
        };
        self.headers.push((name, value));
        is_allowed
    }

    /// Whether the client waits for a 100 (Continue) response before it sends the body (RFC 9110,
    /// section 10.1.1).
    pub(super) fn expects_continue(&self) -> bool {
        self.header("expect").is_some_and(|value| value.eq_ignore_ascii_case(b"100-continue"))
    }

    pub(super) fn is_too_long(&self) -> bool {
        self.bytes > HEAD_BYTES_MAX
    }

    pub(super) fn is_request(&self) -> bool {
        let has_path = self.path().starts_with(b"/") || self.path() == b"*";
        !self.is_malformed && self.method.is_some() && self.has_scheme && has_path
    }

    pub(super) fn is_trailers(&self) -> bool {
        let has_pseudo = self.method.is_some() || self.path.is_some() || self.authority.is_some();
        !(self.is_malformed || self.has_scheme || has_pseudo)
    }
}
