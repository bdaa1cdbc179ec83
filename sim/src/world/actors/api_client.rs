//! Clients that are drawn from the model of the whole API (`api/`).
//!
//! They give calls up, send them twice at once, or wait for them without a limit. They keep tokens
//! that have ended. Beside their calls they hold watch streams.

use crate::api::calls::{self, Call, Context, Request, Response, Stream, Window};
use crate::api::generator::{Generator, NO_MEMBER, PASSWORDS, ROOT, USERS, set_up_users};
use crate::api::refusals::refusal;
use crate::checker::{Guarantee, Violation};
use crate::fault::Fault;
use crate::random::SimRng;
use crate::time::Nanos;
use crate::timer;
use crate::world::harness::addresses::any_channel;
use crate::world::harness::cluster::Cluster;
use detcd_env::Clock;
use detcd_proto::etcdserverpb::watch_client::WatchClient;
use detcd_proto::etcdserverpb::{self as pb, WatchRequest};
use detcd_proto::raftpb::request::Op;
use detcd_proto::{Channel, Error};
use detcd_server::Caller;
use detcd_state::apply::operations::NEGATIVE_LEASE_IDS;
use futures::StreamExt;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::Status;

/// How long the disk of one member stalls while authentication is enabled.
const LAG: Duration = Duration::from_millis(100);

/// A token, and when its client asked for it.
type Token = (String, Nanos);

/// The connection of a client to one member.
#[derive(Clone)]
pub(crate) struct Session {
    cluster: Cluster,
    client: u64,
    member: usize,
    channel: Channel,
    token: Option<Token>,
}

impl Session {
    pub(crate) fn new(cluster: &Cluster, client: u64, member: usize, channel: Channel) -> Session {
        Session { cluster: cluster.clone(), client, member, channel, token: None }
    }

    fn with_token<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        if let Some((token, _)) = &self.token {
            request.metadata_mut().insert("token", token.parse().expect("a token is ASCII"));
        }
        request
    }

    fn begin(&self) -> Context {
        let called = self.cluster.event_log().now();
        let event_log = self.cluster.event_log().lock();
        let (local, first) =
            (event_log.members[self.member].applied, event_log.raft.highest_committed());
        let token = self.token.clone().map(|token| token.0);
        let window = Window { local, first, last: first };
        Context { member: self.member, called, token, window, ..Context::default() }
    }

    fn end(&self, context: &mut Context) {
        let (plan, now) = (self.cluster.plan(), self.cluster.event_log().now());
        // A token's age includes the difference between the wall clocks of two members.
        let walls = || (0..self.cluster.members()).map(|member| self.cluster.clock(member).wall());
        let skew = (walls().max().unwrap_or_default() - walls().min().unwrap_or_default())
            .as_nanos() as Nanos;
        let event_log = self.cluster.event_log().lock();
        let view = &event_log.members[self.member];
        context.window.last = event_log.raft.highest_committed();
        if !view.up || view.loaded_at >= context.called {
            context.window.local = 0;
        }
        let ttl = plan.options.flags.get("auth-token-ttl").map_or(Ok(300), |ttl| ttl.parse());
        let ttl: u64 = ttl.expect("a number of seconds");
        let jumps =
            plan.actions.iter().any(|action| matches!(action.fault, Fault::WallJump { .. }));
        // A member that lags knows a new token only if it can ask a leader. Clocks may be twice as
        // fast.
        let is_led = view.leader.is_some() && view.role_since < context.called;
        let is_prompt = is_led && now - context.called < plan.options.election_ms * 500_000;
        let is_young =
            |(_, at): &Token| view.loaded_at < *at && now - at + skew < ttl * 400_000_000;
        context.knows_token =
            view.up && is_prompt && !jumps && self.token.as_ref().is_some_and(is_young);
        // They may also be half as fast.
        context.token_idle_max = (!jumps).then_some(ttl * 2_200_000_000 + 2 * skew);
        context.returned = Some(now);
    }

    /// Sends a request once, and records it. The call is given up after `limit`; the member is told
    /// of that limit if `has_deadline`.
    pub(crate) async fn call(
        &self,
        request: Request,
        limit: Option<Duration>,
        has_deadline: bool,
    ) -> Result<Response, Status> {
        let (event_log, mut context) = (self.cluster.event_log(), self.begin());
        let call = Call { context: context.clone(), request: request.clone(), outcome: None };
        let number = event_log.lock().api.as_mut().map(|api| {
            api.calls.push(call);
            api.calls.len() - 1
        });
        let (name, mut request) = (request.name(), self.with_token(request));
        limit.filter(|_| has_deadline).into_iter().for_each(|limit| request.set_timeout(limit));
        let sent = Box::pin(
            event_log.unless_reset(self.member, calls::send(self.channel.clone(), request)),
        );
        let outcome = match limit {
            Some(limit) => timer::timeout(limit, sent).await.unwrap_or(None),
            None => sent.await,
        };
        let outcome = outcome.unwrap_or_else(|| Err(Status::unknown("no response")));
        self.end(&mut context);
        let (Session { client, member, .. }, Window { first, last, .. }) = (self, context.window);
        let text = outcome.as_ref().map_or_else(Status::message, |_| "done");
        event_log.line(format_args!("a{client} <- m{member} {name} in {first}..{last}: {text}"));
        let told = outcome.clone().map_err(|status| (status.code(), status.message().to_string()));
        if let (Some(api), Some(number)) = (&mut event_log.lock().api, number) {
            (api.calls[number].context, api.calls[number].outcome) = (context, Some(told));
        }
        outcome
    }

    /// Holds a watch stream, and sends these requests, each after its pause.
    pub(crate) async fn watch(
        self,
        requests: Vec<(Duration, pb::watch_request::RequestUnion)>,
        limit: Duration,
        is_calm: bool,
    ) {
        let (mut context, mut responses) = (self.begin(), Vec::new());
        let outgoing =
            futures::stream::iter(requests.clone()).then(|(pause, request)| async move {
                timer::sleep(pause).await;
                WatchRequest { request_union: Some(request) }
            });
        let read = async {
            let (mut client, request) =
                (WatchClient::new(self.channel.clone()), self.with_token(outgoing));
            let mut incoming = client.watch(request).await?.into_inner();
            while let Some(response) = incoming.message().await? {
                responses.push(response);
            }
            Ok::<(), Status>(())
        };
        let _ended = timer::timeout(limit, Box::pin(read)).await;
        self.end(&mut context);
        let (event_log, count) = (self.cluster.event_log(), responses.len());
        event_log
            .line(format_args!("a{} <- m{} {count} watch responses", self.client, self.member));
        let requests = requests.into_iter().map(|(_, request)| request).collect();
        if let Some(api) = &mut event_log.lock().api {
            api.streams.push(Stream { context, requests, responses, is_calm });
        }
    }
}

struct Client {
    rng: SimRng,
    generator: Generator,
    /// One for each member.
    sessions: Vec<Session>,
    member: usize,
    token: Option<Token>,
    timeout: Duration,
}

/// Runs one client until `until`. The first one is the administrator.
pub(crate) async fn run(cluster: Cluster, client: u64, until: Instant) {
    let plan = cluster.plan();
    let session = |member| Session::new(&cluster, client, member, any_channel(member));
    let mut own = Client {
        rng: SimRng::new(plan.seed, &format!("api/pace/{client}")),
        generator: Generator::new(plan.seed, client, plan.workload.users),
        sessions: (0..plan.slots()).map(session).collect(),
        member: client as usize % plan.options.members,
        token: None,
        timeout: Duration::from_millis(plan.workload.timeout_ms.min(2_000)),
    };
    for request in set_up_users().into_iter().filter(|_| client == 0 && plan.workload.users) {
        // This member applies AuthEnable late, and still takes everybody for root meanwhile.
        let lagging = matches!(request, Request::AuthEnable(_)).then(|| own.some_member());
        lagging.into_iter().for_each(|member| cluster.disk(member).stall(LAG));
        while Instant::now() < until && !own.ask(request.clone()).await {
            sleep(Duration::from_millis(50)).await;
        }
        if let Some(member) = lagging {
            let remove = Request::MemberRemove(pb::MemberRemoveRequest { id: NO_MEMBER });
            drop(own.sessions[member].call(remove, Some(LAG), false).await);
        }
    }
    let pause_us =
        plan.duration_ms * 1000 * plan.workload.api_clients / plan.workload.operations.max(1);
    while Instant::now() < until {
        own.step(until).await;
        sleep(Duration::from_micros(own.rng.below(2 * pause_us))).await;
    }
}

impl Client {
    fn session(&self, member: usize) -> Session {
        Session { token: self.token.clone(), ..self.sessions[member].clone() }
    }

    fn some_member(&mut self) -> usize {
        let current = self.sessions[0].cluster.current();
        *self.rng.pick(&current).min(&(self.sessions.len() - 1))
    }

    async fn step(&mut self, until: Instant) {
        let feature_version = self.sessions[0].cluster.event_log().lock().cluster_feature_version;
        self.generator.has_negative_leases = feature_version >= Some(NEGATIVE_LEASE_IDS);

        let request = self.generator.request();
        let other = self.some_member();
        let (session, short) =
            (self.session(other), Duration::from_micros(self.rng.log_between(100, 50_000)));
        match self.rng.weighted(&[80, 5, 5, 4, 4, 2]) {
            0 => {}
            // The call goes on beside its own retry.
            1 => {
                let (request, limit) = (request.clone(), Some(self.timeout));
                tokio::spawn(async move { drop(session.call(request, limit, false).await) });
            }
            2 => drop(session.call(request.clone(), Some(short), self.rng.chance(500)).await),
            3 => {
                return drop(tokio::spawn(async move {
                    drop(session.call(request, None, false).await)
                }));
            }
            4 => {
                let draw = |number| {
                    let pause = Duration::from_millis(self.rng.log_between(1, 300) - 1);
                    (pause, self.generator.watch_request(number == 0))
                };
                let requests = (0..8).map(draw).collect();
                let limit = Duration::from_millis(self.rng.log_between(300, 3_000));
                tokio::spawn(session.watch(
                    requests,
                    limit.min(until - Instant::now().min(until)),
                    false,
                ));
            }
            _ => self.member = other,
        }
        self.ask(request).await;
    }

    /// Sends a request, and signs in if that was the trouble. Returns whether it was decided.
    async fn ask(&mut self, request: Request) -> bool {
        let session = self.session(self.member);
        let is_write =
            matches!(request, Request::Put(_)) && self.token.is_some() && session.client > 0;
        let event_log = session.cluster.event_log();
        match session.call(request, Some(self.timeout), self.rng.chance(200)).await {
            Ok(mut response) => {
                let revision = response.header().map_or(0, |header| header.revision);
                self.generator.revision = self.generator.revision.max(revision);
                is_write.then(|| event_log.reach("write of a user"));
            }
            Err(status) => match refusal(status.message()) {
                Some(Error::UserEmpty | Error::InvalidAuthToken) if self.rng.chance(800) => {
                    self.sign_in().await
                }
                Some(Error::PermissionDenied) => event_log.reach("permission denied"),
                Some(_) => {}
                None => {
                    self.member = self.some_member();
                    return false;
                }
            },
        }
        true
    }

    async fn sign_in(&mut self) {
        let session = self.session(self.member);
        let name = if session.client == 0 { ROOT } else { *self.rng.pick(&USERS) };
        let password = PASSWORDS[usize::from(session.client > 0 && self.rng.chance(300))];
        let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
        let asked = session.cluster.event_log().now();
        self.token =
            match session.call(Request::Authenticate(request), Some(self.timeout), false).await {
                Ok(Response::Authenticate(signed_in)) => Some((signed_in.token, asked)),
                _ if self.rng.chance(200) => {
                    Some((format!("invented.{}", self.rng.below(1000)), asked))
                }
                _ => None,
            };
        // The new token is often used at a member that has not applied it yet.
        if self.rng.chance(500) {
            self.member = self.some_member();
        }
    }
}

/// After the faults: ends what would keep the other clients out, who are no users.
pub(crate) async fn open_up(cluster: &Cluster, core: &[usize]) {
    let (action, alarm) = (pb::alarm_request::AlarmAction::Deactivate, pb::AlarmType::Nospace);
    let alarm =
        pb::AlarmRequest { action: action.into(), member_id: NO_MEMBER, alarm: alarm.into() };
    let mut steps = vec![Op::Alarm(alarm)];
    if cluster.event_log().lock().cluster_feature_version > Some(1) {
        // Without this user, a late request to enable authentication is refused.
        let root = pb::AuthUserDeleteRequest { name: ROOT.into() };
        steps.extend([Op::AuthDisable(pb::AuthDisableRequest {}), Op::AuthUserDelete(root)]);
    }
    for attempt in 0..100 {
        let (member, steps) = (core[attempt % core.len()], steps.clone());
        let propose_all = |server: detcd_server::Handle| async move {
            for step in steps {
                let proposed = server.auth.proposer.propose(&Caller::server(), step).await;
                if !matches!(proposed, Ok(_) | Err(Error::UserNotFound)) {
                    return false;
                }
            }
            true
        };
        if let Some(call) = cluster.within(member, propose_all)
            && timer::timeout(Duration::from_secs(1), call).await == Ok(Some(true))
        {
            return;
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Waits for the calls to these members that have no limit.
pub(crate) async fn await_calls(cluster: &Cluster, members: &[usize], limit: Duration) {
    let (event_log, until) = (cluster.event_log(), Instant::now() + limit);
    let open = || {
        let is_open =
            |call: &&Call| call.outcome.is_none() && members.contains(&call.context.member);
        event_log.lock().api.as_ref()?.calls.iter().find(is_open).cloned()
    };
    while let Some(Call { context, request, .. }) = open() {
        if Instant::now() > until {
            let text = format!("m{} has not responded to {request:?}", context.member);
            return event_log.violated(Violation::new(
                Guarantee::CallsReturn,
                Some(context.called),
                text,
            ));
        }
        sleep(Duration::from_millis(100)).await;
    }
}
