//! The members as `top` knows them. The last list is kept, so that they are still asked when the
//! given endpoints have died.

use super::rates::{Counters, Rates};
use crate::detcdctl::probe::{Seen, is_same_port};
use detcd_proto::etcdserverpb::{Member, StatusResponse};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A sample that is overdue by this much no longer counts.
const OVERDUE: Duration = Duration::from_secs(2);

pub(super) struct Members {
    given: Vec<String>,
    pause: Duration,
    list: List,
    endpoints: BTreeMap<String, Endpoint>,
}

/// The newest list of members, and the state that it came from.
#[derive(Default)]
struct List {
    members: Vec<Member>,
    cluster_id: u64,
    applied_index: u64,
}

/// The last sample of one address.
struct Endpoint {
    seen: Seen,
    at: Instant,
    sample_count: u64,
    /// The member that last responded here; 0 if none has.
    id: u64,
    responded_at: Option<Instant>,
    /// The highest commit index of the cluster that was known when this sample came.
    committed_index: u64,
    lag: u64,
    counters: Option<Counters>,
    rates: Option<Rates>,
}

/// The cluster at one moment.
pub(super) struct Cluster<'a> {
    pub(super) rows: Vec<Row<'a>>,
    /// As the responding member with the highest term names it.
    pub(super) leader_id: Option<u64>,
    /// Whether any member says that it has no leader.
    pub(super) lacks_leader: bool,
    /// Whether `rows` are the members, or only the given endpoints.
    pub(super) is_listed: bool,
}

/// A member, or a given endpoint that belongs to none.
pub(super) struct Row<'a> {
    pub(super) id: u64,
    pub(super) name: &'a str,
    /// Its current sample, or the reason why there is none.
    pub(super) sample: Result<Sample<'a>, String>,
}

pub(super) struct Sample<'a> {
    pub(super) seen: &'a Seen,
    pub(super) status: &'a StatusResponse,
    pub(super) rates: Option<Rates>,
    /// The entries that were known to be committed before it was asked, and that it has not
    /// applied. A comparison with the newest samples would count the writes in between.
    pub(super) lag: u64,
}

impl Members {
    /// `pause` is the time between two samples of an address.
    pub(super) fn new(given: Vec<String>, pause: Duration) -> Members {
        Members { given, pause, list: List::default(), endpoints: BTreeMap::new() }
    }

    pub(super) fn record(&mut self, seen: Seen, now: Instant) {
        let earlier = self.endpoints.remove(&seen.address);
        let earlier = earlier.as_ref();
        let counters = seen.metrics.as_ref().map(|metrics| Counters::of(metrics, now));
        let both = counters.as_ref().zip(earlier.and_then(|one| one.counters.as_ref()));
        self.update_list(&seen);
        let status = seen.responses.as_ref().ok().map(|responses| &responses.status);
        let own_index = status.map_or(0, |status| status.raft_index);
        let known_index = earlier.map_or(0, |one| one.committed_index).max(own_index);
        let others = self.endpoints.values().filter(|one| self.is_ours(one));
        let others = others.filter_map(|one| one.seen.responses.as_ref().ok());
        let endpoint = Endpoint {
            committed_index: others.map(|one| one.status.raft_index).fold(own_index, u64::max),
            lag: known_index.saturating_sub(status.map_or(0, |status| status.raft_applied_index)),
            at: now,
            sample_count: earlier.map_or(0, |one| one.sample_count) + 1,
            id: seen.own_id().or(earlier.map(|one| one.id)).unwrap_or(0),
            responded_at: seen.responds().then_some(now).or_else(|| earlier?.responded_at),
            rates: both.and_then(|(now, before)| now.since(before)),
            counters,
            seen,
        };
        self.endpoints.insert(endpoint.seen.address.clone(), endpoint);
        let addresses = self.addresses();
        self.endpoints.retain(|address, _| addresses.contains(address));
    }

    /// A member that is cut off may have an old list. Another cluster's list counts only once this
    /// cluster is gone, as after a restore.
    fn update_list(&mut self, seen: &Seen) {
        let (Ok(responses), Some(cluster_id)) = (&seen.responses, seen.cluster_id()) else {
            return;
        };
        let applied_index = responses.status.raft_applied_index;
        let is_newer = match cluster_id == self.list.cluster_id {
            true => applied_index >= self.list.applied_index,
            false => self.endpoints.values().all(|one| !self.is_ours(one)),
        };
        if is_newer && !responses.members.is_empty() {
            self.list = List { members: responses.members.clone(), cluster_id, applied_index };
        }
    }

    fn is_ours(&self, endpoint: &Endpoint) -> bool {
        endpoint.seen.cluster_id() == Some(self.list.cluster_id)
    }

    pub(super) fn are_listed(&self) -> bool {
        !self.list.members.is_empty()
    }

    /// The given endpoints, and the other client URLs of the members.
    pub(super) fn addresses(&self) -> Vec<String> {
        let urls = self.list.members.iter().flat_map(|member| &member.client_ur_ls);
        let others = urls.filter(|url| !self.given.iter().any(|given| is_same_port(url, given)));
        self.given.iter().chain(others).cloned().collect()
    }

    /// The addresses of the voters that respond and have a leader.
    pub(super) fn serving_addresses(&self, now: Instant) -> Vec<String> {
        let serves = |one: &&Endpoint| {
            let status = self.sample(one, now).map(|sample| sample.status);
            self.is_ours(one) && status.is_ok_and(|status| status.leader != 0 && !status.is_learner)
        };
        self.endpoints.values().filter(serves).map(|one| one.seen.address.clone()).collect()
    }

    /// Whether each address has failed, or has the two samples that rates need.
    pub(super) fn are_sampled(&self) -> bool {
        let is_done = |one: &Endpoint| one.sample_count > 1 || one.seen.responses.is_err();
        self.addresses().iter().all(|address| self.endpoints.get(address).is_some_and(is_done))
    }

    /// Each address with its error, if none takes calls.
    pub(super) fn blindness(&self) -> Option<Vec<(String, String)>> {
        let failed = |one: &Endpoint| {
            Some((one.seen.address.clone(), one.seen.responses.as_ref().err()?.text.clone()))
        };
        self.endpoints.values().map(failed).collect()
    }

    pub(super) fn view(&self, now: Instant) -> Cluster<'_> {
        let mut rows: Vec<Row<'_>> =
            self.list.members.iter().map(|member| self.member_row(member, now)).collect();
        // A sample whose calls time out comes late, and still has the member's page.
        let is_current =
            |one: &&Endpoint| one.seen.responses.is_err() || !self.is_overdue(one, now);
        let current = || self.endpoints.values().filter(is_current);
        let statuses = rows.iter().filter_map(|row| Some(row.sample.as_ref().ok()?.status));
        let led = statuses.filter(|status| status.leader != 0);
        let leader_id = led.max_by_key(|status| status.raft_term).map(|status| status.leader);
        let lacks_leader = current().any(|one| one.seen.has_leader() == Some(false));
        rows.extend(self.given.iter().filter_map(|address| self.endpoint_row(address, now)));
        Cluster { rows, leader_id, lacks_leader, is_listed: self.are_listed() }
    }

    /// Of a member's addresses, one at which it responds counts.
    fn member_row<'a>(&'a self, member: &'a Member, now: Instant) -> Row<'a> {
        let own = self.endpoints.values().filter(|one| belongs_to(one, member));
        let best = own.max_by_key(|one| (self.sample(one, now).is_ok(), one.responded_at));
        let sample = match best {
            Some(endpoint) => self.sample(endpoint, now),
            None if member.client_ur_ls.is_empty() => Err("it has not started yet".to_string()),
            None => Err("no response yet".to_string()),
        };
        let mut names = [&member.name].into_iter().chain(&member.peer_ur_ls);
        let name = names.find(|name| !name.is_empty()).map_or("", String::as_str);
        Row { id: member.id, name, sample }
    }

    /// `None` if a member's row stands for this endpoint.
    fn endpoint_row<'a>(&'a self, address: &'a str, now: Instant) -> Option<Row<'a>> {
        let Some(endpoint) = self.endpoints.get(address) else {
            let sample = Err("no response yet".to_string());
            return (!self.are_listed()).then_some(Row { id: 0, name: address, sample });
        };
        if self.list.members.iter().any(|member| belongs_to(endpoint, member)) {
            return None;
        }
        let sample = self.sample(endpoint, now).and_then(|sample| match self.are_listed() {
            true => Err("it is not a member of this cluster".to_string()),
            false => Ok(sample),
        });
        let name = if self.are_listed() { address } else { endpoint.seen.name() };
        Some(Row { id: 0, name, sample })
    }

    fn is_overdue(&self, endpoint: &Endpoint, now: Instant) -> bool {
        now - endpoint.at > self.pause + OVERDUE
    }

    fn sample<'a>(&self, endpoint: &'a Endpoint, now: Instant) -> Result<Sample<'a>, String> {
        let Endpoint { ref seen, rates, lag, responded_at, .. } = *endpoint;
        let silence = responded_at.map_or("no response".to_string(), |at| {
            format!("no response for {} s", (now - at).as_secs())
        });
        match &seen.responses {
            Ok(_) if self.is_overdue(endpoint, now) => Err(silence),
            Ok(responses) => Ok(Sample { seen, status: &responses.status, rates, lag }),
            Err(unreached) if !unreached.failure.may_be_down() && responded_at.is_none() => {
                Err(unreached.text.clone())
            }
            Err(unreached) if seen.responds() => {
                Err(without_quorum(seen).unwrap_or_else(|| unreached.text.clone()))
            }
            Err(unreached) => Err(format!("{silence}: {}", unreached.text)),
        }
    }
}

/// What a member's page says, if its calls wait for a leader, as a login does.
fn without_quorum(seen: &Seen) -> Option<String> {
    let page =
        seen.page.as_ref().filter(|_| seen.has_leader() == Some(false) && !seen.is_excused())?;
    let (connected, voters) = (page.connected_voters, page.voters);
    Some(format!("no leader, {connected} of {voters} voters in contact; a login needs a quorum"))
}

/// By the id that was last seen there; otherwise by the address, unless another server responds.
fn belongs_to(endpoint: &Endpoint, member: &Member) -> bool {
    let is_its_url = |url: &String| is_same_port(url, &endpoint.seen.address);
    endpoint.id == member.id
        || endpoint.seen.own_id().is_none() && member.client_ur_ls.iter().any(is_its_url)
}

impl Cluster<'_> {
    pub(super) fn samples(&self) -> impl Iterator<Item = &Sample<'_>> {
        self.rows.iter().filter_map(|row| row.sample.as_ref().ok())
    }
}
