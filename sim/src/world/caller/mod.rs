//! The one way in which clients call members. Every attempt enters the history.
//!
//! A caller behaves like etcd's Go client: it signs in when its token is refused, may send
//! `hasleader` and a deadline, and may balance its calls. All calls are bytes on TCP connections,
//! so all pass admission control and the audit log.

mod balancer;
mod recording;
mod watch_stream;

pub(crate) use watch_stream::WatchStream;

use crate::api::calls::{Request, Response};
use crate::api::generator::{Generator, PASSWORDS, ROOT};
use crate::api::history::{Context, GAVE_UP, Token};
use crate::api::refusals::{NOT_SENT, refusal};
use crate::api::{calls, requests};
use crate::random::SimRng;
use crate::time::{MILLISECOND, Nanos};
use crate::timer;
use crate::world::event_log::SharedEventLog;
use crate::world::harness::addresses::any_channel;
use crate::world::harness::cluster::Cluster;
use balancer::Balancer;
use detcd_proto::etcdserverpb::{AuthenticateRequest, LeaseGrantRequest, LeaseKeepAliveRequest};
use detcd_proto::{Channel, Error};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Code, Status};

/// How often a call is sent, if its errors say that it may be repeated.
const ATTEMPTS: usize = 3;

/// Whose token a caller sends.
#[derive(Clone)]
pub(crate) enum Login {
    /// That of root, which all such callers share. They sign in when it is needed.
    Root,
    /// The client signs in by itself.
    Own(Option<Token>),
}

/// One client, with its connections.
pub(crate) struct Caller {
    pub(crate) cluster: Cluster,
    pub(crate) client: u64,
    pub(crate) rng: SimRng,
    pub(crate) generator: Generator,
    pub(crate) login: Login,
    /// After so long it gives a call up.
    pub(crate) timeout: Duration,
    /// The end of the phase in which it has started.
    until: Nanos,
    channels: BTreeMap<usize, Channel>,
    balancer: Balancer,
}

impl Cluster {
    /// Runs a new client on a node of its own, in the background.
    pub(crate) fn spawn_client<F: Future<Output = ()> + Send + 'static>(
        &self,
        work: impl FnOnce(Caller) -> F,
    ) {
        let caller = Caller::new(self);
        self.add_task(self.client_node(caller.client).spawn(work(caller)));
    }

    /// Runs a new client on a node of its own, and returns its result.
    pub(crate) async fn run_client<F>(&self, work: impl FnOnce(Caller) -> F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let caller = Caller::new(self);
        let task = self.client_node(caller.client).spawn(work(caller));
        task.await.expect("a client does not panic")
    }
}

impl Caller {
    /// A client with a new number.
    pub(crate) fn new(cluster: &Cluster) -> Caller {
        let plan = cluster.plan();
        let client = cluster.next_client();
        let mut generator = Generator::new(plan.seed, client, &plan.workload);
        generator.revision = cluster.event_log().lock().acknowledged_revision;

        Caller {
            cluster: cluster.clone(),
            client,
            rng: SimRng::new(plan.seed, &format!("client/{client}")),
            generator,
            login: Login::Root,
            timeout: Duration::from_millis(plan.workload.timeout_ms),
            until: cluster.phase_end(),
            channels: BTreeMap::new(),
            balancer: Balancer::default(),
        }
    }

    /// A caller for calls beside this one's. It has connections of its own, because a member may
    /// allow only one call on each.
    pub(crate) fn fork(&self) -> Caller {
        let fresh = Caller::new(&self.cluster);
        Caller { login: self.login.clone(), timeout: self.timeout, until: self.until, ..fresh }
    }

    /// Like `fork`, but its calls to this member share this caller's connection.
    pub(crate) fn share(&mut self, member: usize) -> Caller {
        Caller { channels: [(member, self.channel(member))].into(), ..self.fork() }
    }

    /// Makes a call in the background. The run waits for it before it ends.
    pub(crate) fn send(mut self, member: usize, request: Request) {
        let cluster = self.cluster.clone();
        cluster.add_task(tokio::spawn(async move { drop(self.ask(member, request).await) }));
    }

    pub(crate) fn event_log(&self) -> &SharedEventLog {
        self.cluster.event_log()
    }

    /// What is left of its phase.
    pub(crate) fn time_left(&self) -> Duration {
        Duration::from_nanos(self.until.saturating_sub(self.event_log().now()))
    }

    /// Ends its phase early, after so many milliseconds from now.
    pub(crate) fn end_after(&mut self, ms: u64) {
        self.until = self.until.min(self.event_log().now() + ms * MILLISECOND);
    }

    /// Pauses for some milliseconds. Returns whether its phase goes on.
    pub(crate) async fn pause(&mut self, ms: RangeInclusive<u64>) -> bool {
        let pause = Duration::from_millis(self.rng.between(*ms.start(), *ms.end()));
        timer::sleep(pause.min(self.time_left())).await;
        !self.time_left().is_zero() && !self.event_log().is_broken()
    }

    pub(crate) fn some_member(&mut self) -> usize {
        *self.rng.pick(&self.cluster.endpoints())
    }

    /// Another member than this one, if there is any.
    pub(crate) fn other_member(&mut self, excluded: usize) -> usize {
        let mut others = self.cluster.endpoints();
        others.retain(|member| *member != excluded);
        if others.is_empty() { excluded } else { *self.rng.pick(&others) }
    }

    /// Calls a member. As root, it signs in and repeats the call if its token is refused.
    pub(crate) async fn ask(
        &mut self,
        member: usize,
        request: Request,
    ) -> Result<Response, Status> {
        let channel = self.channel(member);
        for _ in 1..ATTEMPTS {
            let outcome =
                self.attempt(self.context(member), channel.clone(), request.clone()).await;
            if !self.renew_token(member, &outcome).await {
                return outcome;
            }
        }
        self.attempt(self.context(member), channel, request).await
    }

    pub(crate) async fn ask_any(&mut self, request: Request) -> Result<Response, Status> {
        let member = self.some_member();
        self.ask(member, request).await
    }

    /// Calls the members in turn whose connections are ready. It repeats a call that no server has
    /// begun, and a read that was unavailable.
    pub(crate) async fn ask_balanced(&mut self, request: Request) -> Result<Response, Status> {
        let mut outcome = Err(Status::unavailable(NOT_SENT));
        for _ in 0..ATTEMPTS {
            let Some((member, channel)) = self.balancer.pick(&self.cluster.endpoints()) else {
                break;
            };
            let context = Context { is_balanced: true, ..self.context(member) };
            outcome = self.attempt(context, channel, request.clone()).await;

            let Err(status) = &outcome else { break };
            let is_read = matches!(request, Request::Range(_));
            if status.message() == NOT_SENT {
                self.balancer.close(member);
            } else if !(is_read && status.code() == Code::Unavailable
                || self.renew_token(member, &outcome).await)
            {
                break;
            }
        }
        outcome
    }

    /// Returns the id and the TTL in seconds. For the id 0, the server draws one.
    pub(crate) async fn grant(&mut self, member: usize, id: i64, ttl: i64) -> Option<(i64, u64)> {
        match self.ask(member, Request::LeaseGrant(LeaseGrantRequest { id, ttl })).await {
            Ok(Response::LeaseGrant(granted)) => Some((granted.id, granted.ttl.unsigned_abs())),
            _ => None,
        }
    }

    /// Returns whether the lease lives, if there is a response.
    pub(crate) async fn renew(&mut self, member: usize, id: i64) -> Option<bool> {
        match self.ask(member, Request::LeaseKeepAlive(LeaseKeepAliveRequest { id })).await {
            Ok(Response::LeaseKeepAlive(renewed)) => Some(renewed.ttl > 0),
            _ => None,
        }
    }

    /// Puts a value that no other request has.
    pub(crate) async fn put(
        &mut self,
        member: usize,
        key: &'static str,
    ) -> Result<Response, Status> {
        let mut value = self.generator.value();
        // No plan's limit on requests may refuse it.
        value.truncate(100);
        self.ask(member, requests::put(key, value)).await
    }

    pub(crate) async fn sign_in(
        &mut self,
        member: usize,
        name: &str,
        password: &str,
    ) -> Option<Token> {
        let asked = self.event_log().now();
        let request = AuthenticateRequest { name: name.into(), password: password.into() };
        let channel = self.channel(member);
        match self.attempt(self.context(member), channel, Request::Authenticate(request)).await {
            Ok(Response::Authenticate(signed_in)) => Some((signed_in.token, asked)),
            _ => None,
        }
    }

    /// Returns whether root's token was the trouble, and the call is worth repeating.
    async fn renew_token(&mut self, member: usize, outcome: &Result<Response, Status>) -> bool {
        let (Login::Root, Err(status)) = (&self.login, outcome) else { return false };
        match refusal(status.message()) {
            Some(Error::UserEmpty | Error::InvalidAuthToken) => {
                let Some(token) = self.sign_in(member, ROOT, PASSWORDS[0]).await else {
                    return false;
                };
                self.event_log().lock().root_token = Some(token);
                true
            }
            error => error == Some(Error::AuthOldRevision),
        }
    }

    fn channel(&mut self, member: usize) -> Channel {
        self.channels.entry(member).or_insert_with(|| any_channel(member)).clone()
    }

    async fn attempt(
        &mut self,
        mut context: Context,
        channel: Channel,
        request: Request,
    ) -> Result<Response, Status> {
        context.requires_leader = self.rng.chance(150);
        let mut message = with_metadata(&context, request.clone());
        let has_deadline = self.rng.chance(200);
        if has_deadline {
            // It is for the member to end this call.
            message.set_timeout(self.timeout / 2);
            context.deadline = Some((self.timeout / 2).as_nanos() as Nanos);
        }

        // The member's clock may be twice as fast.
        let earliest_deadline = Instant::now() + self.timeout / 4;
        let sent = async move {
            let outcome = calls::send(channel, message).await;
            let is_due = has_deadline && Instant::now() >= earliest_deadline;
            match outcome {
                // A stream whose response has begun is reset.
                Err(status)
                    if is_due
                        && [Code::DeadlineExceeded, Code::Cancelled].contains(&status.code()) =>
                {
                    Err(Status::unknown(GAVE_UP))
                }
                outcome => outcome,
            }
        };
        self.record(context, request, Box::pin(sent)).await
    }
}

/// A message with the token and the `hasleader` of a call.
pub(crate) fn with_metadata<T>(context: &Context, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    if let Some(token) = &context.token {
        request.metadata_mut().insert("token", token.parse().expect("a token is ASCII"));
    }
    if context.requires_leader {
        request.metadata_mut().insert("hasleader", "true".parse().expect("it is ASCII"));
    }
    request
}
