//! Concurrently probes every member's status, metrics and clock. Works without a leader, as long as
//! one member responds.

pub(crate) mod connect_failure;
pub(crate) mod metrics;
pub(crate) mod recordings;

use crate::detcdctl::failure::Result;
use crate::detcdctl::failure::cause::Cause;
use crate::detcdctl::options::Options;
use crate::detcdctl::probe::connect_failure::ConnectFailure;
use crate::detcdctl::probe::metrics::Metrics;
use detcd_client::{Client, Connector, Error, MemberProblem, StatusPage, WireError};
use detcd_proto::etcdserverpb::{Member, MemberListRequest, StatusRequest, StatusResponse};
use detcd_timeline::fetch::is_same_port;
use futures::future::{join_all, join3};
use std::collections::BTreeSet;
use std::pin::pin;
use std::time::{Duration, SystemTime};
use tokio::time::timeout;

/// The maximum response time for estimating a member's clock offset. A slower response would make
/// the estimate too imprecise.
const CLOCK_RESPONSE_MAX: Duration = Duration::from_secs(1);
/// The read limit for `/version`. Real responses are much shorter.
const VERSION_BYTES_MAX: usize = 1 << 12;

/// The result of probing a member, or an endpoint at which no member was found.
pub(crate) struct Probe {
    pub(crate) address: String,
    /// The member's entry in the member list, or `None` if it is not listed or the list could not
    /// be read.
    pub(crate) member: Option<Member>,
    /// The gRPC responses, or the reason there are none.
    pub(crate) responses: std::result::Result<Responses, ProbeError>,
    /// The status page and metrics need neither authentication nor a leader, so they may be
    /// available even if the gRPC requests failed.
    pub(crate) page: Option<StatusPage>,
    pub(crate) metrics: Option<Metrics>,
    /// The detcd version, which includes the commit. `None` for etcd.
    pub(crate) version: Option<String>,
    /// How far the member's clock is ahead of the local clock, in seconds.
    pub(crate) clock_ahead: Option<f64>,
}

pub(crate) struct Responses {
    pub(crate) status: StatusResponse,
    pub(crate) members: Vec<Member>,
    pub(crate) is_secure: bool,
}

/// Why a member did not respond.
#[derive(Debug)]
pub(crate) struct ProbeError {
    pub(crate) failure: ConnectFailure,
    pub(crate) text: String,
    /// The error that the member has returned, if it is a known one.
    wire_error: Option<WireError>,
}

impl ProbeError {
    fn new(failure: ConnectFailure, text: String) -> ProbeError {
        ProbeError { failure, text, wire_error: None }
    }

    /// The cause used to choose a hint if this makes a command fail.
    pub(crate) fn cause(&self) -> Cause {
        self.wire_error.clone().map_or(Cause::Connection, Cause::Server)
    }
}

impl From<Error> for ProbeError {
    fn from(error: Error) -> ProbeError {
        ProbeError {
            failure: ConnectFailure::of(&error),
            text: error.to_string(),
            wire_error: error.wire_error(),
        }
    }
}

impl Probe {
    /// Creates a probe result for an unreachable address.
    pub(crate) fn failed(address: &str, failure: ConnectFailure, text: &str) -> Probe {
        Probe {
            address: address.to_string(),
            member: None,
            responses: Err(ProbeError::new(failure, text.to_string())),
            page: None,
            metrics: None,
            version: None,
            clock_ahead: None,
        }
    }

    /// The name from the member list, or else from the status page, or else the address.
    pub(crate) fn name(&self) -> &str {
        let listed = self.member.iter().map(|member| &member.name);
        let mut names = listed.chain(self.page.iter().map(|page| &page.name));
        names.find(|name| !name.is_empty()).unwrap_or(&self.address)
    }

    /// The member ID, or 0 if it is unknown.
    pub(crate) fn id(&self) -> u64 {
        self.member.as_ref().map(|member| member.id).or(self.own_id()).unwrap_or(0)
    }

    /// The member ID reported by the server at this address.
    pub(crate) fn own_id(&self) -> Option<u64> {
        let header = self.responses.as_ref().ok().and_then(|responses| responses.status.header);
        header.map(|header| header.member_id).or_else(|| id(&self.page.as_ref()?.member_id))
    }

    pub(crate) fn cluster_id(&self) -> Option<u64> {
        let header = self.responses.as_ref().ok().and_then(|responses| responses.status.header);
        header.map(|header| header.cluster_id).or_else(|| id(&self.page.as_ref()?.cluster_id))
    }

    /// Whether a member has responded in any way.
    pub(crate) fn responds(&self) -> bool {
        self.page.is_some() || self.has_leader().is_some()
    }

    /// Whether the status page reports that the member is not serving clients.
    pub(crate) fn rejects_clients(&self) -> bool {
        self.page.as_ref().is_some_and(|page| page.not_serving_message().is_some())
    }

    /// Its member state, such as `serving`; `None` if it shows no status page.
    pub(crate) fn state(&self) -> Option<&str> {
        self.page.as_ref().map(|page| page.state.as_str())
    }

    /// Whether the member's metrics or status report a full disk. Such a member may still serve
    /// reads.
    pub(crate) fn has_full_disk(&self) -> bool {
        let gauge = self.metrics.as_ref().and_then(|metrics| metrics.value("detcd_disk_full"));
        gauge == Some(1.0) || self.reports(MemberProblem::DiskFull)
    }

    /// Whether its gRPC status lists this problem.
    pub(crate) fn reports(&self, problem: MemberProblem) -> bool {
        let Ok(responses) = &self.responses else { return false };
        responses.status.errors.iter().any(|error| MemberProblem::parse(error) == Some(problem))
    }

    /// Whether this is a probe of `member`, matching by ID if known and otherwise by address.
    fn is_of(&self, member: &Member) -> bool {
        match self.own_id() {
            Some(id) => member.id == id,
            None => member.client_ur_ls.iter().any(|url| is_same_port(url, &self.address)),
        }
    }

    /// Orders the probes of one member's addresses. The lowest rank has the most information.
    fn rank(&self) -> u8 {
        if self.responses.is_ok() {
            0
        } else if self.responds() {
            1
        } else {
            2
        }
    }

    /// Whether the member says that it has a leader. `None` if it does not respond, has not joined
    /// its cluster yet, or is leaving it.
    pub(crate) fn has_leader(&self) -> Option<bool> {
        match (&self.responses, &self.page) {
            (Ok(responses), _) => Some(responses.status.leader != 0),
            (Err(_), Some(page)) => {
                let has_left = ["removed", "stopping", "stopped"].contains(&page.state.as_str());
                let has_leader = id(&page.leader)? != 0;
                let has_joined = has_leader || page.voters > 0;
                if has_joined && !has_left { Some(has_leader) } else { None }
            }
            (Err(_), None) => Some(self.metrics.as_ref()?.value("etcd_server_has_leader")? > 0.0),
        }
    }
}

/// Probes the given endpoints and all members known to them. Each member appears once in the
/// result.
///
/// # Errors
///
/// Fails if the client options are invalid.
pub(crate) async fn probe_cluster(options: &Options) -> Result<Vec<Probe>> {
    let given = Connector::all(&options.client)?;
    let mut probes = join_all(given.iter().map(|connector| probe_once(connector, options))).await;

    let members = newest_member_list(&probes);
    for probe in &mut probes {
        probe.member = members.iter().find(|member| probe.is_of(member)).cloned();
    }

    let others = members.iter().filter(|member| probes.iter().all(|probe| probe.id() != member.id));
    let others = join_all(others.map(|member| probe_member(member, options))).await;
    probes.extend(others);

    remove_duplicates(&mut probes);
    probes.sort_by(|left, right| left.name().cmp(right.name()));
    Ok(probes)
}

/// The member list from the member with the highest applied index, since a partitioned member's may
/// be stale.
fn newest_member_list(probes: &[Probe]) -> Vec<Member> {
    let responses = probes.iter().filter_map(|probe| probe.responses.as_ref().ok());
    let responses = responses.filter(|responses| !responses.members.is_empty());
    // Iterate in reverse so that ties go to the first endpoint, since `max_by_key` returns the last
    // maximum.
    let newest = responses.rev().max_by_key(|responses| responses.status.raft_applied_index);
    newest.map(|responses| responses.members.clone()).unwrap_or_default()
}

/// Keeps only the best probe of a member that was reached at several addresses.
fn remove_duplicates(probes: &mut Vec<Probe>) {
    probes.sort_by_key(Probe::rank);

    let mut member_ids = BTreeSet::new();
    let mut cluster_ids = BTreeSet::new();
    probes.retain(|probe| {
        // A probe that reveals another cluster is kept even if its member ID is a duplicate.
        let is_new_cluster = probe.cluster_id().is_some_and(|id| cluster_ids.insert(id));
        let is_new_member = member_ids.insert(probe.id());
        let is_unidentified = probe.id() == 0;
        is_new_member || is_new_cluster || is_unidentified
    });
}

/// Parses an ID from the status page, or returns `None` if it is missing.
fn id(hex: &str) -> Option<u64> {
    u64::from_str_radix(hex, 16).ok()
}

/// Probes a member at all its client URLs, and returns the best result.
async fn probe_member(member: &Member, options: &Options) -> Probe {
    let attempts = member.client_ur_ls.iter().map(|url| probe_member_at(url, member.id, options));
    let best = join_all(attempts).await.into_iter().min_by_key(Probe::rank);

    // A member has no client URLs until its first start.
    let best = best.unwrap_or_else(|| {
        let peer_urls = member.peer_ur_ls.join(",");
        Probe::failed(&peer_urls, ConnectFailure::NotStarted, "it has not started yet")
    });
    Probe { member: Some(member.clone()), ..best }
}

/// Probes `url`. If a member other than `member_id` responds there, that counts as a failure.
async fn probe_member_at(url: &str, member_id: u64, options: &Options) -> Probe {
    let probe = match Connector::new(url, &options.client) {
        Ok(connector) => probe_once(&connector, options).await,
        Err(error) => Probe::failed(url, ConnectFailure::UnknownHost, &error.to_string()),
    };
    if probe.own_id().is_some_and(|id| id != member_id) {
        return Probe::failed(
            url,
            ConnectFailure::OtherMember,
            "another member responds at its URL",
        );
    }
    probe
}

async fn probe_once(connector: &Connector, options: &Options) -> Probe {
    probe_with_client(connector, options, &mut None).await
}

/// Probes one endpoint. `client` caches the authenticated connection for reuse.
pub(crate) async fn probe_with_client(
    connector: &Connector,
    options: &Options,
    client: &mut Option<Client>,
) -> Probe {
    let limit = options.client.command_timeout;
    let status = read_status(connector, options, client);
    let metrics = async {
        let sent_at = SystemTime::now();
        let metrics = timeout(limit, Metrics::read(connector)).await.ok()?.ok()?;
        Some((clock_ahead(&metrics, sent_at), metrics))
    };
    let version = async { timeout(limit, version(connector)).await.ok()? };
    let ((responses, page), metrics, version) = join3(status, metrics, version).await;

    let (clock_ahead, mut metrics) = metrics.unzip();
    if let (Some(metrics), Some(client)) = (&mut metrics, client) {
        // After a timeout, the clients are shown by their opaque labels.
        timeout(limit, metrics.name_clients(client)).await.ok();
    }

    Probe {
        address: connector.address().to_string(),
        member: None,
        responses,
        page,
        metrics,
        version,
        clock_ahead: clock_ahead.flatten(),
    }
}

/// Makes the gRPC calls and reads the status page, concurrently.
async fn read_status(
    connector: &Connector,
    options: &Options,
    client: &mut Option<Client>,
) -> (std::result::Result<Responses, ProbeError>, Option<StatusPage>) {
    let limit = options.client.command_timeout;
    let mut page = pin!(async { timeout(limit, StatusPage::read(connector)).await.ok()? });
    let mut calls = pin!(timeout(limit, call(connector.address(), options, client)));
    let (page, finished_calls) = tokio::select! {
        biased;
        page = &mut page => (page, None),
        responses = &mut calls => (page.await, Some(responses)),
    };

    // Requests to a member that is not serving clients may hang, so don't wait for them.
    if let Some(text) = page.as_ref().and_then(StatusPage::not_serving_message) {
        return (Err(ProbeError::new(ConnectFailure::NotServing, text)), page);
    }

    let responses = match finished_calls {
        Some(responses) => responses,
        None => calls.await,
    };
    (responses.unwrap_or(Err(Error::Timeout)).map_err(ProbeError::from), page)
}

/// Reads `/version`, which every release serves. The gRPC status reports only the API version.
async fn version(connector: &Connector) -> Option<String> {
    let page = connector.get("/version", VERSION_BYTES_MAX).await.ok()?;
    let page: serde_json::Value = serde_json::from_slice(page.body()).ok()?;
    Some(page["detcd"].as_str()?.escape_default().to_string())
}

/// Gets the status and member list. Does not retry, so that a timeout can't mask the real error.
async fn call(
    address: &str,
    options: &Options,
    kept: &mut Option<Client>,
) -> detcd_client::Result<Responses> {
    let mut client = match kept.take() {
        Some(client) => client,
        None => Client::connect_once(options.client.with_endpoint(address)).await?,
    };

    let status = client.call_without_failover(StatusRequest {}).await?;
    let listed = client.call_without_failover(MemberListRequest { linearizable: false }).await;
    // An etcd learner reports its status but rejects member list requests.
    let members = match listed {
        Err(_) if status.is_learner => Vec::new(),
        listed => listed?.members,
    };

    let is_secure = kept.insert(client).connector().is_secure();
    Ok(Responses { status, members, is_secure })
}

/// How many seconds the member's clock is ahead of the local one, based on the HTTP `Date` header.
fn clock_ahead(metrics: &Metrics, sent_at: SystemTime) -> Option<f64> {
    // The header is truncated to whole seconds, which loses half a second on average.
    let date = httpdate::parse_http_date(metrics.date.as_ref()?).ok()?;
    let remote_time = date + Duration::from_millis(500);

    let round_trip = SystemTime::now().duration_since(sent_at).ok()?;
    if round_trip > CLOCK_RESPONSE_MAX {
        return None;
    }
    let local_time = sent_at + round_trip / 2;

    Some(match remote_time.duration_since(local_time) {
        Ok(ahead) => ahead.as_secs_f64(),
        Err(behind) => -behind.duration().as_secs_f64(),
    })
}
