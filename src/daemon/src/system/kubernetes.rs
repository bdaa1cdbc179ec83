//! Reads a StatefulSet's replica count and persistent volume claims from the Kubernetes API server,
//! and records the cluster's ID there, using the pod's service account.

use detcd_client::{Config, Connector};
use detcd_env::{Clock, text};
use detcd_server::{Kubernetes, KubernetesError};
use futures::future::BoxFuture;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use std::{env, fmt, io};

/// Where the kubelet mounts the service account files. It rotates the token periodically.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The size limit of the token and namespace files.
const ACCOUNT_FILE_BYTES_MAX: u64 = 1 << 20;
/// The request timeout. A member that is shutting down waits for the response.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum response size. A StatefulSet includes its pod template and annotations.
const BYTES_MAX: usize = 4 << 20;
/// The key of the cluster's ID in its ConfigMap.
const CLUSTER_KEY: &str = "id";

/// An environment variable that is set in every pod is missing.
#[derive(Debug, thiserror::Error)]
#[error("--statefulset works only in a pod: {0} is unset")]
pub(super) struct NotInPod(&'static str);

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error("{path}: {error}")]
    Account { path: String, error: io::Error },
    #[error(transparent)]
    Client(#[from] detcd_client::Error),
    #[error(transparent)]
    Http(#[from] Box<dyn std::error::Error + Send + Sync>),
    #[error("no response within {TIMEOUT:?}")]
    Timeout,
}

/// The API server of the Kubernetes cluster that this process runs in.
pub(super) struct ApiServer {
    url: String,
    clock: Arc<dyn Clock>,
}

impl ApiServer {
    /// Reads the API server's address from the pod's environment variables.
    pub(super) fn new(clock: Arc<dyn Clock>) -> Result<ApiServer, NotInPod> {
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let url = format!("https://{host}:{}", variable("KUBERNETES_SERVICE_PORT")?);
        Ok(ApiServer { url, clock })
    }

    /// Fetches the object at `path` in this pod's namespace. If Kubernetes rejects the request,
    /// returns its `Status` object instead.
    async fn get(&self, group: &str, path: &str) -> Result<Value, KubernetesError> {
        self.get_or_patch(group, path, None).await
    }

    /// Like `get`, but first merges `patch` into the object, if there is one.
    async fn get_or_patch(
        &self,
        group: &str,
        path: &str,
        patch: Option<Value>,
    ) -> Result<Value, KubernetesError> {
        let read = self.clock.within(TIMEOUT, self.request(group, path, patch)).await;
        let read = read.unwrap_or(Err(RequestError::Timeout));
        read.map_err(|error| KubernetesError::Request {
            url: self.url.clone(),
            reason: error.to_string(),
        })
    }

    async fn request(
        &self,
        group: &str,
        path: &str,
        patch: Option<Value>,
    ) -> Result<Value, RequestError> {
        // The files are read for each request, because the token changes.
        let url = self.url.clone();
        let (connector, namespace, token) = detcd_env::read_in_pool(move || {
            let namespace = read_account_file("namespace")?;
            let token = read_account_file("token")?;
            let config = Config { cacert: format!("{ACCOUNT}/ca.crt"), ..Config::default() };
            let connector = Connector::new(&url, &config)?;
            Ok::<_, RequestError>((connector, namespace, token))
        })
        .await?;

        let namespace = namespace.trim();
        let path = format!("/{group}/namespaces/{namespace}/{path}");
        let token = Some(token.trim());
        let response = match patch {
            Some(patch) => {
                connector.merge_patch(&path, patch.to_string(), token, BYTES_MAX).await?
            }
            None => connector.get_with_token(&path, token, BYTES_MAX).await?,
        };
        Ok(serde_json::from_slice(response.body()).unwrap_or_default())
    }
}

impl Kubernetes for ApiServer {
    fn replicas<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<usize, KubernetesError>> {
        let path = format!("statefulsets/{name}");
        Box::pin(async move { replicas(&self.get("apis/apps/v1", &path).await?) })
    }

    fn has_claim<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<bool, KubernetesError>> {
        let path = format!("persistentvolumeclaims/{name}");
        Box::pin(async move { is_claim(&self.get("api/v1", &path).await?, name) })
    }

    fn recorded_cluster<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<String, KubernetesError>> {
        let path = format!("configmaps/{name}");
        Box::pin(async move { cluster_id(&self.get("api/v1", &path).await?) })
    }

    fn record_cluster<'a>(
        &'a self,
        name: &'a str,
        id: &'a str,
    ) -> BoxFuture<'a, Result<(), KubernetesError>> {
        let path = format!("configmaps/{name}");
        let patch = Some(json!({"data": {CLUSTER_KEY: id}}));
        Box::pin(
            async move { cluster_id(&self.get_or_patch("api/v1", &path, patch).await?).map(drop) },
        )
    }
}

impl fmt::Debug for ApiServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}

/// Reads the replica count from a `StatefulSet` object. Its `Scale` subresource is not enough,
/// because that omits the first ordinal.
fn replicas(object: &Value) -> Result<usize, KubernetesError> {
    if object["kind"] != "StatefulSet" {
        return Err(rejection(object, "Kubernetes API response is not a StatefulSet"));
    }
    if let Some(start @ 1..) = object["spec"]["ordinals"]["start"].as_u64() {
        return Err(KubernetesError::OrdinalsStart(start));
    }

    let count = object["spec"]["replicas"].as_u64().unwrap_or(0);
    u8::try_from(count).map(usize::from).map_err(|_| KubernetesError::TooManyReplicas(count))
}

/// Whether the claim `name` exists. Only a `NotFound` for this exact name counts as absent.
fn is_claim(object: &Value, name: &str) -> Result<bool, KubernetesError> {
    if object["kind"] == "PersistentVolumeClaim" {
        return Ok(true);
    }
    if object["reason"] == "NotFound" && object["details"]["name"] == name {
        return Ok(false);
    }
    Err(rejection(object, "Kubernetes API response is not a PersistentVolumeClaim"))
}

/// Reads the cluster's ID from its ConfigMap. A missing ConfigMap is an error, because it does not
/// show that no cluster has existed.
fn cluster_id(object: &Value) -> Result<String, KubernetesError> {
    if object["kind"] != "ConfigMap" {
        return Err(rejection(object, "Kubernetes API response is not a ConfigMap"));
    }
    Ok(object["data"][CLUSTER_KEY].as_str().unwrap_or_default().to_string())
}

/// Builds an error from a `Status` object's message, or from `fallback` if there is no message.
fn rejection(object: &Value, fallback: &str) -> KubernetesError {
    KubernetesError::Rejected(object["message"].as_str().unwrap_or(fallback).to_string())
}

fn variable(name: &'static str) -> Result<String, NotInPod> {
    env::var(name).map_err(|_| NotInPod(name))
}

fn read_account_file(name: &str) -> Result<String, RequestError> {
    let path = format!("{ACCOUNT}/{name}");
    let contents = text::read_file(&path, ACCOUNT_FILE_BYTES_MAX)
        .and_then(|contents| String::from_utf8(contents).map_err(io::Error::other));
    contents.map_err(|error| RequestError::Account { path, error })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_count_requires_a_statefulset() {
        assert_eq!(replicas(&json!({"kind":"StatefulSet","spec":{"replicas":3}})), Ok(3));
        assert_eq!(replicas(&json!({"kind":"StatefulSet","spec":{}})), Ok(0));
        assert_eq!(
            replicas(&json!({"kind":"Status","message":"denied"})),
            Err(KubernetesError::Rejected("denied".into()))
        );
        assert!(replicas(&Value::Null).is_err());
        assert!(replicas(&json!({"kind":"StatefulSet","spec":{"replicas":i32::MAX}})).is_err());
    }

    #[test]
    fn statefulset_whose_ordinals_do_not_start_at_zero_is_rejected() {
        let set =
            |start| json!({"kind":"StatefulSet","spec":{"replicas":3,"ordinals":{"start":start}}});
        assert_eq!(replicas(&set(0)), Ok(3));
        assert_eq!(replicas(&set(1)), Err(KubernetesError::OrdinalsStart(1)));
    }

    #[test]
    fn unreadable_volume_claim_is_not_treated_as_absent() {
        let status = |reason| json!({"kind":"Status","reason":reason,"details":{"name":"a"}});
        assert_eq!(is_claim(&json!({"kind":"PersistentVolumeClaim"}), "a"), Ok(true));
        assert_eq!(is_claim(&status("NotFound"), "a"), Ok(false));
        for unknown in [status("Forbidden"), json!({"reason":"NotFound"}), Value::Null] {
            assert!(is_claim(&unknown, "a").is_err(), "{unknown}");
        }
    }
}
