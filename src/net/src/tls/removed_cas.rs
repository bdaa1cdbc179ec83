//! Ends established connections whose CA has been removed from the trusted CA file.
//!
//! A file that is cut off between two certificates looks valid, so nothing ends until the file has
//! been stable for a while. On the peer port, new handshakes must also show that the members do
//! not need the old connections, because a truncated file must not cost the quorum.

use crate::tls::certificate::Usage;
use crate::tls::chain::Roots;
use crate::tls::checks::CertificatePolicy;
use crate::tls::dialer::MemberDialer;
use crate::tls::identity::Identity;
use detcd_env::{Clock, RateLimiter};
use std::sync::Arc;
use std::time::Duration;

/// How long the CA file must stay unchanged. This covers a file that is rewritten in place.
const STABLE_PERIOD: Duration = Duration::from_secs(5);
/// How often the connections are compared with the file.
const INTERVAL: Duration = Duration::from_millis(500);
/// The delay before failed handshakes are repeated.
const RETRY_PAUSE: Duration = Duration::from_secs(3);
/// The interval between warnings about peer connections that must stay open.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Applies removals from one port's CA file to its established connections.
pub(super) struct RemovedCas {
    pub(super) checks: Arc<CertificatePolicy>,
    /// `None` for the client ports.
    pub(super) peers: Option<Peers>,
}

/// How this member connects to its peers.
pub(super) struct Peers {
    pub(super) dialer: Arc<MemberDialer>,
    pub(super) identity: Option<Arc<Identity>>,
}

/// Why peer connections whose CA was removed must stay open.
#[derive(Debug, thiserror::Error)]
enum StillNeeded {
    #[error("the file does not verify this member's own certificate")]
    OwnCertificate,
    #[error("no new connection to {0} succeeds")]
    Peer(String),
}

impl RemovedCas {
    /// Follows the CA file, which `monitor` reloads. Completes only if the port has no such file.
    pub(super) async fn run(&self, clock: &dyn Clock) {
        let Some(file) = self.checks.file() else { return };
        let logged = RateLimiter::every(LOG_INTERVAL);
        loop {
            clock.sleep(INTERVAL).await;
            let Some(stable) = file.stable_for(STABLE_PERIOD) else { continue };
            let trusted = &stable.roots;
            let mut inbound = self.checks.inbound.in_use();
            inbound.retain(|anchor| anchor.is_missing_from(trusted));

            if let Some(peers) = &self.peers
                && let Err(cause) = peers.reconnect(trusted, !inbound.is_empty(), clock).await
            {
                if logged.allows(clock.now()).is_some() {
                    tracing::warn!(
                        "keeping peer connections whose CA is no longer in {}, because {cause}. \
                         Correct the file, renew the certificate, or remove that member \
                         (docs/reference/tls.md)",
                        file.flag()
                    );
                }
                clock.sleep(RETRY_PAUSE).await;
                continue;
            }

            for anchor in inbound {
                let ca = anchor.ca.to_string();
                tracing::info!(files = file.flag(), ca, "closing the connections of a removed CA");
                anchor.withdraw();
            }
        }
    }
}

impl Peers {
    /// Replaces each outbound connection whose CA is not `trusted`, if a new one succeeds. Returns
    /// `Ok` if inbound connections may end too, which requires a new connection to every peer: a
    /// link works as long as either side can dial.
    async fn reconnect(
        &self,
        trusted: &Roots,
        has_untrusted_inbound: bool,
        clock: &dyn Clock,
    ) -> Result<(), StillNeeded> {
        let routes = self.dialer.routes_in_use();
        let mut outbound = routes.values().flatten();
        if !has_untrusted_inbound && !outbound.any(|anchor| anchor.is_missing_from(trusted)) {
            return Ok(());
        }

        if let Some(identity) = &self.identity
            && let Some((leaf, intermediates)) = identity.chain().split_first()
        {
            let now = clock.wall().as_secs();
            let verified = trusted.verify(leaf, intermediates, Usage::Client, now);
            verified.map_err(|_| StillNeeded::OwnCertificate)?;
        }

        let mut outcome = Ok(());
        for (route, anchors) in &routes {
            if !self.dialer.accepts_new_connection(route).await {
                outcome = Err(StillNeeded::Peer(route.url.text.clone()));
                continue;
            }
            for anchor in anchors.iter().filter(|anchor| anchor.is_missing_from(trusted)) {
                tracing::info!(url = route.url.text, "replacing a connection of a removed CA");
                anchor.withdraw();
            }
        }
        outcome
    }
}
