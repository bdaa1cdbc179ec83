//! Troubleshooting hints for failed peer connections.
//!
//! The errors come from the resolver, the kernel, TLS, HTTP/2 and the peer, and have no common
//! type, so this table matches on their messages. It is only for adding a hint to a message: never
//! base a decision on it.

/// Substrings of error messages, each with its advice. The first match wins.
const ADVICE: [(&[&str], &str); 10] = [
    (
        // The glibc and musl messages.
        &["Too many open files", "No file descriptors"],
        "raise this member's open file limit (ulimit -n, LimitNOFILE)",
    ),
    (
        &["lookup "],
        "check the host name and the name servers in /etc/resolv.conf; in Kubernetes, the Service \
         needs publishNotReadyAddresses",
    ),
    (
        &["TLS handshake", "TLS on a port", "responds with TLS"],
        "one side uses http and the other https: the scheme in the member list must match the one \
         in --listen-peer-urls",
    ),
    (
        &["HTTP/2"],
        "the port must be a detcd peer port, and any proxy in between must use TCP passthrough",
    ),
    (
        &["was used from"],
        "add the member's source address to its certificate, or set \
         --peer-skip-client-san-verification",
    ),
    (&["is valid for"], "a member's certificate must include the hosts in its peer URLs"),
    (&["expired", "not valid yet", "not yet valid"], "renew the certificate, or correct the clock"),
    (
        &["certificate", "x509", "tls: "],
        "each --peer-cert-file must be signed by a CA in the --peer-trusted-ca-file of all \
         members, be valid for server and client authentication, and have an allowed name",
    ),
    (
        &["refused", "No such file"],
        "start that member, or check that its --listen-peer-urls include this address",
    ),
    (
        &["responded at this address"],
        "correct the host name or the peer URL (detcdctl member update)",
    ),
];

/// Returns the hint for an error message.
pub fn advice(error: &str) -> &'static str {
    for (substrings, advice) in ADVICE {
        if substrings.iter().any(|substring| error.contains(substring)) {
            return advice;
        }
    }
    "check the network, firewalls, and the peer's log"
}

#[cfg(test)]
mod tests {
    use super::advice;

    #[test]
    fn descriptor_exhaustion_suggests_raising_ulimit() {
        for error in [
            "Too many open files (os error 24)",
            "No file descriptors available (os error 24)",
            "lookup m1: Too many open files (os error 24)",
        ] {
            assert!(advice(error).contains("ulimit -n"), "{error}");
        }
    }
}
