//! The connections to the cluster that this one follows, through its public API.

use detcd_client::{Client, Rpc};
use detcd_env::Signal;
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use detcd_proto::etcdserverpb::{self as api, alarm_request::AlarmAction};
use detcd_proto::to_status;
use futures::future::try_join_all;
use std::collections::BTreeMap;
use std::fmt;
use tonic::Code;

/// The most parallel streams for renewing leases. etcd renews the leases of one stream one by one.
const RENEWAL_STREAMS: usize = 32;

/// Why work with the source has ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// A call to the source has failed.
    #[error("the source: {0}{advice}", advice = access_advice(.0))]
    Source(detcd_client::Error),
    /// Any other failure that may be temporary, as a text for the operator.
    #[error("{0}")]
    Other(String),
    /// The two clusters differ, and no further attempt would mend that.
    #[error("{0}")]
    Diverged(String),
}

pub(crate) type Outcome<T = ()> = Result<T, Failure>;

impl Failure {
    /// The status with which the source has refused a call.
    pub(crate) fn status(&self) -> Option<&tonic::Status> {
        match self {
            Failure::Source(detcd_client::Error::Status(status)) => Some(status),
            Failure::Source(_) | Failure::Other(_) | Failure::Diverged(_) => None,
        }
    }

    /// Whether the source has refused a call with this error.
    pub(crate) fn is(&self, error: detcd_proto::Error) -> bool {
        self.status().is_some_and(|status| status.message() == to_status(error).message())
    }

    /// Whether the source has checked the password, and refused it.
    pub(crate) fn is_denied_login(&self) -> bool {
        matches!(self, Failure::Source(detcd_client::Error::Login(_))) && !self.is_outage()
    }

    /// Whether the source does not respond, or has no quorum.
    pub(crate) fn is_outage(&self) -> bool {
        use detcd_client::Error::{Config, Dial, Login, Status, Timeout};
        match self {
            Failure::Source(Dial(_) | Timeout) => true,
            Failure::Source(Login(status) | Status(status)) => status.code() == Code::Unavailable,
            Failure::Source(Config(_)) | Failure::Other(_) | Failure::Diverged(_) => false,
        }
    }
}

/// The advice that follows an error of the source if it has denied access; otherwise empty.
fn access_advice(error: &detcd_client::Error) -> &'static str {
    match error {
        detcd_client::Error::Status(status) if detcd_proto::denies_access(status) => {
            "; --follow-user or the certificate must be root"
        }
        _ => "",
    }
}

impl From<detcd_client::Error> for Failure {
    fn from(error: detcd_client::Error) -> Failure {
        Failure::Source(error)
    }
}

impl From<tonic::Status> for Failure {
    fn from(status: tonic::Status) -> Failure {
        Failure::Source(status.into())
    }
}

impl From<detcd_proto::Error> for Failure {
    fn from(error: detcd_proto::Error) -> Failure {
        Failure::Other(format!("this cluster: {}", to_status(error).message()))
    }
}

impl From<String> for Failure {
    fn from(text: String) -> Failure {
        Failure::Other(text)
    }
}

/// How the source is reached: `--follow` and its flags.
#[derive(Clone)]
pub struct SourceConfig {
    /// The addresses and the credentials.
    pub client: detcd_client::Config,
    /// Whether this member has `--listen-front-urls`.
    pub is_in_front: bool,
}

impl fmt::Debug for SourceConfig {
    /// Leaves out the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.client.endpoints.fmt(f)
    }
}

/// Opens connections to the source, and keeps one for the short calls of all tasks.
pub(crate) struct Source {
    config: detcd_client::Config,
    pub(crate) is_in_front: bool,
    own_cluster_id: u64,
    shared: Signal<Option<Link>>,
}

impl Source {
    pub(crate) fn new(config: SourceConfig, own_cluster_id: u64) -> Source {
        Source {
            config: config.client,
            is_in_front: config.is_in_front,
            own_cluster_id,
            shared: Signal::new(None),
        }
    }

    /// Connects to a member of the source, if possible not to its leader. `cluster_id` is 0 if any
    /// other cluster will do.
    pub(crate) async fn connect(&self, cluster_id: u64) -> Outcome<Link> {
        let mut leader = None;
        let mut failure = Failure::Other("--follow is empty".into());
        for endpoint in &self.config.endpoints {
            match self.connect_to(endpoint, cluster_id).await {
                Ok(link) if link.leads => leader = Some(link),
                Ok(link) => return Ok(link),
                Err(error) => failure = error,
            }
        }
        leader.ok_or(failure)
    }

    /// Connects to one address, at which a member of the source with a leader must respond.
    pub(crate) async fn connect_to(&self, endpoint: &str, cluster_id: u64) -> Outcome<Link> {
        use detcd_client::DialError;
        use detcd_client::Error::Dial;
        let connected = Client::connect_once(self.config.with_endpoint(endpoint)).await;
        let mut client = connected.map_err(|error| match error {
            Dial(error) => Dial(DialError::new(error.kind, format!("{endpoint}: {error}"))),
            other => other,
        })?;

        let status = client.call_without_failover(api::StatusRequest {}).await?;
        let header = status.header.unwrap_or_default();
        if header.cluster_id == self.own_cluster_id {
            let text = "has the id of this cluster: it is this cluster, or the two need different \
                        values of --initial-cluster-token";
            return Err(format!("{endpoint} {text}").into());
        }
        if status.leader == 0 || status.is_learner {
            let text = format!("{endpoint} has no leader, or is a learner");
            return Err(Dial(DialError::other(text)).into());
        }

        let link = Link {
            client,
            cluster_id: if cluster_id == 0 { header.cluster_id } else { cluster_id },
            leads: status.leader == header.member_id,
            size_bytes: status.db_size,
        };
        // This fails if the member belongs to another cluster than the expected one.
        link.revision_of(status.header)?;
        Ok(link)
    }

    /// The shared connection; `None` after a failure, until `share` has opened another.
    pub(crate) fn shared(&self) -> Option<Link> {
        self.shared.get()
    }

    pub(crate) fn share(&self, link: Option<Link>) {
        self.shared.set(link);
    }
}

/// A connection to one member of the source.
#[derive(Clone)]
pub(crate) struct Link {
    pub(crate) client: Client,
    pub(crate) cluster_id: u64,
    leads: bool,
    /// The size of its database when the connection was opened.
    pub(crate) size_bytes: i64,
}

impl Link {
    pub(crate) async fn call<R: Rpc>(&mut self, request: R) -> Outcome<R::Response> {
        Ok(self.client.call_without_failover(request).await?)
    }

    /// The revision in a response, or an error if the response is from the wrong cluster. The
    /// channel reconnects by itself, so another cluster may respond at any time.
    pub(crate) fn revision_of(&self, header: Option<api::ResponseHeader>) -> Outcome<i64> {
        let api::ResponseHeader { cluster_id, revision, .. } = header.unwrap_or_default();
        if cluster_id == self.cluster_id {
            return Ok(revision);
        }
        Err(Failure::Other(format!(
            "{} is of cluster {cluster_id:x}, and the source is {:x}: --follow is wrong, or the \
             source was rebuilt (docs/runbooks/switch.md)",
            self.client.connector().address(),
            self.cluster_id
        )))
    }

    /// The revision of the source, read linearizably.
    pub(crate) async fn revision(&mut self) -> Outcome<i64> {
        let response = self.call(probe()).await?;
        self.revision_of(response.header)
    }

    /// Whether a revision that the source has reached can still be read.
    pub(crate) async fn is_readable(&mut self, revision: i64) -> Outcome<bool> {
        match self.call(api::RangeRequest { revision, serializable: true, ..probe() }).await {
            Err(failure) if failure.is(detcd_proto::Error::Compacted) => Ok(false),
            response => response.map(|_| true),
        }
    }

    /// The compact revision of the source, if it is after `known` and not after `revision`.
    pub(crate) async fn compaction(&mut self, known: i64, revision: i64) -> Outcome<Option<i64>> {
        let mut compacted = known.max(1);
        let mut readable = revision;
        if self.is_readable(compacted).await? || !self.is_readable(readable).await? {
            return Ok(None);
        }

        // etcd has no call that returns it, so do a binary search for the first readable revision.
        while readable - compacted > 1 {
            let middle = compacted.midpoint(readable);
            if self.is_readable(middle).await? {
                readable = middle;
            } else {
                compacted = middle;
            }
        }

        // Another compaction may have come in between.
        Ok(self.is_readable(readable).await?.then_some(readable))
    }

    /// Lists, raises or disarms CORRUPT. Also returns the revision: this call goes through the log
    /// of the source, and no alarm stops it.
    pub(crate) async fn alarm(
        &mut self,
        action: AlarmAction,
        member_id: u64,
    ) -> Outcome<(i64, Vec<api::AlarmMember>)> {
        let is_list = action == AlarmAction::Get;
        let alarm = if is_list { api::AlarmType::None } else { api::AlarmType::Corrupt };
        let request = api::AlarmRequest { action: action.into(), member_id, alarm: alarm.into() };
        let response = self.call(request).await?;
        Ok((self.revision_of(response.header)?, response.alarms))
    }

    /// The ids of the leases that the connected member knows.
    pub(crate) async fn leases(&mut self) -> Outcome<Vec<i64>> {
        let response = self.call(api::LeaseLeasesRequest {}).await?;
        self.revision_of(response.header)?;
        Ok(response.leases.iter().map(|lease| lease.id).collect())
    }

    /// Renews leases, without a timeout. Returns the granted TTL of those that exist, in seconds.
    pub(crate) async fn renew(&self, ids: &[i64]) -> Outcome<BTreeMap<i64, i64>> {
        let ids_per_stream = ids.len().div_ceil(RENEWAL_STREAMS).max(1);
        let mut streams = Vec::new();
        for part in ids.chunks(ids_per_stream) {
            streams.push(self.renew_on_one_stream(part.to_vec()));
        }

        let ttls = try_join_all(streams).await?.concat();
        Ok(ttls.into_iter().filter(|(_, ttl)| *ttl > 0).collect())
    }

    /// Returns the id and the TTL of each lease.
    async fn renew_on_one_stream(&self, ids: Vec<i64>) -> Outcome<Vec<(i64, i64)>> {
        let count = ids.len();
        let requests = ids.into_iter().map(|id| api::LeaseKeepAliveRequest { id });
        let request = self.client.request(futures::stream::iter(requests));
        let mut stub = LeaseClient::new(self.client.channel());
        let mut responses = stub.lease_keep_alive(request).await?.into_inner();

        let mut ttls = Vec::with_capacity(count);
        while ttls.len() < count {
            let Some(response) = responses.message().await? else {
                return Err(Failure::Other("the source has ended a stream of renewals".into()));
            };
            ttls.push((response.id, response.ttl));
        }
        Ok(ttls)
    }
}

/// The cheapest read request: it counts a single key.
fn probe() -> api::RangeRequest {
    api::RangeRequest { key: "\0".into(), count_only: true, ..Default::default() }
}
