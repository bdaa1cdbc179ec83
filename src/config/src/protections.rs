//! Rejects a configuration that is less protected than one of its ignored settings asks.
//!
//! etcd ignores misspelled keys, all but the last of duplicate keys or flags, and any flags that
//! accompany a configuration file. Many working deployments contain such settings, so they are
//! errors only if the protection that they describe is missing from the final configuration. A data
//! or WAL directory counts as a protection, because a member that ignores it starts without its
//! data.

use crate::flags::{FLAGS, Flags, Mention, Reason};
use crate::go_syntax::parse_bool;
use crate::tls::{PortTls, Tls, Version};
use crate::url::Url;
use std::path::Path;

/// Names of protective settings in the form that [`letters`] returns, each with its flag for the
/// client ports and for the peer ports.
const SPELLINGS: [(&str, [&str; 2]); 27] = [
    ("clientcertauth", ["client-cert-auth", "peer-client-cert-auth"]),
    ("certauth", ["client-cert-auth", "peer-client-cert-auth"]),
    ("trustedcafile", ["trusted-ca-file", "peer-trusted-ca-file"]),
    ("trustedca", ["trusted-ca-file", "peer-trusted-ca-file"]),
    // The name of `trusted-ca-file` before etcd 3.4.
    ("cafile", ["trusted-ca-file", "peer-trusted-ca-file"]),
    // etcdctl's name for a CA.
    ("cacert", ["trusted-ca-file", "peer-trusted-ca-file"]),
    ("cacertfile", ["trusted-ca-file", "peer-trusted-ca-file"]),
    ("certfile", ["cert-file", "peer-cert-file"]),
    ("crlfile", ["client-crl-file", "peer-crl-file"]),
    ("crl", ["client-crl-file", "peer-crl-file"]),
    ("allowedcn", ["client-cert-allowed-cn", "peer-cert-allowed-cn"]),
    ("certallowedcn", ["client-cert-allowed-cn", "peer-cert-allowed-cn"]),
    ("allowedhostname", ["client-cert-allowed-hostname", "peer-cert-allowed-hostname"]),
    ("certallowedhostname", ["client-cert-allowed-hostname", "peer-cert-allowed-hostname"]),
    ("skipclientsanverification", ["", "peer-skip-client-san-verification"]),
    ("listenclienturls", ["listen-client-urls"; 2]),
    ("listenpeerurls", ["listen-peer-urls"; 2]),
    ("listenmetricsurls", ["listen-metrics-urls"; 2]),
    ("tlsminversion", ["tls-min-version"; 2]),
    ("ciphersuites", ["cipher-suites"; 2]),
    ("hostwhitelist", ["host-whitelist"; 2]),
    ("cors", ["cors"; 2]),
    ("auditlog", ["audit-log"; 2]),
    ("datadir", ["data-dir"; 2]),
    ("datadirectory", ["data-dir"; 2]),
    ("waldir", ["wal-dir"; 2]),
    ("waldirectory", ["wal-dir"; 2]),
];

/// A name may have one typing error for this many letters.
const LETTERS_PER_TYPO: usize = 5;

/// An ignored setting whose protection is missing.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} {}, which leaves {}: set {flag} once, with that exact name, or remove the setting",
    .mention.spelling.escape_debug(),
    .mention.reason,
    consequence(.flag, .mention)
)]
pub(crate) struct MissingProtection {
    mention: Mention,
    flag: &'static str,
}

/// Describes the effect of ignoring a `mention` of `flag`.
fn consequence(flag: &str, mention: &Mention) -> String {
    match flag {
        "data-dir" | "wal-dir" => format!("the directory {:?} unused", mention.value),
        _ => "this member less protected than it asks".to_string(),
    }
}

/// Checks that the `actual` flags, which result in `tls`, provide every protection that one of the
/// `ignored` settings asks for.
pub(crate) fn check(
    actual: &Flags,
    tls: &Tls,
    ignored: &[Mention],
) -> Result<(), MissingProtection> {
    for mention in ignored {
        let flags = intended_flags(mention);
        if let Some(flag) = flags.first()
            && flags.iter().all(|flag| is_missing(actual, tls, flag, mention))
        {
            return Err(MissingProtection { mention: mention.clone(), flag });
        }
    }
    Ok(())
}

/// The lowercase letters of a name, which are the same in `a-b`, `a_b` and `aB`.
fn letters(name: &str) -> String {
    name.to_lowercase().replace(|letter: char| !letter.is_ascii_alphanumeric(), "")
}

/// The protective flags that a setting may stand for. There are two if its port is unclear.
fn intended_flags(mention: &Mention) -> Vec<&'static str> {
    let name = letters(&mention.name);
    let name = name.strip_prefix("etcd").unwrap_or(&name);
    let name = name.strip_prefix("experimental").unwrap_or(name);
    let Some([of_clients, of_peers]) = closest_spelling(name) else { return Vec::new() };

    let section = letters(&mention.section);
    if name.starts_with("peer") || section.contains("peer") {
        vec![of_peers]
    } else if section.is_empty() || section.contains("client") {
        vec![of_clients]
    } else {
        // The section may be a YAML anchor that only one port uses.
        vec![of_clients, of_peers]
    }
}

/// The flags of the spelling that is closest to `name`, unless `name` is closer to another flag.
fn closest_spelling(name: &str) -> Option<[&'static str; 2]> {
    let without_peer = name.strip_prefix("peer").unwrap_or(name);
    let forms = [without_peer, without_peer.strip_prefix("client").unwrap_or(without_peer)];
    let distance = |known: &str| forms.iter().map(|form| typo_count(form, known)).min();

    let (known, flags) = SPELLINGS.iter().min_by_key(|(known, _)| distance(known))?;
    let typos = distance(known)?;
    if typos > known.len() / LETTERS_PER_TYPO {
        return None;
    }

    // For example, `client-cert-file` is not a misspelling of `cert-file`.
    let mut others = FLAGS.iter().filter(|flag| !flags.contains(&flag.name));
    let is_other_flag = others.any(|flag| typo_count(name, &letters(flag.name)) <= typos);
    if is_other_flag { None } else { Some(*flags) }
}

/// The edit distance between two names. It is not computed for a name that is far too long.
fn typo_count(name: &str, known: &str) -> usize {
    if name.len() > 2 * known.len() { usize::MAX } else { strsim::osa_distance(name, known) }
}

/// Whether the member is less protected than it would be if `flag` had the value of `mention`.
fn is_missing(actual: &Flags, tls: &Tls, flag: &str, mention: &Mention) -> bool {
    let asked = mention.value.as_str();
    if asked.is_empty() {
        return false;
    }

    let clients = [&actual.listen_client_urls[..], &actual.listen_client_http_urls].concat();
    let clients = [&clients[..], &actual.listen_metrics_urls].concat();
    let peers = &actual.listen_peer_urls;
    let has_tls = clients.iter().chain(peers).any(Url::is_secure);
    let allows_tls12 = has_tls && tls.min < Version::Tls13;

    match flag {
        // A later flag names the listeners explicitly, as kubeadm's `extraArgs` do.
        _ if mention.reason == Reason::Repeated && mention.spelling.starts_with("--listen-") => {
            false
        }
        "listen-client-urls" => lacks_tls(&actual.listen_client_urls, asked),
        "listen-peer-urls" => lacks_tls(peers, asked),
        "listen-metrics-urls" => lacks_tls(&actual.listen_metrics_urls, asked),
        "tls-min-version" => allows_tls12 && asked == "TLS1.3",
        "cipher-suites" => allows_tls12 && allows_more(&actual.cipher_suites, asked),
        "host-whitelist" => allows_more(&actual.host_whitelist, asked),
        "cors" => {
            let origins = Vec::from_iter(actual.cors.split(',').map(String::from));
            !actual.cors.is_empty() && allows_more(&origins, asked)
        }
        "audit-log" => actual.audit_log.is_empty(),
        "data-dir" => is_unused(mention, &actual.data_dir, &actual.data_dir()),
        "wal-dir" => is_unused(mention, &actual.wal_dir, Path::new(&actual.wal_dir)),
        _ => match flag.strip_prefix("peer-") {
            Some(setting) => is_missing_on_port(&tls.members, peers, setting, asked),
            None => is_missing_on_port(&tls.clients, &clients, flag, asked),
        },
    }
}

/// Whether the member ignores the directory in `mention` by mistake. `setting` is the value of the
/// real flag, which results in the directory `used`.
fn is_unused(mention: &Mention, setting: &str, used: &Path) -> bool {
    // Service units and container images preset `ETCD_DATA_DIR`, and a YAML anchor may provide a
    // default, as may an earlier flag. A configuration that names its own directory overrides these
    // on purpose.
    let is_variable = mention.reason == Reason::BesideFile && mention.name.starts_with("ETCD_");
    let is_default = mention.reason == Reason::Repeated || !mention.section.is_empty();
    if !setting.is_empty() && (is_variable || is_default) {
        return false;
    }

    // Joining makes `a` and `./a` equal, and leaves an absolute path unchanged.
    Path::new(".").join(&mention.value) != Path::new(".").join(used)
}

/// Like [`is_missing`], for a setting of the port that listens on `urls`.
fn is_missing_on_port(port: &PortTls, urls: &[Url], setting: &str, asked: &str) -> bool {
    let has_tls = urls.iter().any(Url::is_secure);
    match setting {
        "client-cert-auth" => is_true(asked) && !(has_tls && port.asks_for_certificates()),
        "trusted-ca-file" => has_tls && port.trusted_ca_file.is_empty(),
        "cert-file" => has_tls && port.cert_file.is_empty(),
        "crl-file" | "client-crl-file" => has_tls && port.crl_file != asked,
        "cert-allowed-cn" | "client-cert-allowed-cn" => allows_more(&port.allowed_names, asked),
        "cert-allowed-hostname" | "client-cert-allowed-hostname" => {
            allows_more(&port.allowed_hostnames, asked)
        }
        "skip-client-san-verification" => has_tls && !is_true(asked) && !port.checks_address,
        _ => false,
    }
}

/// Whether a value is true in a flag or in YAML 1.1.
fn is_true(value: &str) -> bool {
    let value = value.to_lowercase();
    parse_bool(&value) == Some(true) || ["y", "yes", "on"].contains(&value.as_str())
}

/// Whether `asked` has a TLS URL, while the member listens on a plaintext URL that it lacks.
fn lacks_tls(urls: &[Url], asked: &str) -> bool {
    let asked = Url::parse_list(asked).unwrap_or_default();
    asked.iter().any(Url::is_secure)
        && urls.iter().any(|url| !url.is_secure() && !asked.contains(url))
}

/// Whether an allowlist, which allows everything if it is empty, is wider than `asked`.
fn allows_more(allowed: &[String], asked: &str) -> bool {
    let asked = Vec::from_iter(asked.split(',').map(str::trim));
    let is_asked = |entry: &String| entry.trim().is_empty() || asked.contains(&entry.trim());
    !asked.contains(&"*") && (allowed.is_empty() || !allowed.iter().all(is_asked))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_flag_is_mistaken_for_another() {
        for flag in FLAGS {
            let flags = intended_flags(&Mention::of_flag(flag.name, "a"));
            assert!(flags.is_empty() || flags == [flag.name], "{}: {flags:?}", flag.name);
        }
    }

    #[test]
    fn every_protective_flag_is_recognized_by_its_own_name() {
        for flag in SPELLINGS.iter().flat_map(|(_, flags)| flags).filter(|flag| !flag.is_empty()) {
            assert_eq!(intended_flags(&Mention::of_flag(flag, "a")), [*flag]);
        }
    }
}
