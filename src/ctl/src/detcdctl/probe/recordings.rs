//! Gets the flight recordings of a running cluster, once or continuously.

use detcd_client::{Config, Connector, DialError, DialErrorKind};
use detcd_timeline::diagnosis::{Diagnosis, diagnose};
use detcd_timeline::fetch::{Depth, FetchError, Fetched, Network, fetch};
use detcd_timeline::recording::WallMicros;
use futures::future::BoxFuture;
use hyper::StatusCode;
use std::io;
use std::time::{Duration, Instant, UNIX_EPOCH};

/// The read limit for one response. A member sends at most about 256 KiB.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// The lookback window for diagnosing the current state.
pub(crate) const RECENT: Duration = Duration::from_mins(5);
/// How long a live view waits for a member, so that one that hangs does not hold up the others.
pub(crate) const LIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The client ports of a cluster, with the user's TLS settings.
pub(crate) struct ClientPorts {
    config: Config,
    /// The per-request timeout.
    timeout: Duration,
}

impl ClientPorts {
    pub(crate) fn new(config: &Config, timeout: Duration) -> ClientPorts {
        ClientPorts { config: config.clone(), timeout }
    }

    pub(crate) async fn fetch(&self, window: Duration, depth: Depth) -> Fetched {
        fetch(self, &self.config.endpoints, window, depth).await
    }

    /// Diagnoses the last few minutes. Returns `None` if no endpoint serves a recording (as with
    /// etcd), or if the endpoints belong to different clusters.
    pub(crate) async fn diagnose(&self) -> Option<Diagnosis> {
        let fetched = self.fetch(RECENT, Depth::Memory).await;
        let is_mixed = fetched.failures.values().any(|error| *error == FetchError::OtherCluster);
        if fetched.addresses.is_empty() || is_mixed {
            return None;
        }
        Some(diagnose(&fetched.observations))
    }
}

impl Network for ClientPorts {
    fn get<'a>(
        &'a self,
        address: &'a str,
        path: &'a str,
    ) -> BoxFuture<'a, Result<String, FetchError>> {
        Box::pin(async move {
            let connector =
                Connector::new(address, &self.config).map_err(|error| classify(&error))?;
            let response =
                tokio::time::timeout(self.timeout, connector.get(path, RESPONSE_BYTES_MAX));
            let response = response.await.map_err(|_| FetchError::Timeout)?;
            let response = response.map_err(|error| classify(&*error))?;

            match response.status() {
                StatusCode::OK => Ok(String::from_utf8_lossy(response.body()).into_owned()),
                StatusCode::NOT_FOUND => Err(FetchError::NotServed),
                status => Err(FetchError::Other(status.to_string())),
            }
        })
    }

    fn now(&self) -> WallMicros {
        UNIX_EPOCH.elapsed().map_or(0, |now| now.as_micros() as u64)
    }
}

fn classify(error: &(dyn std::error::Error + 'static)) -> FetchError {
    match error.downcast_ref::<io::Error>().map(DialError::from) {
        Some(error) if error.kind == DialErrorKind::Refused => FetchError::Refused,
        Some(error) => FetchError::Other(error.text),
        None => FetchError::Other(error.to_string()),
    }
}

/// A sliding window over the recordings. It remembers the member list, so it keeps working if the
/// given endpoints fail.
pub(crate) struct LiveRecordings {
    pub(crate) ports: ClientPorts,
    window: Duration,
    depth: Depth,
    /// The latest fetch, merged with the lines from earlier ones.
    pub(crate) fetched: Fetched,
    fetched_at: Instant,
}

impl LiveRecordings {
    pub(crate) fn new(config: &Config, window: Duration, depth: Depth) -> LiveRecordings {
        let ports = ClientPorts::new(config, LIVE_TIMEOUT);
        LiveRecordings {
            ports,
            window,
            depth,
            fetched: Fetched::default(),
            fetched_at: Instant::now(),
        }
    }

    /// Fetches new data. Returns false if no member responded.
    pub(crate) async fn update(&mut self) -> bool {
        let listed = self.fetched.observations.members().iter();
        let mut endpoints = self.ports.config.endpoints.clone();
        endpoints.extend(listed.flat_map(|member| member.client_urls.clone()));

        let missed = self.fetched_at.elapsed() + 2 * LIVE_TIMEOUT;
        self.fetched_at = Instant::now();
        let mut new = fetch(&self.ports, &endpoints, missed, Depth::Memory).await;

        // Refetch the whole window when a previously unreachable member responds.
        if new.addresses.keys().any(|name| !self.fetched.addresses.contains_key(name)) {
            new = fetch(&self.ports, &endpoints, self.window, self.depth).await;
        }

        let mut observations = std::mem::take(&mut self.fetched.observations);
        observations.append(new.observations);
        let end = observations.end();
        observations.retain_window(end.saturating_sub(self.window.as_micros() as u64)..=end);
        self.fetched = Fetched { observations, ..new };
        !self.fetched.addresses.is_empty()
    }
}
