//! Controls which origins and host names may be used for plain HTTP and JSON requests (`--cors`,
//! `--host-whitelist`; etcd, `embed/serve.go`).

use detcd_config::Origins;
use detcd_config::url::Url;
use hyper::Request;
use hyper::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, HOST,
    HeaderMap, HeaderValue, ORIGIN,
};
use std::net::IpAddr;
use tonic::Status;

const HEADERS: HeaderValue = HeaderValue::from_static("accept, content-type, authorization");
const METHODS: HeaderValue = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");

/// The allowed origins and host names.
#[derive(Clone, Debug, Default)]
pub struct HostPolicy {
    allows_all_origins: bool,
    /// The origins that `--cors` lists.
    origins: Vec<String>,
    /// The host names of this server; empty allows all.
    hosts: Vec<String>,
    /// The host names in `--advertise-client-urls`.
    advertised: Vec<String>,
}

impl HostPolicy {
    /// Creates a policy that allows the given origins and host names. Empty `hosts` allow all.
    pub fn new(origins: &Origins, hosts: &[String]) -> HostPolicy {
        let listed = match origins {
            Origins::All => Vec::new(),
            Origins::Listed(urls) => urls.iter().map(origin).collect(),
        };
        let allows_all_origins = *origins == Origins::All;
        HostPolicy {
            allows_all_origins,
            origins: listed,
            hosts: hosts.to_vec(),
            advertised: Vec::new(),
        }
    }

    /// Adds the URLs that this member advertises to clients.
    pub fn advertising(self, urls: &[Url]) -> HostPolicy {
        HostPolicy { advertised: urls.iter().map(|url| url.host.clone()).collect(), ..self }
    }

    /// Returns an error message if the request's host name is not allowed. The name could belong to
    /// an attacker's site and currently resolve to this server (DNS rebinding, CVE-2018-5702).
    pub(crate) fn rejection<B>(&self, request: &Request<B>) -> Option<String> {
        let host = host(request);
        let is_host = |known: &String| without_brackets(known).eq_ignore_ascii_case(host);
        if self.hosts.is_empty() || self.hosts.iter().any(is_host) {
            return None;
        }
        Some(format!(
            "This server does not accept the host name {host:?} over plain HTTP.\n\
             To allow it, start the server with --host-whitelist {host:?}\n\
             This check protects against DNS rebinding (CVE-2018-5702).\n"
        ))
    }

    /// Like `rejection`, for the peer and metrics ports. It also allows `localhost` and IP
    /// addresses, which probes use, and which DNS rebinding cannot produce.
    pub(crate) fn rejection_by_name<B>(&self, request: &Request<B>) -> Option<String> {
        if is_fixed(host(request)) {
            return None;
        }
        self.rejection(request)
    }

    /// Returns an error if the request comes from a web page on another origin that `--cors` does
    /// not allow. The scheme is not compared, because a proxy may add or remove TLS.
    ///
    /// Without TLS, a matching `Host` does not prove that the page belongs to this server, because
    /// anyone can make a name resolve to it (DNS rebinding).
    pub(crate) fn origin_rejection<B>(
        &self,
        request: &Request<B>,
        is_secure: bool,
    ) -> Option<Status> {
        let from = request.headers().get(ORIGIN)?;
        if self.allows_all_origins || self.lists(from) {
            return None;
        }
        if !is_origin_of(from, authority(request)) {
            let text = "detcd: the request origin is not allowed by --cors";
            return Some(Status::permission_denied(text));
        }

        let host = host(request);
        let mut known = self.advertised.iter().chain(&self.hosts);
        if is_secure || is_fixed(host) || known.any(|name| name.eq_ignore_ascii_case(host)) {
            return None;
        }
        Some(Status::permission_denied(
            "detcd: without TLS, the request origin must be an IP address, localhost or an \
             advertised host, or be allowed by --cors",
        ))
    }

    /// Whether the cookies of an HTTP/1 request may authenticate it: it has no origin, this
    /// server's own, or one that `--cors` lists explicitly. `is_secure` is whether the connection
    /// uses TLS.
    pub(crate) fn is_trusted_origin(&self, headers: &HeaderMap, is_secure: bool) -> bool {
        let Some(from) = headers.get(ORIGIN) else { return true };
        let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or("");

        // Without TLS, the scheme is unknown, because a proxy may have terminated TLS.
        let has_own_scheme = !is_secure || from.as_bytes().starts_with(b"https:");
        (has_own_scheme && is_origin_of(from, host)) || self.lists(from)
    }

    fn lists(&self, from: &HeaderValue) -> bool {
        self.origins.iter().any(|known| known.as_bytes().eq_ignore_ascii_case(from.as_bytes()))
    }

    /// Adds CORS headers to a response if the origin `from` is allowed to read it.
    pub(crate) fn add_cors_headers(&self, from: Option<&HeaderValue>, headers: &mut HeaderMap) {
        let allowed = if self.allows_all_origins {
            HeaderValue::from_static("*")
        } else if let Some(from) = from
            && self.lists(from)
        {
            from.clone()
        } else {
            return;
        };

        headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, HEADERS);
        headers.insert(ACCESS_CONTROL_ALLOW_METHODS, METHODS);
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, allowed);
    }
}

/// Whether `host` is one that no web site can point at this server.
fn is_fixed(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok()
}

/// An origin as browsers send it: without the default port of its scheme.
fn origin(url: &Url) -> String {
    let default_port = if url.is_secure() { ":443" } else { ":80" };
    url.text.strip_suffix(default_port).unwrap_or(&url.text).to_string()
}

/// Whether an `Origin` header has the host and port of `authority`, under either scheme.
fn is_origin_of(from: &HeaderValue, authority: &str) -> bool {
    let from = from.to_str().unwrap_or_default();
    let (from, default_port) = match from.split_once("://") {
        Some(("http", from)) => (from, ":80"),
        Some(("https", from)) => (from, ":443"),
        _ => return false,
    };

    let from = from.strip_suffix(default_port).unwrap_or(from);
    from.eq_ignore_ascii_case(authority.strip_suffix(default_port).unwrap_or(authority))
}

/// The host and optional port that a request is addressed to.
fn authority<B>(request: &Request<B>) -> &str {
    let host_header = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    let authority = request.uri().authority().map(hyper::http::uri::Authority::as_str);

    // An absolute request target overrides `Host` (RFC 9112, section 3.2.2).
    authority.or(host_header).unwrap_or("")
}

/// The host name in a request, without the port.
fn host<B>(request: &Request<B>) -> &str {
    let host = authority(request);
    match host.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => {
            without_brackets(host)
        }
        _ => without_brackets(host),
    }
}

/// Removes the brackets around an IPv6 address.
fn without_brackets(host: &str) -> &str {
    host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy() -> HostPolicy {
        let origins = Url::parse_list("http://a.example:80,https://b.example:8443");
        let hosts = ["good.example".to_string(), "::1".to_string()];
        HostPolicy::new(&Origins::Listed(origins.unwrap()), &hosts)
    }

    #[test]
    fn host_names_match_in_any_case() {
        let request = |host: &str| {
            let builder = Request::builder().header("host", host);
            builder.header("origin", format!("http://{host}")).body(()).unwrap()
        };

        assert!(policy().origin_rejection(&request("LOCALHOST:2379"), false).is_none());
        assert_eq!(policy().rejection(&request("Good.Example")), None);
    }

    #[test]
    fn unlisted_host_is_rejected() {
        let rejected = |policy: &HostPolicy, host: &str| {
            let request = Request::builder().header("host", host).body(()).unwrap();
            policy.rejection(&request).is_some()
        };

        for (host, is_rejected) in [
            ("good.example", false),
            ("good.example:2379", false),
            ("[::1]:2379", false),
            ("bad.example", true),
            ("good.example.bad", true),
            ("", true),
        ] {
            assert_eq!(rejected(&policy(), host), is_rejected, "{host:?}");
            assert!(!rejected(&HostPolicy::default(), host));
        }
    }

    #[test]
    fn absolute_request_target_overrides_the_host_header() {
        let request = Request::get("http://bad.example/version").header("host", "good.example");
        assert!(policy().rejection(&request.body(()).unwrap()).is_some());
    }

    #[test]
    fn plaintext_page_is_not_the_same_origin_as_a_tls_port() {
        let is_known = |origin| {
            let request = Request::builder().header("host", "c.example").header("origin", origin);
            policy().is_trusted_origin(request.headers_ref().unwrap(), true)
        };
        assert!(is_known("https://c.example"));
        assert!(!is_known("http://c.example"));
    }

    #[test]
    fn http2_authority_is_the_own_origin_under_either_scheme() {
        let is_allowed = |origin| {
            let request =
                Request::post("https://c.example:2379/v3/kv/put").header("origin", origin);
            policy().origin_rejection(&request.body(()).unwrap(), true).is_none()
        };
        assert!(is_allowed("https://c.example:2379") && is_allowed("http://c.example:2379"));
        assert!(!is_allowed("https://c.example") && !is_allowed("null"));
    }

    #[test]
    fn ipv6_address_without_a_port_is_recognized() {
        let request = Request::builder().header("host", "[::1]").body(()).unwrap();
        let allowing = |host: &str| HostPolicy::new(&Origins::All, &[host.to_string()]);

        assert_eq!(allowing("::1").rejection(&request), None);
        assert_eq!(allowing("[::1]").rejection(&request), None);
        assert!(allowing("::2").rejection(&request).is_some());
        assert_eq!(allowing("::2").rejection_by_name(&request), None);
    }

    #[test]
    fn cors_headers_are_added_only_for_allowed_origins() {
        let allowed = |policy: &HostPolicy, from: Option<&'static str>| {
            let mut headers = HeaderMap::new();
            policy.add_cors_headers(from.map(HeaderValue::from_static).as_ref(), &mut headers);
            headers.get(ACCESS_CONTROL_ALLOW_ORIGIN).map(|v| v.to_str().unwrap().to_string())
        };
        let some = |text: &str| Some(text.to_string());

        assert_eq!(allowed(&policy(), Some("http://a.example")), some("http://a.example"));
        assert_eq!(
            allowed(&policy(), Some("https://b.example:8443")),
            some("https://b.example:8443")
        );

        for unlisted in [None, Some("https://a.example"), Some("https://b.example"), Some("*")] {
            assert_eq!(allowed(&policy(), unlisted), None, "{unlisted:?}");
        }
        assert_eq!(allowed(&HostPolicy::default(), Some("http://a.example")), None);
        assert_eq!(allowed(&HostPolicy::new(&Origins::All, &[]), None), some("*"));
    }
}
