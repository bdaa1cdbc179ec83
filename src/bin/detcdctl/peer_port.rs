//! Finds out for `doctor` whether a client can connect to the peer ports. Members trust whoever
//! can, so such a client may do everything, whatever its permissions are.

use crate::connector::Connector;
use crate::finding::{Finding, Severity};
use crate::options::Options;
use crate::probe::Seen;
use futures::future::join_all;

/// Tries each peer URL as this client. `is_guarded` is whether clients have to prove who they are:
/// otherwise the peer ports give them nothing more.
pub async fn open_to_clients(
    seen: &[Seen],
    options: &Options,
    is_guarded: bool,
) -> Option<Finding> {
    let members = seen.iter().filter_map(|one| one.member.as_ref());
    let urls: Vec<&String> = members.flat_map(|member| &member.peer_ur_ls).collect();
    let tried = urls.into_iter().filter(|_| is_guarded).map(async |url| {
        let served = tokio::time::timeout(options.dial_timeout, is_served(url, options)).await;
        (served == Ok(true)).then_some(url.as_str())
    });
    let open: Vec<&str> = join_all(tried).await.into_iter().flatten().collect();
    let how =
        if options.cert.is_empty() { "without a certificate" } else { "with this certificate" };
    (!open.is_empty()).then(|| Finding {
        severity: Severity::Warning,
        what: format!(
            "A client {how} may act as a member, and so read and change everything: {}.",
            open.join(", ")
        ),
        cure: "Give the members a CA of their own, and use https with --peer-trusted-ca-file on \
               the peer ports. If this is a member's certificate, run doctor with a client's.",
        page: "docs/secure.md",
    })
}

/// With TLS 1.3, a refusal comes only in place of the first response.
async fn is_served(url: &str, options: &Options) -> bool {
    const PAGE_BYTES_MAX: usize = 4096;
    let Ok(connector) = Connector::trusting_any(url, options) else { return false };
    connector.get("/version", PAGE_BYTES_MAX).await.is_ok()
}
