//! Derives the desired membership from a Kubernetes StatefulSet (`--statefulset`).
//!
//! **Beta.** This is an optional add-on that has never run on a multi-machine Kubernetes cluster.
//!
//! Pods are named `SET-0`, `SET-1` and so on, and each pod's name is the first label of its host
//! name, so the replica count determines all member names and peer URLs. A pod's volume is the
//! claim `data-POD`, which survives a scale-down. The ConfigMap `SET-cluster` records the cluster's
//! ID, so that losing all volumes is not mistaken for a first installation.

use futures::future::BoxFuture;
use std::fmt::Debug;
use std::sync::Arc;

/// The maximum number of pods that become members. Claims with higher ordinals never hold data.
const PODS_MAX: usize = 9;

/// An error from a Kubernetes API request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KubernetesError {
    /// The request got no usable response.
    #[error("{url}: {reason}")]
    Request {
        /// The URL that was requested.
        url: String,
        /// What failed, for the operator.
        reason: String,
    },
    /// The response is not the requested object. Holds the API server's message, if any.
    #[error("{0}")]
    Rejected(String),
    /// The StatefulSet has this many replicas, which is implausible for a cluster.
    #[error("too many replicas: {0}")]
    TooManyReplicas(u64),
    /// The StatefulSet numbers its pods from this ordinal, so its replica count does not tell which
    /// of `SET-0`, `SET-1` and so on are surplus.
    #[error(
        "--statefulset needs pod ordinals that start at 0, but spec.ordinals.start is {0}. No \
         member is added or removed until that field is unset"
    )]
    OrdinalsStart(u64),
}

/// Why this member can't work with its StatefulSet.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StatefulSetError {
    /// This `--name` is not of the form `SET-ORDINAL`.
    #[error("--statefulset needs the pod's name in --name, such as detcd-0, not {0}")]
    NotAPodName(String),
    /// The peer URL lacks the pod's name, so the URLs of the other pods can't be derived.
    #[error(
        "--statefulset needs the pod's host name in --initial-advertise-peer-urls, such as \
         {pod}.SERVICE, not {url}"
    )]
    NotAPodUrl {
        /// The name of this pod.
        pod: String,
        /// Its advertised peer URL.
        url: String,
    },
    /// The StatefulSet's replica count could not be read.
    #[error("cannot read the replica count of StatefulSet {set}: {cause}")]
    Replicas {
        /// The name of the StatefulSet.
        set: String,
        /// How the request failed.
        cause: KubernetesError,
    },
    /// A PersistentVolumeClaim could not be read.
    #[error("cannot read the claim {claim}: {cause}")]
    Claim {
        /// The name of the claim.
        claim: String,
        /// How the request failed.
        cause: KubernetesError,
    },
    /// This pod's claim does not have the expected name, which is given.
    #[error("--statefulset needs this pod's volume in {0}")]
    NoOwnClaim(String),
    /// These claims may belong to an existing cluster, so bootstrapping a new one is unsafe.
    #[error(
        "these claims may hold cluster data: {}. Scale up to include their pods and let those \
         run, or retain their volumes and delete the claims \
         (docs/operations/helm.md#set-a-volume-aside)",
        .0.join(", ")
    )]
    MayHoldData(Vec<String>),
    /// The ConfigMap with the cluster's ID could not be read or written.
    #[error("cannot access the ConfigMap {name}, which records the cluster's ID: {cause}")]
    Record {
        /// The name of the ConfigMap.
        name: String,
        /// How the request failed.
        cause: KubernetesError,
    },
    /// A cluster has run in this StatefulSet, but no volume has its data.
    #[error(
        "the ConfigMap {name} records cluster {cluster}, but no volume has its data. Restore a \
         backup, or choose to start without keys and users \
         (docs/operations/helm.md#all-volumes-are-lost)"
    )]
    AllVolumesLost {
        /// The name of the ConfigMap.
        name: String,
        /// The recorded ID.
        cluster: String,
    },
}

/// A Kubernetes API client. Each call returns within a few seconds.
pub trait Kubernetes: Debug + Send + Sync {
    /// Reads the current `spec.replicas` of the StatefulSet `name`.
    ///
    /// # Errors
    /// Fails if the request fails, the response is not the expected object, the count is
    /// implausibly high, or the pod ordinals do not start at 0.
    fn replicas<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<usize, KubernetesError>>;

    /// Checks whether the PersistentVolumeClaim `name` currently exists.
    ///
    /// # Errors
    /// Fails if the request fails or the response is inconclusive.
    fn has_claim<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<bool, KubernetesError>>;

    /// Reads the cluster ID in the ConfigMap `name`, which is empty if none is recorded.
    ///
    /// # Errors
    /// Fails if the request fails or the ConfigMap does not exist.
    fn recorded_cluster<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<String, KubernetesError>>;

    /// Stores the cluster ID in the ConfigMap `name`.
    ///
    /// # Errors
    /// Fails if the request fails or the ConfigMap does not exist.
    fn record_cluster<'a>(
        &'a self,
        name: &'a str,
        id: &'a str,
    ) -> BoxFuture<'a, Result<(), KubernetesError>>;
}

/// The StatefulSet that this member's pod belongs to.
#[derive(Clone, Debug)]
pub struct StatefulSet {
    name: String,
    /// This pod's ordinal.
    pub ordinal: usize,
    /// This pod's peer URLs, each split into the parts before and after the ordinal.
    urls: Vec<(String, String)>,
    api: Arc<dyn Kubernetes>,
}

impl StatefulSet {
    /// Derives the StatefulSet from a pod's name and peer URLs.
    ///
    /// # Errors
    /// Returns `NotAPodName` or `NotAPodUrl` if they do not follow the StatefulSet naming scheme.
    pub fn new(
        pod: &str,
        peer_urls: &[String],
        api: Arc<dyn Kubernetes>,
    ) -> Result<StatefulSet, StatefulSetError> {
        let parsed =
            pod.rsplit_once('-').and_then(|(name, number)| Some((name, number.parse().ok()?)));
        let (name, ordinal) =
            parsed.ok_or_else(|| StatefulSetError::NotAPodName(pod.to_string()))?;

        let mut urls = Vec::new();
        for url in peer_urls {
            let Some((scheme, rest)) = url.split_once(&format!("://{name}-{ordinal}.")) else {
                return Err(StatefulSetError::NotAPodUrl {
                    pod: pod.to_string(),
                    url: url.clone(),
                });
            };
            urls.push((format!("{scheme}://{name}-"), format!(".{rest}")));
        }
        Ok(StatefulSet { name: name.to_string(), ordinal, urls, api })
    }

    /// Reads the desired replica count.
    ///
    /// # Errors
    /// Returns `Replicas` if the Kubernetes API request fails.
    pub async fn replicas(&self) -> Result<usize, StatefulSetError> {
        let count = self.api.replicas(&self.name).await;
        count.map_err(|cause| StatefulSetError::Replicas { set: self.name.clone(), cause })
    }

    /// Returns the name and peer URLs of each desired pod, starting at ordinal 0.
    ///
    /// # Errors
    /// Returns `Replicas` if the Kubernetes API request fails.
    pub async fn members(&self) -> Result<Vec<(String, Vec<String>)>, StatefulSetError> {
        let count = self.replicas().await?.min(PODS_MAX);
        Ok((0..count).map(|ordinal| self.pod(ordinal)).collect())
    }

    /// The name and the peer URLs of the pod with this ordinal.
    fn pod(&self, ordinal: usize) -> (String, Vec<String>) {
        let urls = self.urls.iter().map(|(before, after)| format!("{before}{ordinal}{after}"));
        (format!("{}-{ordinal}", self.name), urls.collect())
    }

    /// The name and peer URLs of every other pod that is desired or has left a volume behind.
    pub(crate) async fn others_with_volumes(
        &self,
    ) -> Result<Vec<(String, Vec<String>)>, StatefulSetError> {
        let replicas = self.replicas().await?;
        let mut others = Vec::new();
        for ordinal in 0..PODS_MAX {
            let (name, urls) = self.pod(ordinal);
            let claim = format!("data-{name}");
            let exists = self.api.has_claim(&claim).await;
            let exists =
                exists.map_err(|cause| StatefulSetError::Claim { claim: claim.clone(), cause })?;

            if ordinal == self.ordinal && !exists {
                return Err(StatefulSetError::NoOwnClaim(claim));
            }
            if ordinal != self.ordinal && (exists || ordinal < replicas) {
                others.push((name, urls));
            }
        }
        Ok(others)
    }

    /// Records that the cluster `id` runs in this set.
    ///
    /// # Errors
    /// Returns `Record` if the Kubernetes API request fails.
    pub async fn record_cluster(&self, id: u64) -> Result<(), StatefulSetError> {
        let name = self.record_name();
        let recorded = self.api.record_cluster(&name, &format!("{id:x}")).await;
        recorded.map_err(|cause| StatefulSetError::Record { name, cause })
    }

    /// Succeeds if no cluster has run in this set, or the operator has erased its record.
    pub(crate) async fn check_no_earlier_cluster(&self) -> Result<(), StatefulSetError> {
        let name = self.record_name();
        let recorded = self.api.recorded_cluster(&name).await;
        match recorded {
            Ok(cluster) if cluster.is_empty() => Ok(()),
            Ok(cluster) => Err(StatefulSetError::AllVolumesLost { name, cluster }),
            Err(cause) => Err(StatefulSetError::Record { name, cause }),
        }
    }

    fn record_name(&self) -> String {
        format!("{}-cluster", self.name)
    }

    /// The ordinal of the pod at these peer URLs; `None` for a member outside of this set.
    pub fn ordinal_at(&self, peer_urls: &[String]) -> Option<usize> {
        self.urls.iter().find_map(|(before, after)| {
            peer_urls
                .iter()
                .find_map(|url| url.strip_prefix(before)?.strip_suffix(after)?.parse().ok())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    /// The StatefulSet `db-1` has two replicas, and pods 0 and 8 have volume claims.
    #[derive(Debug)]
    struct FakeKubernetes;

    impl Kubernetes for FakeKubernetes {
        fn replicas<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<usize, KubernetesError>> {
            assert_eq!(name, "db-1");
            Box::pin(async { Ok(2) })
        }

        fn has_claim<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<bool, KubernetesError>> {
            Box::pin(async move { Ok(["data-db-1-0", "data-db-1-8"].contains(&name)) })
        }

        fn recorded_cluster<'a>(
            &'a self,
            _: &'a str,
        ) -> BoxFuture<'a, Result<String, KubernetesError>> {
            unreachable!("names and claims do not depend on the record")
        }

        fn record_cluster<'a>(
            &'a self,
            _: &'a str,
            _: &'a str,
        ) -> BoxFuture<'a, Result<(), KubernetesError>> {
            unreachable!("names and claims do not depend on the record")
        }
    }

    fn urls(host: &str) -> Vec<String> {
        vec![format!("https://{host}:2380")]
    }

    #[test]
    fn member_names_and_urls_are_derived_from_one_pod() {
        let set = StatefulSet::new("db-1-10", &urls("db-1-10.db-1-10.a"), Arc::new(FakeKubernetes));
        let set = set.unwrap();
        let members = [0, 1].map(|n| (format!("db-1-{n}"), urls(&format!("db-1-{n}.db-1-10.a"))));
        assert_eq!(set.members().now_or_never(), Some(Ok(members.to_vec())));
        assert_eq!((set.ordinal, set.ordinal_at(&urls("db-1-12.db-1-10.a"))), (10, Some(12)));
        for foreign in ["db-1-12.db-1-10.b", "db-1-2-12.db-1-10.a", "10.0.0.1"] {
            assert_eq!(set.ordinal_at(&urls(foreign)), None, "{foreign}");
        }
    }

    #[test]
    fn scaled_down_pod_with_a_claim_may_hold_data() {
        let others = |pod: &str| {
            let set = StatefulSet::new(pod, &urls(&format!("{pod}.a")), Arc::new(FakeKubernetes));
            set.unwrap().others_with_volumes().now_or_never().unwrap()
        };
        let names: Vec<_> = others("db-1-0").unwrap().into_iter().map(|(name, _)| name).collect();

        assert_eq!(names, ["db-1-1", "db-1-8"]);
        assert!(
            others("db-1-1").unwrap_err().to_string().contains("data-db-1-1"),
            "a running pod must have a claim with the expected name"
        );
    }

    #[test]
    fn invalid_pod_name_or_url_is_rejected() {
        let rejection = |pod, host| {
            StatefulSet::new(pod, &urls(host), Arc::new(FakeKubernetes)).unwrap_err().to_string()
        };
        assert!(rejection("db", "db.a").contains("--name"));
        assert!(rejection("db-1", "db-10.a").contains("--initial-advertise-peer-urls"));
    }
}
