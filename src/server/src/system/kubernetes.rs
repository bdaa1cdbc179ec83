//! Reads the replicas of a StatefulSet from the API server, with the service account of this pod.

use crate::startup::statefulset::Replicas;
use detcd_client::{Config, Connector};
use detcd_env::Clock;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fmt, fs};

/// Where the kubelet puts the files of the service account. It replaces the token regularly.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// How long a request may take. Each stop of a member waits for one.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The response is much shorter.
const BYTES_MAX: usize = 1 << 16;

/// The API server of the Kubernetes cluster that this process runs in.
pub(super) struct ApiServer {
    url: String,
    clock: Arc<dyn Clock>,
}

impl ApiServer {
    /// Takes its address from the variables that every pod has.
    pub(super) fn new(clock: Arc<dyn Clock>) -> Result<ApiServer, String> {
        let variable = |name| {
            env::var(name)
                .map_err(|_| format!("--statefulset works only in a pod: {name} is unset"))
        };
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let url = format!("https://{host}:{}", variable("KUBERNETES_SERVICE_PORT")?);
        Ok(ApiServer { url, clock })
    }

    async fn read_replicas(&self, name: &str) -> Result<usize, String> {
        let url = self.url.clone();
        let (connector, namespace, token) = detcd_env::spawn_blocking(move || {
            let read = |file| {
                let path = format!("{ACCOUNT}/{file}");
                fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))
            };
            let (namespace, token) = (read("namespace")?, read("token")?);
            let config = Config { cacert: format!("{ACCOUNT}/ca.crt"), ..Config::default() };
            let connector = Connector::new(&url, &config).map_err(|error| error.to_string())?;
            Ok::<_, String>((connector, namespace, token))
        })
        .await?;
        let namespace = namespace.trim();
        let path = format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{name}/scale");
        let response = connector.get_with_token(&path, Some(token.trim()), BYTES_MAX).await;
        replicas(response.map_err(|error| error.to_string())?.body())
    }
}

impl Replicas for ApiServer {
    fn count<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<usize, String>> {
        Box::pin(async move {
            let read = self.clock.within(TIMEOUT, self.read_replicas(name)).await;
            let read = read.unwrap_or_else(|| Err(format!("no response within {TIMEOUT:?}")));
            read.map_err(|why| format!("{}: {why}", self.url))
        })
    }
}

impl fmt::Debug for ApiServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}

/// The count in a `Scale` object, which leaves out a zero. A failure is a `Status` with a message.
fn replicas(body: &[u8]) -> Result<usize, String> {
    let object: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    if object["kind"] != "Scale" {
        return Err(object["message"].as_str().unwrap_or("the response is no Scale").to_string());
    }
    let count = object["spec"]["replicas"].as_u64().unwrap_or(0);
    u8::try_from(count).map(usize::from).map_err(|_| format!("{count} replicas are too many"))
}

#[cfg(test)]
mod tests {
    use super::replicas;

    #[test]
    fn only_a_scale_has_a_count() {
        assert_eq!(replicas(br#"{"kind":"Scale","spec":{"replicas":3}}"#), Ok(3));
        assert_eq!(replicas(br#"{"kind":"Scale","spec":{}}"#), Ok(0));
        assert_eq!(replicas(br#"{"kind":"Status","message":"denied"}"#), Err("denied".into()));
        assert!(replicas(b"<html>").is_err());
        assert!(replicas(br#"{"kind":"Scale","spec":{"replicas":2147483647}}"#).is_err());
    }
}
