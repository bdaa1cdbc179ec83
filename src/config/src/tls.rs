//! TLS settings, with etcd's validation and error messages (`server/embed/etcd.go`,
//! `client/pkg/transport/listener.go`).
//!
//! A security flag either takes effect or is rejected. It is never silently ignored.

use crate::flags::Flags;
use crate::raw::is_blank;
use crate::url::Url;

/// The supported TLS 1.2 cipher suites, by their Go names. As in Go, TLS 1.3 suites are not
/// configurable.
pub const SUITES: [&str; 6] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
];

/// The TLS 1.3 suites, which are always enabled.
const ALWAYS_ON: [&str; 3] =
    ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];

/// The remaining suites known to Go, which are weak and unsupported.
const WEAK: [&str; 16] = [
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

/// A TLS protocol version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// RFC 5246.
    #[default]
    Tls12,
    /// RFC 8446.
    Tls13,
}

/// The TLS settings for either the client ports or the peer ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PortTls {
    /// The flag name prefix, which is empty or `peer-`.
    pub prefix: &'static str,
    /// The certificate that this server presents, or empty if there is none.
    pub cert_file: String,
    /// The private key for `cert_file`.
    pub key_file: String,
    /// The certificate for outgoing connections. If empty, `cert_file` is used.
    pub client_cert_file: String,
    /// The private key for `client_cert_file`.
    pub client_key_file: String,
    /// The CAs whose certificates are accepted.
    pub trusted_ca_file: String,
    /// The certificate revocation list; empty if there is none.
    pub crl_file: String,
    /// Whether the connecting side must present a certificate (mTLS).
    pub client_cert_auth: bool,
    /// The allowed common names, or URIs such as SPIFFE IDs. An empty list allows all.
    pub allowed_names: Vec<String>,
    /// A certificate must be valid for one of these hosts, unless the list is empty.
    pub allowed_hostnames: Vec<String>,
    /// Whether a certificate must be valid for the connection's source address.
    pub checks_address: bool,
    /// Whether to generate a certificate if none is configured.
    pub auto: bool,
}

/// The TLS settings of all ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// For the client and metrics ports.
    pub clients: PortTls,
    /// For the peer ports.
    pub members: PortTls,
    /// The allowed TLS 1.2 suites. An empty list allows all of [`SUITES`].
    pub cipher_suites: Vec<String>,
    /// The oldest allowed version.
    pub min: Version,
    /// The newest allowed version.
    pub max: Version,
    /// The validity period of generated certificates, in years.
    pub self_signed_years: u64,
}

/// An invalid TLS configuration.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    #[error("unexpected TLS version {0:?} (must be one of: TLS1.2, TLS1.3)")]
    UnknownVersion(String),
    #[error("min version ({min}) is greater than max version ({max})")]
    MinAboveMax { min: String, max: String },
    #[error("cipher suites cannot be configured when only TLS1.3 is enabled")]
    SuitesWithTls13,
    #[error("unexpected TLS cipher suite {0:?}")]
    UnknownSuite(String),
    #[error("no suite in --cipher-suites is supported; choose from {}", SUITES.join(", "))]
    NoSupportedSuite,
    #[error(
        "TLS key/cert (--cert-file, --key-file) must be provided for client url {0} with HTTPS \
         scheme"
    )]
    NoCertificateForClients(String),
    #[error(
        "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"
    )]
    NoCertificateForMetrics,
    #[error(
        "cannot listen on TLS for {0}: KeyFile and CertFile are not presented; set \
         --peer-cert-file and --peer-key-file"
    )]
    NoCertificateForPeers(String),
    #[error("selfSignedCertValidity is invalid,it should be greater than 0")]
    ZeroValidity,
    #[error(
        "--peer-auto-tls generates self-signed certificates: use it without \
         --peer-client-cert-auth and --peer-trusted-ca-file"
    )]
    SelfSignedWithAuth,
    #[error("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]")]
    IncompletePair { key: String, cert: String },
    #[error(
        "ClientKeyFile and ClientCertFile must both be present or both absent: key: {key}, cert: \
         {cert}]"
    )]
    IncompleteClientPair { key: String, cert: String },
    #[error(
        "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[{names}], \
         hostnames=[{hostnames}])"
    )]
    NamesAndHostnames { names: String, hostnames: String },
    #[error(
        "a revocation list or a list of allowed names has no effect unless client certificates \
         are required: set --{prefix}client-cert-auth and --{prefix}trusted-ca-file"
    )]
    ConditionsWithoutAuth { prefix: &'static str },
    #[error("--{prefix}client-cert-auth has no effect: no listen URL uses https")]
    AuthWithoutTls { prefix: &'static str },
}

impl Tls {
    /// Parses the TLS flags of all ports. Adds to `warnings` for settings that are ignored or
    /// risky.
    pub(crate) fn read(flags: &Flags, warnings: &mut Vec<String>) -> Result<Tls, TlsError> {
        let min = version(&flags.tls_min_version)?.unwrap_or(Version::Tls12);
        let max = version(&flags.tls_max_version)?.unwrap_or(Version::Tls13);
        if min > max {
            return Err(TlsError::MinAboveMax {
                min: flags.tls_min_version.clone(),
                max: flags.tls_max_version.clone(),
            });
        }
        let names = &flags.cipher_suites;
        if min == Version::Tls13 && !names.is_empty() {
            return Err(TlsError::SuitesWithTls13);
        }

        let mut clients = PortTls::for_clients(flags);
        let mut members = PortTls::for_members(flags);
        for (port, port_kind) in [(&mut clients, "client"), (&mut members, "peer")] {
            if port.auto && port.has_files() {
                warnings.push(format!("ignoring {port_kind} auto TLS since certs given"));
                port.auto = false;
            }
            if port.client_cert_auth && port.trusted_ca_file.is_empty() {
                warnings.push(format!(
                    "--{0}client-cert-auth without --{0}trusted-ca-file accepts certificates from \
                     any CA in the system trust store",
                    port.prefix
                ));
            }
        }

        // `None` means that only TLS 1.3 suites are listed, which turns TLS 1.2 off.
        let suites = known_suites(names, max, warnings)?;
        Ok(Tls {
            clients,
            members,
            min: if suites.is_none() { Version::Tls13 } else { min },
            cipher_suites: suites.unwrap_or_default(),
            max,
            self_signed_years: flags.self_signed_cert_validity,
        })
    }

    /// Rejects conflicting or ineffective settings.
    pub(crate) fn check(
        &self,
        clients: &[Url],
        members: &[Url],
        metrics: &[Url],
    ) -> Result<(), TlsError> {
        if let Some(url) = self.clients.url_without_certificate(clients) {
            return Err(TlsError::NoCertificateForClients(url.text.clone()));
        }
        if self.clients.url_without_certificate(metrics).is_some() {
            return Err(TlsError::NoCertificateForMetrics);
        }
        if let Some(url) = self.members.url_without_certificate(members) {
            return Err(TlsError::NoCertificateForPeers(url.text.clone()));
        }
        if (self.clients.auto || self.members.auto) && self.self_signed_years == 0 {
            return Err(TlsError::ZeroValidity);
        }

        self.clients.check(clients.iter().chain(metrics).any(Url::is_secure))?;
        self.members.check(members.iter().any(Url::is_secure))?;
        if self.members.auto && self.members.asks_for_certificates() {
            return Err(TlsError::SelfSignedWithAuth);
        }
        Ok(())
    }
}

impl PortTls {
    fn for_clients(flags: &Flags) -> PortTls {
        PortTls {
            prefix: "",
            cert_file: flags.cert_file.clone(),
            key_file: flags.key_file.clone(),
            client_cert_file: flags.client_cert_file.clone(),
            client_key_file: flags.client_key_file.clone(),
            trusted_ca_file: flags.trusted_ca_file.clone(),
            crl_file: flags.client_crl_file.clone(),
            client_cert_auth: flags.client_cert_auth,
            allowed_names: flags.client_cert_allowed_cn.clone(),
            allowed_hostnames: flags.client_cert_allowed_hostname.clone(),
            checks_address: false,
            auto: flags.auto_tls,
        }
    }

    fn for_members(flags: &Flags) -> PortTls {
        PortTls {
            prefix: "peer-",
            cert_file: flags.peer_cert_file.clone(),
            key_file: flags.peer_key_file.clone(),
            client_cert_file: flags.peer_client_cert_file.clone(),
            client_key_file: flags.peer_client_key_file.clone(),
            trusted_ca_file: flags.peer_trusted_ca_file.clone(),
            crl_file: flags.peer_crl_file.clone(),
            client_cert_auth: flags.peer_client_cert_auth,
            allowed_names: flags.peer_cert_allowed_cn.clone(),
            allowed_hostnames: flags.peer_cert_allowed_hostname.clone(),
            checks_address: !flags.peer_skip_client_san_verification,
            auto: flags.peer_auto_tls,
        }
    }

    /// The first of `urls` that needs TLS, if this port has no certificate to serve it with.
    fn url_without_certificate<'a>(&self, urls: &'a [Url]) -> Option<&'a Url> {
        if self.has_files() || self.auto {
            return None;
        }
        urls.iter().find(|url| url.is_secure())
    }

    fn has_files(&self) -> bool {
        !self.cert_file.is_empty() || !self.key_file.is_empty()
    }

    /// Whether connections must present a certificate. As in etcd, setting a CA file implies this.
    pub fn asks_for_certificates(&self) -> bool {
        self.client_cert_auth || !self.trusted_ca_file.is_empty()
    }

    /// Rejects incomplete key pairs and conflicting or ineffective certificate restrictions.
    /// `serves_tls` is whether any URL for this kind of port uses TLS.
    fn check(&self, serves_tls: bool) -> Result<(), TlsError> {
        if self.cert_file.is_empty() != self.key_file.is_empty() {
            return Err(TlsError::IncompletePair {
                key: self.key_file.clone(),
                cert: self.cert_file.clone(),
            });
        }
        if self.client_cert_file.is_empty() != self.client_key_file.is_empty() {
            return Err(TlsError::IncompleteClientPair {
                key: self.client_key_file.clone(),
                cert: self.client_cert_file.clone(),
            });
        }

        // Templates often leave these lists blank on a port without TLS, which etcd accepts.
        let is_set = |list: &[String]| !list.is_empty() && (serves_tls || !is_blank(list));
        let has_names = is_set(&self.allowed_names);
        let has_hostnames = is_set(&self.allowed_hostnames);
        if has_names && has_hostnames {
            return Err(TlsError::NamesAndHostnames {
                names: quoted(&self.allowed_names),
                hostnames: quoted(&self.allowed_hostnames),
            });
        }

        let prefix = self.prefix;
        let has_conditions = has_names || has_hostnames || !self.crl_file.is_empty();
        if has_conditions && !self.asks_for_certificates() {
            return Err(TlsError::ConditionsWithoutAuth { prefix });
        }
        if (self.client_cert_auth || has_conditions) && !serves_tls {
            return Err(TlsError::AuthWithoutTls { prefix });
        }
        Ok(())
    }

    /// Warns about each plaintext URL, on which the TLS settings have no effect. `port_kind` is
    /// `client` or `peer`.
    pub fn warnings<'a>(
        &self,
        urls: impl Iterator<Item = &'a Url>,
        port_kind: &str,
    ) -> Vec<String> {
        let mut warnings = Vec::new();
        for url in urls.filter(|url| !url.is_secure()) {
            let url = &url.text;
            if self.has_files() {
                warnings.push(format!(
                    "scheme is http or unix while key and cert files are present; ignoring key and \
                     cert files for the {port_kind} URL {url}"
                ));
            }
            if self.client_cert_auth {
                warnings.push(format!(
                    "scheme is http or unix while --{}client-cert-auth is enabled; ignoring client \
                     cert auth for the {port_kind} URL {url}",
                    self.prefix
                ));
            }
        }
        warnings
    }
}

fn version(text: &str) -> Result<Option<Version>, TlsError> {
    match text {
        "" => Ok(None),
        "TLS1.2" => Ok(Some(Version::Tls12)),
        "TLS1.3" => Ok(Some(Version::Tls13)),
        _ => Err(TlsError::UnknownVersion(text.to_string())),
    }
}

/// Returns the supported TLS 1.2 suites in `names`, omitting unsupported ones with a warning.
/// Returns `None` if the list allows only TLS 1.3 suites.
fn known_suites(
    names: &[String],
    max: Version,
    warnings: &mut Vec<String>,
) -> Result<Option<Vec<String>>, TlsError> {
    let mut known = Vec::new();
    let mut allows_tls13 = false;
    for name in names {
        // Go accepts the two ChaCha20 suites without the suffix `_SHA256`.
        let full = format!("{name}_SHA256");
        let full = if name.ends_with("_POLY1305") { &full } else { name };
        if SUITES.contains(&full.as_str()) {
            known.push(full.clone());
        } else if ALWAYS_ON.contains(&full.as_str()) {
            allows_tls13 = max == Version::Tls13;
        } else if WEAK.contains(&full.as_str()) {
            warnings.push(format!("--cipher-suites: {name} is not supported and will be ignored"));
        } else {
            return Err(TlsError::UnknownSuite(name.clone()));
        }
    }

    if names.is_empty() || !known.is_empty() {
        Ok(Some(known))
    } else if allows_tls13 {
        Ok(None)
    } else {
        Err(TlsError::NoSupportedSuite)
    }
}

/// Formats a list as Go does: `"a" "b"`.
fn quoted(list: &[String]) -> String {
    let items: Vec<String> = list.iter().map(|item| format!("{item:?}")).collect();
    items.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{Config, ConfigError};
    use crate::sources::{self, Action};

    fn config(args: &[&str]) -> Result<Config, String> {
        let args: Vec<String> = args.iter().map(|arg| arg.to_string()).collect();
        let Ok((Action::Run(given), _)) = sources::parse_args(&args) else { panic!("{args:?}") };
        Config::new(given).map_err(|error| match error {
            ConfigError::Invalid(text) | ConfigError::Usage(text) => text,
        })
    }

    const SECURE: [&str; 2] =
        ["--listen-client-urls=https://127.0.0.1:1", "--advertise-client-urls=https://127.0.0.1:1"];
    const FILES: [&str; 2] = ["--cert-file=c", "--key-file=k"];

    #[test]
    fn conflicts_are_rejected_with_etcd_messages() {
        let rejection = |args: &[&str]| config(args).unwrap_err();
        assert_eq!(
            rejection(&SECURE),
            "TLS key/cert (--cert-file, --key-file) must be provided for client url \
             https://127.0.0.1:1 with HTTPS scheme"
        );
        assert_eq!(
            rejection(&["--listen-metrics-urls=https://127.0.0.1:1"]),
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"
        );
        assert!(
            rejection(&["--listen-peer-urls=https://127.0.0.1:1"])
                .starts_with("cannot listen on TLS for https://127.0.0.1:1: KeyFile and CertFile")
        );
        assert_eq!(
            rejection(&["--cert-file=c"]),
            "KeyFile and CertFile must both be present[key: , cert: c]"
        );
        assert_eq!(
            rejection(&["--tls-min-version=TLS1.1"]),
            "unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)"
        );
        assert_eq!(
            rejection(&["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"]),
            "min version (TLS1.3) is greater than max version (TLS1.2)"
        );
        assert_eq!(
            rejection(&["--tls-min-version=TLS1.3", "--cipher-suites=x"]),
            "cipher suites cannot be configured when only TLS1.3 is enabled"
        );

        let both = ["--peer-cert-allowed-cn=a,b", "--peer-cert-allowed-hostname=c"];
        assert_eq!(
            rejection(&both),
            "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[\"a\" \"b\"], \
             hostnames=[\"c\"])"
        );
    }

    #[test]
    fn rejects_ineffective_security_flags() {
        for flag in
            ["--client-cert-auth", "--peer-client-cert-auth", "--client-cert-allowed-hostname=a"]
        {
            let rejected = config(&[flag]).unwrap_err();
            assert!(rejected.contains("has no effect"), "{flag}: {rejected}");
        }

        // A CRL takes effect once a trusted CA makes the port request client certificates.
        let without_ca = [&SECURE[..], &FILES, &["--client-crl-file=r"]].concat();
        assert!(config(&without_ca).unwrap_err().contains("has no effect"));
        let with_ca = [&without_ca[..], &["--trusted-ca-file=a"]].concat();
        let tls = config(&with_ca).unwrap().tls;
        assert!(tls.clients.asks_for_certificates() && !tls.clients.client_cert_auth);
    }

    #[test]
    fn a_url_without_tls_is_served_with_a_warning() {
        let urls = "--listen-client-urls=https://127.0.0.1:1,http://127.0.0.1:2";
        let args = [&FILES[..], &[urls, SECURE[1]]].concat();
        let warnings = config(&args).unwrap().warnings;
        assert_eq!(warnings.len(), 1);
        assert!(warnings[0].ends_with("for the client URL http://127.0.0.1:2"), "{warnings:?}");
    }

    #[test]
    fn unsupported_cipher_suites_are_omitted() {
        let suites = |list: &str| config(&[&format!("--cipher-suites={list}")]);
        let some = "TLS_RSA_WITH_AES_128_CBC_SHA,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305";
        let some = suites(some).unwrap();
        assert_eq!(some.tls.cipher_suites, ["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256"]);
        assert_eq!(some.warnings.len(), 1);

        let rejection = |list| suites(list).unwrap_err();
        assert_eq!(rejection("X"), "unexpected TLS cipher suite \"X\"");
        assert!(
            rejection("TLS_RSA_WITH_AES_128_CBC_SHA").starts_with("no suite in --cipher-suites")
        );

        let newer = suites("TLS_AES_128_GCM_SHA256").unwrap().tls;
        assert_eq!((newer.min, newer.cipher_suites.len()), (Version::Tls13, 0));
    }

    #[test]
    fn configured_certificates_take_precedence_over_auto_tls() {
        let config = config(&[&SECURE[..], &FILES, &["--auto-tls"]].concat()).unwrap();
        assert!(!config.tls.clients.auto);
        assert_eq!(config.warnings, ["ignoring client auto TLS since certs given"]);
    }
}
