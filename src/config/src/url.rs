//! Parses peer and client URLs using etcd's rules (`client/pkg/types/urls.go`,
//! `server/embed/config.go`).

use core::net::{IpAddr, Ipv6Addr};

/// A URL scheme, which selects the transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scheme {
    /// TCP.
    Http,
    /// TCP with TLS.
    Https,
    /// A Unix socket.
    Unix,
    /// A Unix socket with TLS.
    Unixs,
}

/// A URL consisting of a scheme and either a host and port or a socket path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Url {
    /// The original text, with the scheme in lower case.
    pub text: String,
    /// The transport.
    pub scheme: Scheme,
    /// The host, or the socket path.
    pub host: String,
    /// The port, or 0 for a Unix socket.
    pub port: u16,
}

/// An invalid URL. Each variant includes the offending URL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    /// This URL has no scheme, or one that etcd does not know.
    #[error("URL scheme must be http, https, unix, or unixs: {0}")]
    UnknownScheme(String),
    /// This URL can't be split into a host and a port. There is no default port.
    #[error("URL address does not have the form \"host:port\": {0}")]
    NotHostAndPort(String),
    /// A host name has a forbidden character. The fields are the character and the URL.
    #[error("invalid character {0:?} in host name: {1}")]
    InvalidHost(char, String),
    /// The URL has a path or other text after the port.
    #[error("URL must not contain a path: {0}")]
    HasPath(String),
    /// A `unix` or `unixs` URL has no socket path.
    #[error("unix socket URL has no path: {0}")]
    NoSocketPath(String),
    /// A listen URL has a host name instead of an IP address.
    #[error("expected IP in URL for binding ({0})")]
    NotBindable(String),
}

impl Url {
    /// Parses `scheme://host:port` or `unix:path`.
    ///
    /// # Errors
    ///
    /// Fails if the scheme is unknown, the host, port or socket path is invalid, or anything
    /// follows the port.
    pub fn parse(text: &str) -> Result<Url, UrlError> {
        let text = text.trim();
        let (scheme, rest) = text.split_once(':').unwrap_or(("", text));

        // Go lowercases the scheme, and member IDs are derived from the resulting string.
        let lower = scheme.to_ascii_lowercase();
        let text = &format!("{lower}{}", &text[scheme.len()..]);
        let scheme = match &*lower {
            "http" if rest.starts_with("//") => Scheme::Http,
            "https" if rest.starts_with("//") => Scheme::Https,
            "unix" => return Url::socket(text, Scheme::Unix, rest),
            "unixs" => return Url::socket(text, Scheme::Unixs, rest),
            _ => {
                return Err(UrlError::UnknownScheme(text.to_string()));
            }
        };

        let rest = &rest[2..];
        let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
        let (address, path) = rest.split_at(end);
        let Some((host, port)) = split_host_port(address) else {
            return Err(UrlError::NotHostAndPort(text.to_string()));
        };
        if let Some(wrong) = host.chars().find(|char| !is_host_char(*char)) {
            return Err(UrlError::InvalidHost(wrong, text.to_string()));
        }
        let port = parse_port(port).ok_or_else(|| UrlError::NotHostAndPort(text.to_string()))?;
        if !path.is_empty() {
            return Err(UrlError::HasPath(text.to_string()));
        }
        Ok(Url { text: text.to_string(), scheme, host: host.to_string(), port })
    }

    /// `unix:///run/a.sock` has an absolute path. In `unix://a:1`, the path is `a:1` in the working
    /// directory, as in etcd.
    fn socket(text: &str, scheme: Scheme, rest: &str) -> Result<Url, UrlError> {
        let path = rest.strip_prefix("//").unwrap_or(rest);
        if path.is_empty() || path.contains('\0') {
            return Err(UrlError::NoSocketPath(text.to_string()));
        }
        Ok(Url { text: text.to_string(), scheme, host: path.to_string(), port: 0 })
    }

    /// Whether connections to this URL use TLS.
    pub fn is_secure(&self) -> bool {
        matches!(self.scheme, Scheme::Https | Scheme::Unixs)
    }

    /// The socket path, if this is a Unix socket URL.
    pub fn socket_path(&self) -> Option<&str> {
        matches!(self.scheme, Scheme::Unix | Scheme::Unixs).then_some(&self.host)
    }

    /// Parses a comma-separated list. The result is sorted and has no duplicates, as in etcd.
    ///
    /// # Errors
    ///
    /// Returns the error for the first invalid URL.
    pub fn parse_list(text: &str) -> Result<Vec<Url>, UrlError> {
        let mut urls = text.split(',').map(Url::parse).collect::<Result<Vec<Url>, _>>()?;
        urls.sort();
        urls.dedup();
        Ok(urls)
    }

    /// Checks that a server can listen on this URL. Only `localhost` and IP addresses are accepted,
    /// because a host name may later belong to another machine.
    pub(crate) fn check_bindable(&self) -> Result<(), UrlError> {
        if self.socket_path().is_some() || self.host == "localhost" || self.ip().is_some() {
            return Ok(());
        }
        Err(UrlError::NotBindable(self.text.clone()))
    }

    /// The IP address to listen on.
    pub fn ip(&self) -> Option<IpAddr> {
        if self.socket_path().is_some() {
            return None;
        }
        if self.host == "localhost" {
            return Some(IpAddr::from([127, 0, 0, 1]));
        }
        if let Ok(ip) = self.host.parse() {
            return Some(ip);
        }

        // An IPv6 address may name a zone, as in `fe80::1%eth0`.
        let without_zone = self.host.split('%').next()?;
        without_zone.parse::<Ipv6Addr>().ok().map(IpAddr::from)
    }
}

/// Whether a character is allowed in a host name or an address (RFC 3986, section 3.2.2; `:` and
/// `%` occur in IPv6 addresses). etcd accepts a few more, such as `@` and non-ASCII letters, but no
/// member could be reached at such a host.
fn is_host_char(char: char) -> bool {
    char.is_ascii_alphanumeric() || "-._~!$&'()*+,;=:%".contains(char)
}

fn parse_port(text: &str) -> Option<u16> {
    // Require digits only, because `str::parse` would also accept a sign.
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    text.parse().ok()
}

/// Splits `host:port` or `[v6]:port`.
fn split_host_port(address: &str) -> Option<(&str, &str)> {
    if let Some(rest) = address.strip_prefix('[') {
        let (host, port) = rest.split_once("]:")?;
        let is_v6 = host.split('%').next().is_some_and(|ip| ip.parse::<Ipv6Addr>().is_ok());
        return is_v6.then_some((host, port));
    }
    let (host, port) = address.rsplit_once(':')?;
    (!host.contains([':', '%'])).then_some((host, port))
}

/// Returns the original string for each URL.
pub fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(|url| url.text.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_parse_into_host_and_port() {
        let url = Url::parse(" http://10.0.0.1:2380").unwrap();
        assert_eq!((url.host.as_str(), url.port, url.is_secure()), ("10.0.0.1", 2380, false));
        assert_eq!(url.text, "http://10.0.0.1:2380");
        let v6 = Url::parse("https://[::1]:2379").unwrap();
        assert_eq!((v6.host.as_str(), v6.port, v6.is_secure()), ("::1", 2379, true));
        assert_eq!(v6.ip(), Some(IpAddr::from([0, 0, 0, 0, 0, 0, 0, 1])));
    }

    #[test]
    fn invalid_urls_are_rejected_with_a_reason() {
        let rejections = [
            ("localhost:2379", "URL scheme must be http, https, unix, or unixs: localhost:2379"),
            ("ftp://a:1", "URL scheme must be http, https, unix, or unixs: ftp://a:1"),
            ("", "URL scheme must be http, https, unix, or unixs: "),
            ("http://a", "URL address does not have the form \"host:port\": http://a"),
            ("http://a:b", "URL address does not have the form \"host:port\": http://a:b"),
            (
                "http://::1:2379",
                "URL address does not have the form \"host:port\": http://::1:2379",
            ),
            ("http://a:1/x", "URL must not contain a path: http://a:1/x"),
            ("http://a:+1", "URL address does not have the form \"host:port\": http://a:+1"),
            ("http://[a]:1", "URL address does not have the form \"host:port\": http://[a]:1"),
            ("http://a b:1", "invalid character ' ' in host name: http://a b:1"),
            ("http://a\0b:1", "invalid character '\\0' in host name: http://a\0b:1"),
            ("http://u@a:1", "invalid character '@' in host name: http://u@a:1"),
        ];
        for (text, rejection) in rejections {
            assert_eq!(Url::parse(text).unwrap_err().to_string(), rejection);
        }
        let named = Url::parse("http://example.com:2379").unwrap();

        assert_eq!(
            named.check_bindable().map_err(|error| error.to_string()),
            Err("expected IP in URL for binding (http://example.com:2379)".to_string())
        );
        assert_eq!(Url::parse("http://localhost:1").unwrap().check_bindable(), Ok(()));
    }

    #[test]
    fn unix_urls_parse_into_socket_paths() {
        let path = |text: &str| {
            let url = Url::parse(text).unwrap();
            (url.socket_path().unwrap().to_string(), url.is_secure(), url.ip())
        };
        assert_eq!(path("unix:///run/a.sock"), ("/run/a.sock".to_string(), false, None));
        assert_eq!(path("unixs:///run/a:1"), ("/run/a:1".to_string(), true, None));
        assert_eq!(path("unix://127.0.0.1:2379"), ("127.0.0.1:2379".to_string(), false, None));
        assert_eq!(path("unix:/run/a"), ("/run/a".to_string(), false, None));
        assert!(Url::parse("unix://").is_err());
    }

    #[test]
    fn lists_are_sorted() {
        let list = Url::parse_list("http://b:1,HTTP://a:1, http://b:1").unwrap();
        assert_eq!(texts(&list), ["http://a:1", "http://b:1"]);
        assert!(Url::parse_list("http://a:1,").is_err());
    }
}
