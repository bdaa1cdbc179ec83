//! The cluster client, which sends requests and carries out the remedies of the retry policy.

use crate::config::Config;
use crate::connector::Connector;
use crate::dial::{RETRY_PAUSE, dial_any, dial_once};
use crate::error::{Error, Result};
use crate::retry::{ATTEMPT_TIMEOUT, Credentials, Policy, Remedy, Retry};
use crate::rpc::Rpc;
use detcd_proto::etcdserverpb::kv_client::KvClient;
use detcd_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use detcd_proto::unary::{self, SizeLimits};
use detcd_proto::{Channel, decode};
use futures::future::BoxFuture;
use prost::bytes::Bytes;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::Request;

/// How long the first login waits for one member before it is also sent to another. This exceeds
/// the second for which a member delays the rejection of a wrong password.
const LOGIN_PATIENCE: Duration = Duration::from_millis(1500);

/// A connection to one member of a cluster.
///
/// A clone starts with the same connection but fails over independently, so an idle clone may still
/// point to a member that the other clones have abandoned.
#[derive(Clone)]
pub struct Client {
    config: Arc<Config>,
    connectors: Vec<Connector>,
    /// The index of the connector that `channel` came from.
    current: usize,
    channel: Channel,
    token: String,
}

/// A type-erased request, so that the failover and retry logic is compiled only once.
struct EncodedRequest {
    path: &'static str,
    message: Bytes,
}

impl EncodedRequest {
    fn new<R: unary::Unary>(message: R) -> EncodedRequest {
        EncodedRequest { path: R::PATH, message: message.encode_to_vec().into() }
    }
}

impl Client {
    /// Dials all endpoints until one is serving, then authenticates if a user is configured.
    ///
    /// # Errors
    /// Returns [`Error::Config`] for invalid settings, [`Error::Timeout`] if connecting or
    /// authenticating exceeds the command timeout, and [`Error::Login`] if authentication fails.
    pub async fn connect(config: Config) -> Result<Client> {
        let connectors = Connector::load_all(&config).await?;
        let dialed = timeout(config.command_timeout, dial_any(&connectors, &config)).await;
        let (current, channel) = dialed.map_err(|_| Error::Timeout)?;

        let token = config.token.clone();
        let client = Client { config: Arc::new(config), connectors, current, channel, token };
        client.start(Policy::Repeatable).await
    }

    /// Like [`Client::connect`], but makes a single attempt on the first endpoint.
    ///
    /// # Errors
    /// Returns [`Error::Dial`] if that attempt fails, and otherwise the same errors as `connect`.
    pub async fn connect_once(config: Config) -> Result<Client> {
        let connectors = Connector::load_all(&config).await?;
        let channel = connectors[0].channel(&config).await?;

        let token = config.token.clone();
        let client = Client { config: Arc::new(config), connectors, current: 0, channel, token };
        client.start(Policy::Pinned).await
    }

    /// Logs in for the first time.
    ///
    /// A silent member may be partitioned, or merely busy hashing passwords. The login is therefore
    /// hedged: it stays open while the other members are tried as well.
    fn start(self, policy: Policy) -> BoxFuture<'static, Result<Client>> {
        let limit = self.config.command_timeout;
        let may_hedge = policy != Policy::Pinned && self.connectors.len() > 1;
        let hedge = self.clone().log_in_elsewhere();

        let logging_in = async move {
            tokio::select! {
                biased;
                result = self.log_in_with(Retry::new(policy)) => result,
                result = hedge, if may_hedge => result,
            }
        };
        Box::pin(async move { timeout(limit, logging_in).await.unwrap_or(Err(Error::Timeout)) })
    }

    /// Logs in at another member after [`LOGIN_PATIENCE`]. Only a wrong password is a failure,
    /// because the first member may still accept a login that another one has rejected.
    async fn log_in_elsewhere(mut self) -> Result<Client> {
        sleep(LOGIN_PATIENCE).await;
        let mut retry = Retry::impatient(LOGIN_PATIENCE);
        self.fail_over(&mut retry).await;

        match self.log_in_with(retry).await {
            Err(error) if !error.is(detcd_proto::Error::AuthFailed) => pending().await,
            result => result,
        }
    }

    /// Repeats a login until it succeeds or `retry` declares its error final.
    async fn log_in_with(mut self, mut retry: Retry) -> Result<Client> {
        let policy = retry.policy;
        let started_at = Instant::now();
        let mut has_warned = false;

        while let Err(error) = retry.attempt(self.log_in(policy)).await {
            // A long-running command has no timeout after which the outage could be reported.
            if !has_warned && error.is_outage() && started_at.elapsed() > ATTEMPT_TIMEOUT {
                self.warn(&error);
                has_warned = true;
            }
            self.recover(&mut retry, error).await?;
        }
        Ok(self)
    }

    /// Sends a request with the command timeout, reauthenticating if the token is stale. During an
    /// [outage](Error::is_outage), the request fails over to another member if it is
    /// [repeatable](Rpc::IS_REPEATABLE) or [was not processed](Error::is_unsent).
    ///
    /// # Errors
    /// Returns `Error::Status` if the RPC fails, `Error::Login` if reauthentication fails, and
    /// `Error::Timeout` on timeout. A write that fails with an outage or timeout may still be
    /// applied.
    pub async fn call<R: Rpc>(&mut self, message: R) -> Result<R::Response> {
        self.call_within(Duration::ZERO, message).await
    }

    /// Like [`Client::call`], but the timeout is `limit` if that exceeds the command timeout.
    ///
    /// # Errors
    /// Returns the same errors as `call`.
    pub async fn call_within<R: Rpc>(
        &mut self,
        limit: Duration,
        message: R,
    ) -> Result<R::Response> {
        let policy = if R::IS_REPEATABLE { Policy::Repeatable } else { Policy::AtMostOnce };
        let limit = limit.max(self.config.command_timeout);
        Ok(decode(self.send_within(limit, EncodedRequest::new(message), policy).await?)?)
    }

    /// Like [`Client::call`], but never fails over, except to leave a learner.
    ///
    /// # Errors
    /// Returns the same errors as `call`.
    pub async fn call_without_failover<R: Rpc>(&mut self, message: R) -> Result<R::Response> {
        let limit = self.config.command_timeout;
        Ok(decode(self.send_within(limit, EncodedRequest::new(message), Policy::Pinned).await?)?)
    }

    /// Like [`Client::call`], but without a timeout, and never resends a request that may have been
    /// processed.
    ///
    /// # Errors
    /// Returns the same errors as `call`, except for `Error::Timeout`.
    pub async fn call_without_timeout<R: Rpc>(&mut self, message: R) -> Result<R::Response> {
        self.call_with(&mut Retry::at_most_once(), message).await
    }

    /// Sends an idempotent request until a member with a leader responds to it.
    pub(crate) async fn call_persistently<R: Rpc>(&mut self, message: R) -> Result<R::Response> {
        self.call_with(&mut Retry::persistent(ATTEMPT_TIMEOUT), message).await
    }

    pub(crate) async fn call_with<R: Rpc>(
        &mut self,
        retry: &mut Retry,
        message: R,
    ) -> Result<R::Response> {
        Ok(decode(self.send(EncodedRequest::new(message), retry).await?)?)
    }

    /// Prepares the next attempt of a request that failed with `error`, by logging in again or by
    /// switching to another member. Waits for a member without a timeout.
    ///
    /// # Errors
    /// Returns `error` if the request must not be resent or would fail again, and `Error::Login` if
    /// reauthentication fails.
    pub fn recover<'a>(
        &'a mut self,
        retry: &'a mut Retry,
        mut error: Error,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            loop {
                match retry.remedy(&error, self.credentials()) {
                    None => return Err(error),
                    Some(Remedy::LeaveLearner) => return self.leave_learner(retry, error).await,
                    Some(Remedy::FailOver) => break,
                    Some(Remedy::LogIn) => {
                        sleep(RETRY_PAUSE).await;
                        match retry.attempt(self.log_in(retry.policy)).await {
                            Ok(()) => return Ok(()),
                            Err(login_error) => error = login_error,
                        }
                    }
                }
            }

            // A persistent request has no timeout after which the outage could be reported.
            if retry.policy == Policy::Persistent && retry.last_outage.is_none() {
                self.warn(format_args!("{error}; retrying"));
            }
            retry.last_outage = Some(format!("{}: {error}", self.connector().address()));
            self.fail_over(retry).await;
            Ok(())
        })
    }

    /// Reconnects after a short delay, preferring a different endpoint but falling back to the
    /// current one if no other is serving. Never times out.
    pub async fn reconnect(&mut self) {
        self.fail_over(&mut Retry::repeatable()).await;
    }

    /// Like [`Client::reconnect`], but prefers the endpoints on which `retry` has not failed yet.
    /// Otherwise, a client could alternate between two members of a minority forever.
    pub(crate) async fn fail_over(&mut self, retry: &mut Retry) {
        sleep(RETRY_PAUSE).await;
        if !self.switch_to_untried(retry).await {
            (self.current, self.channel) = dial_any(&self.connectors, &self.config).await;
        }
    }

    /// Returns whether an endpoint on which `retry` has not failed accepted a connection. If none
    /// did, all endpoints count as untried again.
    async fn switch_to_untried(&mut self, retry: &mut Retry) -> bool {
        retry.failed_endpoints.insert(self.current);
        let dialed = dial_once(&self.connectors, &retry.failed_endpoints, &self.config).await;
        let Some(dialed) = dialed else {
            retry.failed_endpoints.clear();
            return false;
        };

        (self.current, self.channel) = dialed;
        true
    }

    /// Switches to another endpoint, or returns the learner's `rejection` if there is none.
    async fn leave_learner(&mut self, retry: &mut Retry, rejection: Error) -> Result<()> {
        // The other endpoints may be voters that are down, for which a persistent request waits.
        if retry.policy == Policy::Persistent && self.connectors.len() > 1 {
            self.fail_over(retry).await;
            return Ok(());
        }
        if self.switch_to_untried(retry).await { Ok(()) } else { Err(rejection) }
    }

    /// Reports a non-fatal problem with the current endpoint to [`Config::on_warning`].
    pub(crate) fn warn(&self, problem: impl std::fmt::Display) {
        (self.config.on_warning)(&format!("{}: {problem}", self.connector().address()));
    }

    pub(crate) fn command_timeout(&self) -> Duration {
        self.config.command_timeout
    }

    /// The current endpoint's connector.
    pub fn connector(&self) -> &Connector {
        &self.connectors[self.current]
    }

    /// The current channel, for use with a generated stub. Stub calls have no timeout or retries.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Returns a KV service stub with the configured size limits.
    pub fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel())
            .max_decoding_message_size(self.config.max_recv_bytes)
            .max_encoding_message_size(self.config.max_request_bytes)
    }

    /// Wraps a message for a generated stub, and adds the user's token.
    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if !self.token.is_empty()
            && let Ok(token) = self.token.parse()
        {
            request.metadata_mut().insert("token", token);
        }
        request
    }

    /// Like [`Client::request`], but a member without a leader fails the request instead of holding
    /// it, as with clientv3's `WithRequireLeader`.
    pub(crate) fn request_requiring_leader<T>(&self, message: T) -> Request<T> {
        requiring_leader(self.request(message))
    }

    fn send_within(
        &mut self,
        limit: Duration,
        request: EncodedRequest,
        policy: Policy,
    ) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            // tokio rounds deadlines up to a millisecond, so a fast response could otherwise beat a
            // zero timeout.
            if limit.is_zero() {
                return Err(Error::Timeout);
            }

            let mut retry = Retry::new(policy);
            if let Ok(result) = timeout(limit, self.send(request, &mut retry)).await {
                return result;
            }

            // A bare timeout would hide why the members were unavailable.
            if let Some(outage) = retry.last_outage {
                (self.config.on_warning)(&outage);
            }
            Err(Error::Timeout)
        })
    }

    /// Sends a request until it succeeds or `retry` declares its error final.
    fn send<'a>(
        &'a mut self,
        EncodedRequest { path, message }: EncodedRequest,
        retry: &'a mut Retry,
    ) -> BoxFuture<'a, Result<Bytes>> {
        // Apply the configured size limits only to KV requests, so that a low limit does not break
        // other commands.
        let limits = if path.starts_with("/etcdserverpb.KV/") {
            SizeLimits {
                request_bytes: self.config.max_request_bytes,
                response_bytes: self.config.max_recv_bytes,
            }
        } else {
            SizeLimits::MAX
        };

        Box::pin(async move {
            loop {
                let request = if retry.policy == Policy::Persistent {
                    self.request_requiring_leader(message.clone())
                } else {
                    self.request(message.clone())
                };

                let response = unary::call(self.channel(), path, request, limits);
                match retry.attempt(async { Ok(response.await?) }).await {
                    Ok(response) => return Ok(response),
                    Err(error) => self.recover(retry, error).await?,
                }
            }
        })
    }

    fn credentials(&self) -> Credentials {
        if !self.config.token.is_empty() {
            Credentials::FixedToken
        } else if self.config.user.is_empty() {
            Credentials::None
        } else if self.token.is_empty() {
            Credentials::Password
        } else {
            Credentials::PasswordAndToken
        }
    }

    /// Makes one attempt to obtain a new token. Does nothing if the client has no password.
    async fn log_in(&mut self, policy: Policy) -> Result<()> {
        if matches!(self.credentials(), Credentials::None | Credentials::FixedToken) {
            return Ok(());
        }

        let Config { user, password, .. } = &*self.config;
        let request = AuthenticateRequest { name: user.clone(), password: password.clone() };
        let EncodedRequest { path, message } = EncodedRequest::new(request);

        // A login needs a quorum, so a member without a leader would hold it until it times out.
        let request = Request::new(message);
        let request = if policy == Policy::Pinned { request } else { requiring_leader(request) };
        let response = unary::call(self.channel(), path, request, SizeLimits::MAX);

        match response.await.and_then(decode::<AuthenticateResponse>).map_err(Error::Login) {
            Ok(response) => self.token = response.token,
            // As in etcd's clients, the user is ignored if authentication is disabled.
            Err(error) if error.is(detcd_proto::Error::AuthNotEnabled) => self.token.clear(),
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

fn requiring_leader<T>(mut request: Request<T>) -> Request<T> {
    let value = "true".parse().expect("header value should be ASCII");
    request.metadata_mut().insert("hasleader", value);
    request
}
