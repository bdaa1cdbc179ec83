//! The watchers: each keeps a watch stream open for some keys, and resumes where the last one
//! broke.
//!
//! Some are plain clients. Some follow the pattern of Kubernetes: they list, watch from the
//! revision of the list, and list again after a compaction has overtaken them. Some are slow: they
//! pull events from the server's own handle, with pauses, because simulated streams never push
//! back.

use super::client::Caller;
use crate::history::Outcome;
use crate::history::streams::{Filter, Stream as Watched};
use crate::model::{Range, Request, Span};
use crate::random::SimRng;
use crate::timer;
use crate::wire;
use crate::world::harness::addresses::channel;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::nodes::WATCHER_NODES;
use detcd_proto::etcdserverpb::watch_client::WatchClient;
use detcd_proto::etcdserverpb::watch_create_request::FilterType;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use detcd_server::WatchSession;
use detcd_state::auth::Identity;
use std::time::Duration;
use tokio::sync::mpsc;

/// A stream that is silent for this long is given up, as a client's keep-alive would do.
pub(crate) const SILENCE: Duration = Duration::from_secs(3);
/// Pause before a stream is opened again.
const RETRY: Duration = Duration::from_millis(100);
/// The longest pause of a slow reader.
const SLOW_MS_MAX: u64 = 1_500;
/// Members report progress once in an election timeout. The first report after a change may be left
/// out, and clocks may be slow.
const INFORMED_ELECTIONS: u64 = 4;
/// How many of a thousand watchers wait for a revision that does not exist yet, and by how much it
/// is ahead at most.
const EARLY_PER_MILLE: u64 = 150;
const AHEAD_MAX: u64 = 60;
/// The watch id that means all watchers of a stream.
const ALL_WATCHERS: i64 = -1;

/// The kind of a watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Plain,
    /// Lists, watches from there, and lists again.
    Informer,
    /// Pulls from the server's handle, with pauses.
    Slow,
}

/// How a stream ended.
enum End {
    Broken,
    /// The requested revision is compacted; this is the compact revision.
    Compacted(i64),
    /// Every event that had to arrive is there, or the time is up.
    Finished,
}

/// Runs one watcher until the end of the run.
pub(crate) async fn run(cluster: Cluster, watcher: u64) {
    let (plan, event_log) = (cluster.plan().clone(), cluster.event_log().clone());
    let mut rng = SimRng::new(plan.seed, &format!("watcher/{watcher}"));
    let spec = WatchSpec::draw(&mut rng, plan.workload.keys);
    let kind = [Kind::Plain, Kind::Informer, Kind::Slow][rng.weighted(&[4, 3, 3])];
    // 0 means from now on.
    let mut start = rng.below(2) as i64;
    let mut early = SimRng::new(plan.seed, &format!("watcher/{watcher}/early"));
    if kind != Kind::Informer && early.chance(EARLY_PER_MILLE) {
        start = early.between(2, AHEAD_MAX) as i64;
    }
    let mut listed = kind != Kind::Informer;
    loop {
        let goal = event_log.watch_goal().get();
        // Only a member that was chosen after the faults has to deliver everything.
        let at_end = !goal.core.is_empty();
        let member = match at_end {
            false => rng.below(plan.options.members as u64) as usize,
            true => *rng.pick(&goal.core),
        };
        if !listed && let Some(revision) = list(&cluster, watcher, member, &spec.span).await {
            (start, listed) = (revision + 1, true);
        }
        let mut finished = false;
        if listed {
            let mut state = Watcher {
                watcher,
                member,
                spec: spec.clone(),
                cluster: cluster.clone(),
                start,
                watched: None,
                decoy: None,
                cancel_sent: false,
            };
            let end = state.stream(kind, at_end, &mut rng).await;
            finished = matches!(end, End::Finished) && state.watched.is_some();
            let main = state.watched.take();
            if let Some(mut watched) = main {
                start = watched.seen() + 1;
                if finished {
                    watched.owed = Some(event_log.watch_goal().get().owed);
                }
                event_log.streamed(watched);
            }
            state.decoy.take().into_iter().for_each(|decoy| event_log.streamed(decoy));
            if let End::Compacted(revision) = end {
                event_log.reach("watcher compacted");
                start = revision.max(start);
                listed = kind != Kind::Informer;
            }
        }
        if finished || event_log.watch_goal().get().over {
            return;
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Reads the keys of a watcher, and returns the revision.
async fn list(cluster: &Cluster, watcher: u64, member: usize, span: &Span) -> Option<i64> {
    let client = WATCHER_NODES + watcher;
    let event_log = cluster.event_log().clone();
    let mut caller = Caller::new(client, cluster.members(), Duration::from_secs(1), event_log);
    match caller.ask(member, Request::Range(Range::of(span.clone()))).await {
        Outcome::Done(reply) => Some(reply.revision),
        Outcome::Refused(_) | Outcome::Failed(_) | Outcome::Unknown(_) => None,
    }
}

/// The keys and options of a watcher.
#[derive(Clone)]
struct WatchSpec {
    span: Span,
    prev_kv: bool,
    filter: Filter,
}

impl WatchSpec {
    fn draw(rng: &mut SimRng, keys: u64) -> WatchSpec {
        let key = format!("k{:02}", rng.below(keys));
        let span = match rng.below(3) {
            0 => Span::one(key),
            1 => Span { key, end: "\0".into() },
            _ => Span::all(),
        };
        let filter = [Filter::None, Filter::NoPut, Filter::NoDelete][rng.weighted(&[8, 1, 1])];
        WatchSpec { span, prev_kv: rng.chance(500), filter }
    }

    fn request(&self, start: i64) -> WatchCreateRequest {
        let filters = match self.filter {
            Filter::None => vec![],
            Filter::NoPut => vec![FilterType::Noput as i32],
            Filter::NoDelete => vec![FilterType::Nodelete as i32],
        };
        WatchCreateRequest {
            key: wire::bytes(&self.span.key),
            range_end: wire::bytes(&self.span.end),
            start_revision: start,
            progress_notify: true,
            prev_kv: self.prev_kv,
            filters,
            ..Default::default()
        }
    }
}

/// A stream, over the network or pulled from the server itself.
enum Source {
    Remote(mpsc::Sender<WatchRequest>, tonic::Streaming<WatchResponse>),
    Pulled(Box<WatchSession>),
}

impl Source {
    async fn open(kind: Kind, cluster: &Cluster, member: usize) -> Option<Source> {
        if kind == Kind::Slow {
            let session = cluster.server(member)?.watch.open().ok()?;
            return Some(Source::Pulled(Box::new(session)));
        }
        let mut client = WatchClient::new(channel(member));
        let (requests, mut outgoing) = mpsc::channel(8);
        let outgoing = futures::stream::poll_fn(move |cx| outgoing.poll_recv(cx));
        match timer::timeout(SILENCE, client.watch(outgoing)).await {
            Ok(Ok(response)) => Some(Source::Remote(requests, response.into_inner())),
            Ok(Err(_)) | Err(_) => None,
        }
    }

    fn send(&self, request: RequestUnion) {
        match (self, request) {
            (Source::Remote(requests, _), request) => {
                let _full = requests.try_send(WatchRequest { request_union: Some(request) });
            }
            (Source::Pulled(session), RequestUnion::CreateRequest(request)) => {
                session.create(&Identity::Anonymous, &request);
            }
            (Source::Pulled(session), RequestUnion::CancelRequest(request)) => {
                session.cancel(request.watch_id);
            }
            (Source::Pulled(session), RequestUnion::ProgressRequest(_)) => {
                session.request_progress();
            }
        }
    }

    async fn next(&mut self) -> Option<WatchResponse> {
        match self {
            Source::Remote(_, incoming) => incoming.message().await.ok()?,
            Source::Pulled(session) => session.next().await?.ok(),
        }
    }
}

struct Watcher {
    watcher: u64,
    member: usize,
    spec: WatchSpec,
    cluster: Cluster,
    start: i64,
    watched: Option<Watched>,
    /// Another watcher of the same stream, which is cancelled at some point.
    decoy: Option<Watched>,
    /// Its cancellation was sent. Until the reply arrives, it is checked like any other watcher.
    cancel_sent: bool,
}

impl Watcher {
    /// Opens one stream and listens until it ends.
    async fn stream(&mut self, kind: Kind, began_at_end: bool, rng: &mut SimRng) -> End {
        let event_log = self.cluster.event_log().clone();
        let boot = self.cluster.boots(self.member);
        let opened = Source::open(kind, &self.cluster, self.member).await;
        let Some(mut source) = opened else { return End::Broken };
        let main = self.create_all(&source, rng);
        loop {
            let goal = event_log.watch_goal().get();
            // Every watcher opens a new stream once the faults are over.
            if !began_at_end && !goal.core.is_empty() {
                return End::Broken;
            }
            if goal.over {
                return End::Finished;
            }
            // A handle survives its process. A connection would not, so the stream ends here.
            if kind == Kind::Slow && !self.is_in_boot(boot) {
                return End::Broken;
            }
            let has_arrived = |w: &Watched| w.seen() >= goal.owed;
            if began_at_end && goal.owed > 0 && self.watched.as_ref().is_some_and(has_arrived) {
                return End::Finished;
            }
            if kind == Kind::Slow {
                // Pulled events arrive at once. Without a pause, simulated time would not advance.
                let pause = if began_at_end { 5 } else { rng.log_between(1, SLOW_MS_MAX) };
                tokio::time::sleep(Duration::from_millis(pause)).await;
            }
            self.send_control_requests(&source, main, rng, began_at_end);
            let timeout = if began_at_end { RETRY } else { SILENCE };
            let arrival = event_log.unless_reset(self.member, source.next());
            let response = match timer::timeout(timeout, arrival).await {
                Ok(Some(Some(response))) => response,
                Err(_) if began_at_end => continue,
                Ok(Some(None) | None) | Err(_) => return End::Broken,
            };
            if let Some(end) = self.take(main, response) {
                return end;
            }
        }
    }

    /// Whether its member still runs the process with this boot number.
    fn is_in_boot(&self, boot: u64) -> bool {
        let (cluster, member) = (&self.cluster, self.member);
        cluster.boots(member) == boot && cluster.server(member).is_some()
    }

    /// Creates the watcher, and sometimes another one before or after it. Returns the watcher's id.
    fn create_all(&mut self, source: &Source, rng: &mut SimRng) -> i64 {
        let create = RequestUnion::CreateRequest;
        let own = create(self.spec.request(self.start));
        if !rng.chance(300) {
            source.send(own);
            return 0;
        }
        let spec = WatchSpec { span: Span::all(), prev_kv: false, filter: Filter::None };
        let other = create(spec.request(0));
        let first = rng.chance(500);
        let [before, behind] = if first { [other, own] } else { [own, other] };
        source.send(before);
        source.send(behind);
        self.decoy = Some(self.blank(&spec, i64::MAX));
        i64::from(first)
    }

    /// Requests a progress report now and then, and cancels the other watcher at some point.
    fn send_control_requests(
        &mut self,
        source: &Source,
        main: i64,
        rng: &mut SimRng,
        at_end: bool,
    ) {
        // At the end of the run, half of the watchers wait for the reports that come without a
        // request.
        let asks = if at_end { self.watcher.is_multiple_of(2) } else { rng.chance(100) };
        if asks {
            source.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        }
        let created = self.decoy.as_ref().is_some_and(|w| w.start < i64::MAX);
        let both = created && self.watched.is_some();
        if both && !self.cancel_sent && rng.chance(150) {
            let cancel = WatchCancelRequest { watch_id: 1 - main };
            source.send(RequestUnion::CancelRequest(cancel));
            self.cluster.event_log().reach("watcher canceled beside another");
            self.cancel_sent = true;
        }
    }

    fn blank(&self, spec: &WatchSpec, start: i64) -> Watched {
        Watched {
            client: self.watcher,
            member: self.member,
            span: spec.span.clone(),
            filter: spec.filter,
            prev_kv: spec.prev_kv,
            start,
            opened: self.cluster.event_log().now(),
            closed: 0,
            deliveries: Vec::new(),
            owed: None,
            cut_off: None,
            informed_within: self.cluster.plan().options.election_ms
                * INFORMED_ELECTIONS
                * 1_000_000,
        }
    }

    /// Handles a response for one of the watchers. If the main watcher ends, the stream ends.
    fn take(&mut self, main: i64, response: WatchResponse) -> Option<End> {
        let event_log = self.cluster.event_log().clone();
        let (at, id) = (event_log.now(), response.watch_id);
        let revision = response.header.as_ref().map_or(0, |h| h.revision);
        if response.canceled {
            if id != main {
                // It has ended. Its events are checked.
                let decoy = self.decoy.take().filter(|w| w.start < i64::MAX);
                decoy.into_iter().for_each(|watched| event_log.streamed(watched));
                return None;
            }
            let compacted = response.compact_revision;
            if compacted > 0 {
                return Some(End::Compacted(compacted));
            }
            if let Some(watched) = &mut self.watched {
                watched.cut_off = Some(at);
            }
            return Some(End::Broken);
        }
        if response.created {
            self.created(id == main, revision);
            return None;
        }
        let delivery = wire::delivery(at, response);
        event_log.line(format_args!(
            "w{} <- m{} {} events for {id}, header {revision}",
            self.watcher,
            self.member,
            delivery.events.len()
        ));
        if id == ALL_WATCHERS || id == main {
            self.watched.iter_mut().for_each(|w| w.deliveries.push(delivery.clone()));
        }
        if id == ALL_WATCHERS || id != main {
            let created = self.decoy.iter_mut().filter(|w| w.start < i64::MAX);
            created.for_each(|w| w.deliveries.push(delivery.clone()));
        }
        None
    }

    fn created(&mut self, is_main: bool, revision: i64) {
        let event_log = self.cluster.event_log();
        if !is_main {
            self.decoy.iter_mut().for_each(|w| w.start = revision + 1);
            return;
        }
        let start = if self.start > 0 { self.start } else { revision + 1 };
        event_log.line(format_args!("w{} watches at m{} from {start}", self.watcher, self.member));
        self.watched = Some(self.blank(&self.spec, start));
    }
}
