//! The single path for client requests. Every attempt is recorded in the history.
//!
//! A caller behaves like etcd's Go client: it reauthenticates when its token is rejected, may send
//! `hasleader` and a deadline, and may load-balance. All requests are serialized over TCP, so they
//! pass through admission control and the audit log.

mod application;
mod balancer;
pub(crate) mod real_client;
mod recorded_rpc;
mod recording;
pub mod tap;
mod tonic_balancer;
mod watch_stream;

pub use watch_stream::WatchStream;

use crate::event_log::SharedEventLog;
use crate::members::cluster::Cluster;
use crate::network::addresses::any_channel;
use balancer::Balancer;
use detcd_env::locks::Mutex;
use detcd_proto::etcdserverpb::{AuthenticateRequest, LeaseGrantRequest, LeaseKeepAliveRequest};
use detcd_proto::{Channel, Error};
use sim_check::generator::{Generator, PASSWORDS, ROOT};
use sim_check::history::calls::{Request, Response};
use sim_check::history::rejections::{NOT_SENT, rejection};
use sim_check::history::{CLIENT_TIMED_OUT, Context, Token};
use sim_check::history::{calls, requests};
use sim_check::scope::ClientKind;
use sim_machine::random::SimRng;
use sim_machine::time::{MILLISECOND, Nanos};
use sim_machine::timer;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Code, Status};

/// Maximum number of attempts for retryable errors.
const ATTEMPTS: usize = 3;
/// How often a script's client checks whether one of its endpoints has become ready.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Whose token a caller sends.
#[derive(Clone)]
pub enum Login {
    /// The shared root token, renewed automatically.
    Root,
    /// The client's own token, or `None` for an anonymous client. It is not renewed automatically.
    Own(Option<Token>),
}

/// The gRPC metadata that a script has chosen for a request.
#[derive(Clone, Copy, Default)]
pub struct Metadata {
    pub requires_leader: bool,
    pub deadline: Option<Duration>,
}

/// One client, with its connections.
pub struct Caller {
    pub cluster: Cluster,
    /// The number of this client in traces and in the history.
    pub client: u64,
    pub rng: SimRng,
    pub generator: Generator,
    pub login: Login,
    /// How long the client waits for a response before it cancels the call.
    pub timeout: Duration,
    /// When the client stops: at the end of the phase in which it started, or as `end_after` says.
    until: Nanos,
    /// Set for the requests of a script. Other clients choose their metadata at random.
    scripted: Option<Metadata>,
    kind: ClientKind,
    channels: BTreeMap<usize, Channel>,
    /// Shared among the requests of a script's client.
    balancer: Arc<Mutex<Balancer>>,
    /// The members over which a script's client balances. Other clients use all members.
    endpoints: Option<Vec<usize>>,
}

impl Cluster {
    /// Runs a new client on its own node, in the background.
    pub fn spawn_client<F: Future<Output = ()> + Send + 'static>(
        &self,
        work: impl FnOnce(Caller) -> F,
    ) {
        let caller = Caller::new(self);
        self.add_task(self.client_node(caller.client).spawn(work(caller)));
    }

    /// Runs a new client on its own node, and returns its result.
    pub async fn run_client<F>(&self, work: impl FnOnce(Caller) -> F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let caller = Caller::new(self);
        let task = self.client_node(caller.client).spawn(work(caller));
        task.await.expect("client panicked")
    }
}

impl Caller {
    /// A client with a new number.
    pub fn new(cluster: &Cluster) -> Caller {
        Caller::numbered(cluster, cluster.next_client())
    }

    /// A client with the same number as an earlier one, but with its own connections.
    pub fn numbered(cluster: &Cluster, client: u64) -> Caller {
        let plan = cluster.plan();
        let mut generator = Generator::new(plan.seed, client, &plan.workload);
        generator.revision = cluster.event_log().view().acknowledged_revision;

        Caller {
            cluster: cluster.clone(),
            client,
            rng: SimRng::new(plan.seed, &format!("client/{client}")),
            generator,
            login: Login::Root,
            timeout: Duration::from_millis(plan.workload.timeout_ms),
            until: cluster.phase_end(),
            scripted: None,
            kind: ClientKind::Workload,
            channels: BTreeMap::new(),
            balancer: Arc::default(),
            endpoints: None,
        }
    }

    /// Another caller with the same number, for a second task of this client.
    pub(crate) fn twin(&self) -> Caller {
        Caller::numbered(&self.cluster, self.client)
    }

    /// A new client with the same login, timeout and end, for concurrent calls. It has its own
    /// connections, because a member may allow only one call on each.
    pub fn fork(&self) -> Caller {
        let fresh = Caller::new(&self.cluster);
        Caller { login: self.login.clone(), timeout: self.timeout, until: self.until, ..fresh }
    }

    /// Like `fork`, but its calls to this member share this caller's connection.
    pub fn share(&mut self, member: usize) -> Caller {
        Caller { channels: [(member, self.channel(member))].into(), ..self.fork() }
    }

    /// A caller for one request of a script, with this caller's number and connection.
    pub fn scripted(&mut self, member: usize, metadata: Metadata) -> Caller {
        self.cluster.run_state().scripted_requests += 1;
        Caller {
            scripted: Some(metadata),
            kind: self.kind_of_script(),
            channels: [(member, self.channel(member))].into(),
            ..Caller::numbered(&self.cluster, self.client)
        }
    }

    /// Like `scripted`, for a request that may go to any of `endpoints`.
    pub fn scripted_balanced(&self, endpoints: &[usize], metadata: Metadata) -> Caller {
        self.cluster.run_state().scripted_requests += 1;
        Caller {
            scripted: Some(metadata),
            kind: self.kind_of_script(),
            balancer: self.balancer.clone(),
            endpoints: Some(endpoints.to_vec()),
            ..Caller::numbered(&self.cluster, self.client)
        }
    }

    /// The scripts of a plan are part of its workload, and provoke no errors on purpose.
    fn kind_of_script(&self) -> ClientKind {
        if self.cluster.plan().is_scripted { ClientKind::Script } else { ClientKind::Workload }
    }

    /// Closes all connections.
    pub fn disconnect(&mut self) {
        self.channels.clear();
        self.balancer = Arc::default();
    }

    /// Makes a call in the background. The run waits for it before it ends.
    pub fn send(mut self, member: usize, request: Request) {
        let cluster = self.cluster.clone();
        cluster.add_task(tokio::spawn(async move { drop(self.call(member, request).await) }));
    }

    /// Makes calls in the background, each up to 2 ms after the previous one. They overlap, but
    /// usually reach the log in order.
    pub(crate) fn pipeline(&mut self, member: usize, requests: Vec<Request>) {
        let mut caller = self.share(member);
        self.cluster.add_task(tokio::spawn(async move {
            for request in requests {
                if caller.pause(0..=2).await {
                    caller.share(member).send(member, request);
                }
            }
        }));
    }

    /// A handle for a concurrent request by this client, which fails if `member` has no leader.
    pub(crate) fn requiring_leader(&mut self, member: usize) -> Caller {
        let channels = [(member, self.channel(member))].into();
        let scripted = Some(Metadata { requires_leader: true, deadline: None });
        Caller {
            channels,
            scripted,
            kind: ClientKind::Script,
            ..Caller::numbered(&self.cluster, self.client)
        }
    }

    pub fn event_log(&self) -> &SharedEventLog {
        self.cluster.event_log()
    }

    /// The time until this client must stop.
    pub(crate) fn time_left(&self) -> Duration {
        // A scenario ends its phase early, when the script returns.
        let until = self.until.min(self.cluster.phase_end());
        Duration::from_nanos(until.saturating_sub(self.event_log().now()))
    }

    /// Makes this client stop `ms` milliseconds from now, unless its phase ends earlier.
    pub(crate) fn end_after(&mut self, ms: u64) {
        self.until = self.until.min(self.event_log().now() + ms * MILLISECOND);
    }

    /// Sleeps for a random number of milliseconds in this range. Returns false if the client must
    /// stop, because its time is up or a guarantee was violated.
    pub async fn pause(&mut self, ms: RangeInclusive<u64>) -> bool {
        let pause = Duration::from_millis(self.rng.between(*ms.start(), *ms.end()));
        timer::sleep(pause.min(self.time_left())).await;
        !self.time_left().is_zero() && !self.event_log().has_violation()
    }

    /// Picks a random member from those available to clients.
    pub(crate) fn random_member(&mut self) -> usize {
        *self.rng.pick(&self.cluster.endpoints())
    }

    /// A random member other than `excluded`; `excluded` itself if it is the only one.
    pub fn other_member(&mut self, excluded: usize) -> usize {
        let mut others = self.cluster.endpoints();
        others.retain(|member| *member != excluded);
        if others.is_empty() { excluded } else { *self.rng.pick(&others) }
    }

    /// Sends a request to a member. As root, reauthenticates and retries if the token is rejected.
    ///
    /// # Errors
    /// Returns the status of the last attempt if it fails or times out.
    pub async fn call(&mut self, member: usize, request: Request) -> Result<Response, Status> {
        let channel = self.channel(member);
        // The last attempt follows the loop, because no token is renewed after it.
        for _ in 1..ATTEMPTS {
            let outcome =
                self.attempt(self.context(member), channel.clone(), request.clone()).await;
            if !self.renew_token(member, &outcome).await {
                return outcome;
            }
        }
        self.attempt(self.context(member), channel, request).await
    }

    /// Like `call`, at a random member.
    ///
    /// # Errors
    /// Fails under the same conditions as `call`.
    pub async fn call_any(&mut self, request: Request) -> Result<Response, Status> {
        let member = self.random_member();
        self.call(member, request).await
    }

    /// Calls the next member with a ready connection, round robin. Retries if no server has
    /// processed the call, if a read fails with `Unavailable`, or after renewing root's token.
    pub(crate) async fn call_balanced(&mut self, request: Request) -> Result<Response, Status> {
        // This is the result if no connection is ready for the first attempt.
        let mut outcome = Err(Status::unavailable(NOT_SENT));
        for _ in 0..ATTEMPTS {
            let Some((member, channel)) = self.next_endpoint() else { break };
            let context = Context { is_balanced: true, ..self.context(member) };
            outcome = self.attempt(context, channel, request.clone()).await;

            let Err(status) = &outcome else { break };
            if status.message() == NOT_SENT {
                self.balancer.lock().close(member);
                continue;
            }
            if status.message() == CLIENT_TIMED_OUT && self.endpoints.is_some() {
                // In place of gRPC's keepalive pings, which a script's client does not send.
                self.balancer.lock().close(member);
            }
            if matches!(request, Request::Range(_)) && status.code() == Code::Unavailable {
                continue;
            }
            if !self.renew_token(member, &outcome).await {
                break;
            }
        }
        outcome
    }

    /// Like `call_balanced`, but waits for a ready connection, as etcd's Go client does. The time
    /// spent waiting is deducted from `self.timeout`, which is not restored afterwards.
    ///
    /// # Errors
    /// Returns the status of the last attempt, or a timeout if no connection becomes ready.
    pub async fn call_when_ready(&mut self, request: Request) -> Result<Response, Status> {
        let deadline = Instant::now() + self.timeout;
        while !self.timeout.is_zero() {
            match self.call_balanced(request.clone()).await {
                Err(status) if status.message() == NOT_SENT => {}
                outcome => return outcome,
            }
            timer::sleep(READY_POLL_INTERVAL).await;
            self.timeout = deadline.saturating_duration_since(Instant::now());
        }
        Err(Status::unknown(CLIENT_TIMED_OUT))
    }

    /// Waits for the next member with a ready connection, without a timeout.
    pub async fn ready_endpoint(self) -> usize {
        loop {
            if let Some((member, _)) = self.next_endpoint() {
                return member;
            }
            timer::sleep(READY_POLL_INTERVAL).await;
        }
    }

    /// The next member in the rotation, with its channel; `None` if no connection is ready.
    fn next_endpoint(&self) -> Option<(usize, Channel)> {
        let endpoints = self.endpoints.clone().unwrap_or_else(|| self.cluster.endpoints());
        self.balancer.lock().pick(&endpoints)
    }

    /// Grants a lease. Returns its ID and its TTL in seconds, or `None` if the call fails. With ID
    /// 0, the server chooses the ID.
    pub async fn grant(&mut self, member: usize, id: i64, ttl: i64) -> Option<(i64, u64)> {
        match self.call(member, Request::LeaseGrant(LeaseGrantRequest { id, ttl })).await {
            Ok(Response::LeaseGrant(granted)) => Some((granted.id, granted.ttl.unsigned_abs())),
            _ => None,
        }
    }

    /// Sends one keep-alive. Returns whether the lease still exists, or `None` if the call fails.
    pub async fn renew(&mut self, member: usize, id: i64) -> Option<bool> {
        match self.call(member, Request::LeaseKeepAlive(LeaseKeepAliveRequest { id })).await {
            Ok(Response::LeaseKeepAlive(renewed)) => Some(renewed.ttl > 0),
            _ => None,
        }
    }

    /// Puts a unique value.
    ///
    /// # Errors
    /// Fails under the same conditions as `call`.
    pub async fn put(&mut self, member: usize, key: &'static str) -> Result<Response, Status> {
        let mut value = self.generator.value();
        // Stay below the smallest request size limit of any plan.
        value.truncate(100);
        self.call(member, requests::put(key, value)).await
    }

    /// Calls Authenticate once. Returns the token and the time of the request, or `None` on
    /// failure.
    pub async fn log_in(&mut self, member: usize, name: &str, password: &str) -> Option<Token> {
        let requested_at = self.event_log().now();
        let request = AuthenticateRequest { name: name.into(), password: password.into() };
        let channel = self.channel(member);
        match self.attempt(self.context(member), channel, Request::Authenticate(request)).await {
            Ok(Response::Authenticate(logged_in_at)) => Some((logged_in_at.token, requested_at)),
            _ => None,
        }
    }

    /// Authenticates as root again if `outcome` says that root's token is missing or invalid.
    /// Returns whether the call should be retried.
    async fn renew_token(&mut self, member: usize, outcome: &Result<Response, Status>) -> bool {
        let (Login::Root, Err(status)) = (&self.login, outcome) else { return false };
        match rejection(status.message()) {
            Some(Error::UserEmpty | Error::InvalidAuthToken) => {
                let password = self.cluster.run_state().root_password.clone();
                let password = password.as_deref().unwrap_or(PASSWORDS[0]);
                let Some(token) = self.log_in(member, ROOT, password).await else {
                    return false;
                };
                self.cluster.run_state().root_token = Some(token);
                true
            }
            // The users or roles changed during the call. That is retried with the same token.
            error => error == Some(Error::AuthOldRevision),
        }
    }

    /// This client's channel to `member`, which is created with a random encoding on first use.
    fn channel(&mut self, member: usize) -> Channel {
        self.channels.entry(member).or_insert_with(|| any_channel(member)).clone()
    }

    /// Sends a request once and records it. Some attempts get `hasleader` or a gRPC deadline.
    async fn attempt(
        &mut self,
        mut context: Context,
        channel: Channel,
        request: Request,
    ) -> Result<Response, Status> {
        let Metadata { requires_leader, deadline } = self.scripted.unwrap_or_else(|| Metadata {
            requires_leader: self.rng.chance(150),
            // The deadline is before the client's own timeout, so the member has to enforce it.
            deadline: self.rng.chance(200).then_some(self.timeout / 2),
        });

        context.requires_leader = requires_leader;
        let mut message = with_metadata(&context, request.clone());
        if let Some(deadline) = deadline {
            message.set_timeout(deadline);
            context.deadline = Some(deadline.as_nanos() as Nanos);
        }

        // The member's clock may be twice as fast.
        let earliest_deadline = deadline.map(|deadline| Instant::now() + deadline / 2);
        let sent = async move {
            let outcome = calls::send(channel, message).await;
            let is_due = earliest_deadline.is_some_and(|earliest| Instant::now() >= earliest);

            // An expired deadline counts as a cancellation by the client. It shows as `Cancelled`
            // if the response had begun, because the member then resets the stream.
            if is_due
                && let Err(status) = &outcome
                && matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled)
            {
                return Err(Status::unknown(CLIENT_TIMED_OUT));
            }
            outcome
        };
        self.record(context, request, Box::pin(sent)).await
    }
}

/// Wraps a message in a request with the `token` and `hasleader` metadata of `context`.
pub fn with_metadata<T>(context: &Context, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    if let Some(token) = &context.token {
        request.metadata_mut().insert("token", token.parse().expect("a token is ASCII"));
    }
    if context.requires_leader {
        request.metadata_mut().insert("hasleader", "true".parse().expect("value should be ASCII"));
    }
    request
}
