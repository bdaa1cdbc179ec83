//! The settings for a migration, in which this cluster continuously copies ("follows") another one,
//! the source (`docs/tutorials/switch.md`).

use crate::flags::Flags;
use crate::raw::{self, FlagError};
use crate::tls::PortTls;
use crate::url::{Url, UrlError};

/// `--follow` and the flags that belong to it. An empty text means "not set".
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Follow {
    /// Client URLs of the source; at least one.
    pub urls: Vec<Url>,
    /// The CAs of the source's certificates.
    pub trusted_ca_file: String,
    /// The certificate that is shown to the source.
    pub cert_file: String,
    /// Its private key.
    pub key_file: String,
    /// The user to log in as.
    pub user: String,
    /// The file with this user's password.
    pub password_file: String,
    /// The source's former client URLs on this machine, on which this member now listens.
    pub front_urls: Vec<Url>,
    /// Where connections to `front_urls` are forwarded while the source still serves. It is set if
    /// and only if `front_urls` is not empty.
    pub forward_url: Option<Url>,
}

/// Why `--follow` or a flag that belongs to it is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FollowError {
    #[error("--{0} needs --follow")]
    NeedsFollow(&'static str),
    #[error("--{0} and --{1} must be given together")]
    IncompletePair(&'static str, &'static str),
    #[error("--forward-url takes one URL: that of the source on this machine")]
    SeveralForwardUrls,
    #[error("{front} is forwarded to {to}, so both must have TLS, or neither")]
    MixedTls { front: String, to: String },
    #[error(
        "{0} is in --listen-front-urls: --follow and --forward-url need the private address of \
         the source"
    )]
    SourceIsFront(String),
    #[error(
        "the copy must be guarded like its source: --follow has TLS, and {url} in --{flag} has \
         none. Use https, with the source's --cert-file and --key-file"
    )]
    NoTls { url: String, flag: &'static str },
    #[error(
        "the copy must be guarded like its source: this member shows the source a certificate, \
         and asks its own clients for none. Set --client-cert-auth and the source's \
         --trusted-ca-file. If the source demands no certificate, drop --follow-cert-file and \
         --follow-key-file"
    )]
    NoClientCertAuth,
    #[error(transparent)]
    Flag(#[from] FlagError),
    #[error(transparent)]
    Url(#[from] UrlError),
}

impl Follow {
    /// Parses and checks the flags for copying another cluster, the source. Returns `None` without
    /// `--follow`.
    pub(crate) fn read(flags: &Flags, clients: &PortTls) -> Result<Option<Follow>, FollowError> {
        let urls = raw::urls("follow", &flags.follow)?;
        check_dependent_flags(flags)?;
        if urls.is_empty() {
            return Ok(None);
        }

        let front_urls = flags.listen_front_urls.clone();
        let mut forward = raw::urls("forward-url", &flags.forward_url)?;
        if forward.len() > 1 {
            return Err(FollowError::SeveralForwardUrls);
        }

        // Connections to a front URL are forwarded to the source. So both must agree on TLS, and
        // the source's URLs must not lead back to the front URL.
        for front in &front_urls {
            front.check_bindable()?;
            if let Some(to) = forward.iter().find(|to| to.is_secure() != front.is_secure()) {
                return Err(FollowError::MixedTls {
                    front: front.text.clone(),
                    to: to.text.clone(),
                });
            }
            if let Some(url) = urls.iter().chain(&forward).find(|url| reaches(url, front)) {
                return Err(FollowError::SourceIsFront(url.text.clone()));
            }
        }
        check_as_protected_as_source(flags, &urls, clients)?;

        Ok(Some(Follow {
            urls,
            trusted_ca_file: flags.follow_trusted_ca_file.clone(),
            cert_file: flags.follow_cert_file.clone(),
            key_file: flags.follow_key_file.clone(),
            user: flags.follow_user.clone(),
            password_file: flags.follow_password_file.clone(),
            front_urls,
            forward_url: forward.pop(),
        }))
    }
}

/// Checks the flags that need `--follow`, and those that come in pairs.
fn check_dependent_flags(flags: &Flags) -> Result<(), FollowError> {
    // The name of each flag, and whether it is set.
    let ca = ("follow-trusted-ca-file", !flags.follow_trusted_ca_file.is_empty());
    let cert = ("follow-cert-file", !flags.follow_cert_file.is_empty());
    let key = ("follow-key-file", !flags.follow_key_file.is_empty());
    let user = ("follow-user", !flags.follow_user.is_empty());
    let password = ("follow-password-file", !flags.follow_password_file.is_empty());
    let front = ("listen-front-urls", !flags.listen_front_urls.is_empty());
    let forward = ("forward-url", !flags.forward_url.is_empty());

    for (flag, is_set) in [ca, cert, key, user, password, front, forward] {
        if is_set && flags.follow.is_empty() {
            return Err(FollowError::NeedsFollow(flag));
        }
    }

    for ((one, has_one), (other, has_other)) in [(cert, key), (user, password), (front, forward)] {
        if has_one != has_other {
            return Err(FollowError::IncompletePair(one, other));
        }
    }
    Ok(())
}

/// Whether a connection to `url` would arrive at the socket that listens on `listener`.
fn reaches(url: &Url, listener: &Url) -> bool {
    if url.port != listener.port {
        return false;
    }
    if url.host == listener.host {
        return true;
    }

    let is_wildcard = listener.ip().is_some_and(|ip| ip.is_unspecified());
    let names_localhost = listener.host == "localhost" || url.host == "localhost";
    is_loopback(url) && (is_wildcard || (names_localhost && is_loopback(listener)))
}

fn is_loopback(url: &Url) -> bool {
    url.host == "localhost" || url.ip().is_some_and(|ip| ip.is_loopback())
}

/// Refuses client ports that are less protected than those of the source, whose data they serve.
/// If `--follow-cert-file` is set, the source is assumed to require client certificates.
fn check_as_protected_as_source(
    flags: &Flags,
    source_urls: &[Url],
    clients: &PortTls,
) -> Result<(), FollowError> {
    if !source_urls.iter().any(Url::is_secure) {
        return Ok(());
    }

    for (flag, urls) in [
        ("listen-client-urls", &flags.listen_client_urls),
        ("listen-client-http-urls", &flags.listen_client_http_urls),
        ("listen-front-urls", &flags.listen_front_urls),
    ] {
        if let Some(plain) = urls.iter().find(|url| !url.is_secure()) {
            return Err(FollowError::NoTls { url: plain.text.clone(), flag });
        }
    }

    if !flags.follow_cert_file.is_empty() && !clients.asks_for_certificates() {
        return Err(FollowError::NoClientCertAuth);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::settings::load;

    fn refusal(flags: &str) -> Option<String> {
        let flags: Vec<String> = flags.split_whitespace().map(String::from).collect();
        load(&flags, &[], |_| Ok(String::new())).err().map(|error| format!("{error:?}"))
    }

    #[test]
    fn a_copy_that_is_guarded_less_than_its_source_does_not_start() {
        let plain = "--follow=https://10.0.0.1:2379 --follow-cert-file=c --follow-key-file=k";
        assert!(refusal(plain).is_some_and(|text| text.contains("has none")));

        let encrypted = format!(
            "{plain} --cert-file=c --key-file=k --listen-client-urls=https://127.0.0.1:1 \
             --advertise-client-urls=https://127.0.0.1:1"
        );
        assert!(refusal(&encrypted).is_some_and(|text| text.contains("--client-cert-auth")));
        assert_eq!(refusal(&format!("{encrypted} --client-cert-auth --trusted-ca-file=a")), None);
    }
}
