//! Looks at all members of a cluster at once: their status, their metrics and their clocks. It
//! needs no leader, and no more than one member that responds.

use crate::detcdctl::connect_failure::ConnectFailure;
use crate::detcdctl::failure::{Result, with_timeout};
use crate::detcdctl::metrics::Metrics;
use crate::detcdctl::options::Options;
use detcd_client::{Client, Connector, StatusPage};
use detcd_proto::etcdserverpb::{Member, MemberListRequest, StatusRequest, StatusResponse};
use futures::future::{join_all, join3};
use std::collections::BTreeSet;
use std::pin::pin;
use std::time::{Duration, SystemTime};
use tokio::time::timeout;

/// A slower response says too little about the member's clock.
const CLOCK_RESPONSE_MAX: Duration = Duration::from_secs(1);
/// The page is much shorter.
const VERSION_BYTES_MAX: usize = 1 << 12;

/// One member as it was seen, or an endpoint at which none was found.
pub(crate) struct Seen {
    pub(crate) address: String,
    /// From the list of members; unknown if no member could be asked for it.
    pub(crate) member: Option<Member>,
    /// Its responses by gRPC, or the reason why there are none.
    pub(crate) responses: std::result::Result<Responses, Unreached>,
    /// These two need no login and no leader, so they may be there without the responses.
    pub(crate) page: Option<StatusPage>,
    pub(crate) metrics: Option<Metrics>,
    /// detcd's own version, with its commit since 0.3.0. etcd has none.
    pub(crate) version: Option<String>,
    /// How far the member's clock is ahead of the clock here, in seconds.
    pub(crate) clock_ahead: Option<f64>,
}

pub(crate) struct Responses {
    pub(crate) status: StatusResponse,
    pub(crate) members: Vec<Member>,
    pub(crate) is_secure: bool,
}

/// Why a member gave no responses.
#[derive(Debug)]
pub(crate) struct Unreached {
    pub(crate) failure: ConnectFailure,
    pub(crate) text: String,
}

impl Seen {
    /// An address about which nothing is known.
    pub(crate) fn unreached(address: &str, failure: ConnectFailure, text: &str) -> Seen {
        Seen {
            address: address.to_string(),
            member: None,
            responses: Err(Unreached { failure, text: text.to_string() }),
            page: None,
            metrics: None,
            version: None,
            clock_ahead: None,
        }
    }

    pub(crate) fn name(&self) -> &str {
        let listed = self.member.iter().map(|member| &member.name);
        let mut names = listed.chain(self.page.iter().map(|page| &page.name));
        names.find(|name| !name.is_empty()).unwrap_or(&self.address)
    }

    /// 0 if it is unknown.
    pub(crate) fn id(&self) -> u64 {
        self.member.as_ref().map(|member| member.id).or(self.own_id()).unwrap_or(0)
    }

    /// The id that the server at this address gives itself.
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

    /// Whether it has said why it takes no calls.
    pub(crate) fn is_excused(&self) -> bool {
        self.page.as_ref().is_some_and(|page| page.refusal().is_some())
    }

    /// Its member state, such as `serving`; `None` if it shows no status page.
    pub(crate) fn state(&self) -> Option<&str> {
        self.page.as_ref().map(|page| page.state.as_str())
    }

    /// Whether its metrics or its status say that its disk is full. It may still serve reads.
    pub(crate) fn has_full_disk(&self) -> bool {
        let gauge = self.metrics.as_ref().and_then(|metrics| metrics.value("detcd_disk_full"));
        let mut errors = self.responses.iter().flat_map(|responses| &responses.status.errors);
        gauge == Some(1.0) || errors.any(|error| error.contains("disk of this member is full"))
    }

    /// What the member itself says; `None` if it says nothing, or is in no position to know.
    pub(crate) fn has_leader(&self) -> Option<bool> {
        match (&self.responses, &self.page) {
            (Ok(responses), _) => Some(responses.status.leader != 0),
            (Err(_), Some(page)) => {
                let has_left = ["removed", "stopping", "stopped"].contains(&page.state.as_str());
                let has_leader = id(&page.leader)? != 0;
                (!has_left && (has_leader || page.voters > 0)).then_some(has_leader)
            }
            (Err(_), None) => Some(self.metrics.as_ref()?.value("etcd_server_has_leader")? > 0.0),
        }
    }
}

/// Asks the given endpoints, and the members that they know of. Each member is in the result once.
///
/// # Errors
/// When the options are wrong.
pub(crate) async fn look(options: &Options) -> Result<Vec<Seen>> {
    let given = Connector::all(&options.client)?;
    let mut seen = join_all(given.iter().map(|connector| ask(connector, options))).await;
    // A member that is cut off may have an old list.
    let responses = seen.iter().filter_map(|one| one.responses.as_ref().ok());
    let responses = responses.filter(|responses| !responses.members.is_empty());
    let newest = responses.rev().max_by_key(|responses| responses.status.raft_applied_index);
    let members = newest.map(|responses| responses.members.clone()).unwrap_or_default();
    for one in &mut seen {
        let is_here = |member: &&Member| match one.own_id() {
            Some(id) => member.id == id,
            None => member.client_ur_ls.iter().any(|url| is_same_port(url, &one.address)),
        };
        one.member = members.iter().find(is_here).cloned();
    }
    let others = members.iter().filter(|member| seen.iter().all(|one| one.id() != member.id));
    let others = join_all(others.map(|member| ask_member(member, options))).await;
    seen.extend(others);
    // One member may have several addresses. One at which it responds counts.
    seen.sort_by_key(|one| (one.responses.is_err(), !one.responds()));
    let (mut ids, mut clusters) = (BTreeSet::new(), BTreeSet::new());
    seen.retain(|one| {
        let is_new_cluster = one.cluster_id().is_some_and(|id| clusters.insert(id));
        ids.insert(one.id()) || one.id() == 0 || is_new_cluster
    });
    seen.sort_by(|a, b| a.name().cmp(b.name()));
    Ok(seen)
}

/// An id of the status page; `None` if it is missing.
fn id(hex: &str) -> Option<u64> {
    u64::from_str_radix(hex, 16).ok()
}

/// Whether an endpoint means this URL. It may lack the scheme, or have the wrong one.
pub(crate) fn is_same_port(url: &str, endpoint: &str) -> bool {
    let bare = |text: &str| text.trim_end_matches('/').rsplit("://").next().map(str::to_string);
    bare(url) == bare(endpoint)
}

/// Asks a member at all its client URLs.
async fn ask_member(member: &Member, options: &Options) -> Seen {
    let asked = member.client_ur_ls.iter().map(async |url| {
        let seen = match Connector::new(url, &options.client) {
            Ok(connector) => ask(&connector, options).await,
            Err(error) => Seen::unreached(url, ConnectFailure::UnknownHost, &error.to_string()),
        };
        match seen.own_id().is_some_and(|id| id != member.id) {
            true => {
                Seen::unreached(url, ConnectFailure::OtherMember, "another member is at its URL")
            }
            false => seen,
        }
    });
    let asked = join_all(asked).await.into_iter();
    let best = asked.min_by_key(|one| (one.responses.is_err(), !one.responds()));
    let peer_urls = member.peer_ur_ls.join(",");
    let unstarted =
        || Seen::unreached(&peer_urls, ConnectFailure::NotStarted, "it has not started yet");
    Seen { member: Some(member.clone()), ..best.unwrap_or_else(unstarted) }
}

async fn ask(connector: &Connector, options: &Options) -> Seen {
    ask_again(connector, options, &mut None).await
}

/// Asks one endpoint. `client` keeps the connection and the login for the next time.
pub(crate) async fn ask_again(
    connector: &Connector,
    options: &Options,
    client: &mut Option<Client>,
) -> Seen {
    let limit = options.client.command_timeout;
    let calls = async {
        let failed = |text: String| Unreached { failure: ConnectFailure::of(&text), text };
        let called = with_timeout(limit, call(connector.address(), options, client));
        called.await.map_err(|failure| failed(failure.text))
    };
    let status = async {
        let mut page = pin!(async { timeout(limit, StatusPage::read(connector)).await.ok()? });
        let mut calls = pin!(calls);
        // A member that does not serve may hold the connection of the calls for a while.
        let (page, responses) = tokio::select! {
            biased;
            page = &mut page => (page, None),
            responses = &mut calls => (page.await, Some(responses)),
        };
        match (page.as_ref().and_then(StatusPage::refusal), responses) {
            (Some(text), _) => (Err(Unreached { failure: ConnectFailure::NotServing, text }), page),
            (None, Some(responses)) => (responses, page),
            (None, None) => (calls.await, page),
        }
    };
    let metrics = async {
        let begin = SystemTime::now();
        let metrics = timeout(limit, Metrics::read(connector)).await.ok()?.ok()?;
        Some((ahead(&metrics, begin), metrics))
    };
    let version = async { timeout(limit, version(connector)).await.ok()? };
    let ((responses, page), metrics, version) = join3(status, metrics, version).await;
    let (clock_ahead, metrics) = metrics.unzip();
    let (address, clock_ahead) = (connector.address().to_string(), clock_ahead.flatten());
    Seen { address, member: None, responses, page, metrics, version, clock_ahead }
}

/// Reads `/version`, which every release has. The status of gRPC has only the version of the API.
async fn version(connector: &Connector) -> Option<String> {
    let page = connector.get("/version", VERSION_BYTES_MAX).await.ok()?;
    let page: serde_json::Value = serde_json::from_slice(page.body()).ok()?;
    Some(page["detcd"].as_str()?.escape_default().to_string())
}

/// Makes each call once, so that its own error shows.
async fn call(address: &str, options: &Options, kept: &mut Option<Client>) -> Result<Responses> {
    let mut client = match kept.take() {
        Some(client) => client,
        None => Client::connect_once(options.client.with_endpoint(address)).await?,
    };
    let status = client.call_without_failover(StatusRequest {}).await?;
    let listed = client.call_without_failover(MemberListRequest { linearizable: false }).await;
    // A learner of etcd tells its status, and refuses the list.
    let members = match listed {
        Err(_) if status.is_learner => Vec::new(),
        listed => listed?.members,
    };
    let is_secure = kept.insert(client).connector().is_secure();
    Ok(Responses { status, members, is_secure })
}

/// Compares the member's clock with the one here. HTTP writes whole seconds, so half a second is
/// added.
fn ahead(metrics: &Metrics, begin: SystemTime) -> Option<f64> {
    let there = httpdate::parse_http_date(metrics.date.as_ref()?).ok()?;
    let there = there + Duration::from_millis(500);
    let took = SystemTime::now().duration_since(begin).ok();
    let here = begin + took.filter(|took| *took <= CLOCK_RESPONSE_MAX)? / 2;
    Some(match there.duration_since(here) {
        Ok(ahead) => ahead.as_secs_f64(),
        Err(behind) => -behind.duration().as_secs_f64(),
    })
}
