//! Chooses an endpoint by dialing several concurrently and keeping the first connection.

use crate::config::Config;
use crate::connector::Connector;
use crate::error::{DialError, Error, Result};
use crate::status_page::StatusPage;
use detcd_proto::Channel;
use futures::future::{FutureExt, select_all, select_ok};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The delay before a failed dial or request is repeated.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The timeout for fetching `/status`, which explains why a member is rejecting gRPC connections.
const STATUS_PAGE_TIMEOUT: Duration = Duration::from_millis(500);
/// The longest wait in [`dial_once`], which matters if the dial timeout is long or disabled.
const ROUND_TIMEOUT: Duration = Duration::from_secs(3);

/// Dials all endpoints until one connects. Returns its index and its connection.
pub(crate) async fn dial_any(connectors: &[Connector], config: &Config) -> (usize, Channel) {
    let dials = connectors.iter().map(|connector| redial(connector, config).boxed());
    let (channel, index, _) = select_all(dials).await;
    (index, channel)
}

/// Dials each endpoint once, except for the indexes in `skipped`. Returns the index and channel of
/// the first to connect.
pub(crate) async fn dial_once(
    connectors: &[Connector],
    skipped: &BTreeSet<usize>,
    config: &Config,
) -> Option<(usize, Channel)> {
    let mut dials = Vec::new();
    for (index, connector) in connectors.iter().enumerate() {
        if !skipped.contains(&index) {
            let dialing = dial(connector, config);
            dials.push(dialing.map(move |dialed| dialed.map(|channel| (index, channel))).boxed());
        }
    }
    if dials.is_empty() {
        return None;
    }

    let (connected, _) = timeout(ROUND_TIMEOUT, select_ok(dials)).await.ok()?.ok()?;
    Some(connected)
}

/// Dials one endpoint until it connects, and warns once of each distinct failure.
async fn redial(connector: &Connector, config: &Config) -> Channel {
    let mut reported = BTreeSet::new();
    loop {
        let failure = match dial(connector, config).await {
            Ok(channel) => return channel,
            Err(error) => format!("{}: {error}", connector.address()),
        };

        // The pause comes first, so that there is no warning if another endpoint is serving.
        sleep(RETRY_PAUSE).await;
        if reported.insert(failure.clone()) {
            (config.on_warning)(&failure);
        }
    }
}

/// Dials one endpoint. If the member is not serving clients, the error carries its stated reason.
async fn dial(connector: &Connector, config: &Config) -> Result<Channel> {
    let address = connector.address();
    let mut error = match connector.channel(config).await {
        Ok(channel) => {
            (config.on_dial)(&format!("{address}: connected"));
            return Ok(channel);
        }
        Err(error) => error,
    };

    if let Ok(Some(page)) = timeout(STATUS_PAGE_TIMEOUT, StatusPage::read(connector)).await
        && let Some(message) = page.not_serving_message()
    {
        error = Error::Dial(DialError::other(message));
    }
    (config.on_dial)(&format!("{address}: {error}"));
    Err(error)
}
