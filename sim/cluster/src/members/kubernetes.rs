//! The part of Kubernetes that the pods of a StatefulSet see: the API server.

use crate::network::host_names::pod_name;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_server::{Kubernetes, KubernetesError};
use futures::future::BoxFuture;
use sim_machine::timer::sleep;
use std::time::Duration;

/// The time for a request to the API server, and again for its response.
const LATENCY: Duration = Duration::from_millis(5);

/// What the API server knows.
#[derive(Debug)]
pub struct Objects {
    pub replicas: usize,
    /// Pods below this ordinal have a PersistentVolumeClaim. Claims are retained after a
    /// scale-down.
    pub claims: usize,
    /// The number of faults that make the API server reject requests.
    pub outages: u32,
}

#[derive(Debug)]
pub struct ApiServer(Mutex<Objects>);

impl ApiServer {
    pub(super) fn new(replicas: usize) -> ApiServer {
        ApiServer(Mutex::new(Objects { replicas, claims: replicas, outages: 0 }))
    }

    pub fn objects(&self) -> MutexGuard<'_, Objects> {
        self.0.lock()
    }

    /// Responds to a request. The response may be outdated when it arrives.
    async fn get<T>(&self, read: impl FnOnce(&Objects) -> T) -> Result<T, KubernetesError> {
        sleep(LATENCY).await;
        if self.objects().outages > 0 {
            return Err(KubernetesError::Rejected("the API server is down".into()));
        }

        let response = read(&self.objects());
        sleep(LATENCY).await;
        Ok(response)
    }
}

impl Kubernetes for ApiServer {
    fn replicas<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<usize, KubernetesError>> {
        Box::pin(self.get(|objects| objects.replicas))
    }

    fn has_claim<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<bool, KubernetesError>> {
        Box::pin(self.get(move |objects| {
            (0..objects.claims).any(|pod| name == format!("data-{}", pod_name(pod)))
        }))
    }

    /// The record is always lost, so that only the check of the other volumes prevents a second
    /// cluster. A record would hide that check's bugs.
    fn recorded_cluster<'a>(
        &'a self,
        _: &'a str,
    ) -> BoxFuture<'a, Result<String, KubernetesError>> {
        Box::pin(self.get(|_| String::new()))
    }

    fn record_cluster<'a>(
        &'a self,
        _: &'a str,
        _: &'a str,
    ) -> BoxFuture<'a, Result<(), KubernetesError>> {
        Box::pin(self.get(|_| ()))
    }
}
