//! The cluster client: endpoint failover, authentication and retries.

use crate::config::Config;
use crate::connector::Connector;
use crate::error::{DialError, Error, Result};
use crate::rpc::Rpc;
use crate::status_page::StatusPage;
use crate::wire_error::WireError;
use detcd_proto::Error::NotSupportedForLearner;
use detcd_proto::etcdserverpb::kv_client::KvClient;
use detcd_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use detcd_proto::unary::{self, SizeLimits};
use detcd_proto::{Channel, decode};
use futures::future::{BoxFuture, FutureExt, select_all};
use prost::bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::{Request, Status};

/// The delay before redialing the endpoints.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The timeout for fetching `/status`, which explains why a member is rejecting gRPC connections.
const STATUS_PAGE_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum number of retries after the server rejects a token as stale.
const STALE_TOKEN_RETRIES: usize = 10;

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
    /// The indexes of the connectors whose members rejected a request because they are learners.
    learners: BTreeSet<usize>,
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

/// A request's failover and timeout policy.
#[derive(Clone, Copy)]
enum RetryPolicy {
    /// Try any member, with this timeout.
    WithFailover(Duration),
    /// Use the current member, with the command timeout.
    WithoutFailover,
    WithoutTimeout,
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
        Client::start(config, connectors, current, channel).await
    }

    /// Like [`Client::connect`], but makes a single attempt on the first endpoint.
    ///
    /// # Errors
    /// Returns [`Error::Dial`] if that attempt fails, and otherwise the same errors as `connect`.
    pub async fn connect_once(config: Config) -> Result<Client> {
        let connectors = Connector::load_all(&config).await?;
        let channel = connectors[0].channel(&config).await?;
        Client::start(config, connectors, 0, channel).await
    }

    /// Builds a client on the `channel` opened by `connectors[current]`, and authenticates.
    async fn start(
        config: Config,
        connectors: Vec<Connector>,
        current: usize,
        channel: Channel,
    ) -> Result<Client> {
        let token = config.token.clone();
        let config = Arc::new(config);
        let learners = BTreeSet::new();
        let mut client = Client { config, connectors, current, channel, token, learners };
        client.log_in().await?;
        Ok(client)
    }

    /// Sends a request with the command timeout, reauthenticating if the token is stale. During an
    /// [outage](Error::is_outage), a read fails over to another member, while a write returns the
    /// error.
    ///
    /// # Errors
    /// Returns `Error::Status` if the RPC fails, `Error::Login` if reauthentication fails, and
    /// `Error::Timeout` on timeout. A write that fails with an outage or timeout may still be
    /// applied.
    pub async fn call<R: Rpc>(&mut self, message: R) -> Result<R::Response> {
        let policy = if message.is_read_only() {
            RetryPolicy::WithFailover(self.config.command_timeout)
        } else {
            RetryPolicy::WithoutFailover
        };
        Ok(decode(self.call_encoded(EncodedRequest::new(message), policy).await?)?)
    }

    /// Like [`Client::call`], but only for read-only requests. The timeout is `limit` or the
    /// command timeout, whichever is longer.
    ///
    /// # Errors
    /// Returns the same errors as `call`.
    pub async fn read_within<R: Rpc>(
        &mut self,
        limit: Duration,
        message: R,
    ) -> Result<R::Response> {
        assert!(message.is_read_only(), "only reads may be retried");

        let policy = RetryPolicy::WithFailover(limit.max(self.config.command_timeout));
        Ok(decode(self.call_encoded(EncodedRequest::new(message), policy).await?)?)
    }

    /// Like [`Client::call`], but never fails over, even for reads, except to [leave a
    /// learner](Client::fail_over_from_learner).
    ///
    /// # Errors
    /// Returns the same errors as `call`.
    pub async fn call_without_failover<R: Rpc>(&mut self, message: R) -> Result<R::Response> {
        Ok(decode(
            self.call_encoded(EncodedRequest::new(message), RetryPolicy::WithoutFailover).await?,
        )?)
    }

    /// Like [`Client::call_without_failover`], but without a timeout, for long-running requests.
    ///
    /// # Errors
    /// Returns the same errors as `call`, except that only reauthentication can time out.
    pub async fn call_without_timeout<R: Rpc>(&mut self, message: R) -> Result<R::Response> {
        Ok(decode(
            self.call_encoded(EncodedRequest::new(message), RetryPolicy::WithoutTimeout).await?,
        )?)
    }

    /// Reconnects after a short delay, preferring a different endpoint but falling back to the
    /// current one if no other is serving. Never times out.
    pub async fn reconnect(&mut self) {
        sleep(RETRY_PAUSE).await;
        self.learners.clear();

        let current = BTreeSet::from([self.current]);
        (self.current, self.channel) =
            match dial_once(&self.connectors, &current, &self.config).await {
                Ok(other) => other,
                Err(_) => dial_any(&self.connectors, &self.config).await,
            };
    }

    /// If `error` shows that the current member is a learner, switches to a serving endpoint that
    /// is not known to be a learner. Returns whether to retry the request. Retrying is safe even
    /// for a write, because the learner did not execute it.
    pub async fn fail_over_from_learner(&mut self, error: &Error) -> bool {
        if !error.is(NotSupportedForLearner) {
            return false;
        }
        self.learners.insert(self.current);

        // Boxed so that this rare path does not inflate every request's future.
        let dialing = dial_once(&self.connectors, &self.learners, &self.config).boxed();
        let Ok(dialed) = dialing.await else {
            // Forget the known learners, because they may be promoted before the next request.
            self.learners.clear();
            return false;
        };

        (self.current, self.channel) = dialed;
        true
    }

    /// Recovers from an error in an RPC without a deadline, such as a watch, by switching to a
    /// voter, reauthenticating or waiting for a member. Returns `true` if the RPC should be
    /// retried, and `false` if retrying would not help.
    pub async fn recover(&mut self, error: &Error) -> bool {
        if self.fail_over_from_learner(error).await || self.renew_token(error.wire_error()).await {
            return true;
        }

        // If only learners respond, the other endpoints may be voters that are down.
        let is_voter_missing = error.is(NotSupportedForLearner) && self.connectors.len() > 1;
        if !error.is_outage() && !is_voter_missing {
            return false;
        }

        self.reconnect().await;
        true
    }

    /// Reauthenticates after a short delay if `rejection` indicates a stale token and a password is
    /// configured. Returns whether to reopen the rejected stream.
    pub async fn renew_token(&mut self, rejection: Option<WireError>) -> bool {
        let has_password = !self.config.user.is_empty() && self.config.token.is_empty();
        if !has_password || !rejection.is_some_and(|error| error.is_stale_token()) {
            return false;
        }

        sleep(RETRY_PAUSE).await;
        match self.log_in().await {
            Ok(()) => true,
            // After an outage the password may still be valid, so the caller should retry.
            Err(error) => error.is_outage(),
        }
    }

    /// Reports a non-fatal error to [`Config::on_warning`].
    pub(crate) fn warn(&self, error: &Error) {
        (self.config.on_warning)(&format!("{}: {error}", self.connector().address()));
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

    fn call_encoded(
        &mut self,
        request: EncodedRequest,
        policy: RetryPolicy,
    ) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            match policy {
                // tokio rounds deadlines up to a millisecond, so a fast response could otherwise
                // beat a zero timeout.
                RetryPolicy::WithFailover(limit) if limit.is_zero() => Err(Error::Timeout),
                RetryPolicy::WithoutFailover if self.config.command_timeout.is_zero() => {
                    Err(Error::Timeout)
                }
                RetryPolicy::WithFailover(limit) => self.send_to_any(&request, limit).await,
                RetryPolicy::WithoutFailover => {
                    let result =
                        timeout(self.config.command_timeout, self.send_authenticated(&request));
                    result.await.unwrap_or(Err(Error::Timeout))
                }
                RetryPolicy::WithoutTimeout => self.send_authenticated(&request).await,
            }
        })
    }

    /// Sends a read, failing over to another member during an outage.
    async fn send_to_any(&mut self, request: &EncodedRequest, limit: Duration) -> Result<Bytes> {
        let mut last_failure = None;
        let attempts = timeout(limit, async {
            loop {
                match self.send_authenticated(request).await {
                    Err(error) if error.is_outage() => {
                        let address = self.connector().address();
                        last_failure = Some(format!("{address}: {error}"));
                        self.reconnect().await;
                    }
                    result => return result,
                }
            }
        });
        let result = attempts.await.unwrap_or(Err(Error::Timeout));

        // A bare timeout would hide why the members were unavailable.
        if result.is_err()
            && let Some(failure) = last_failure
        {
            (self.config.on_warning)(&failure);
        }
        result
    }

    /// Sends a request, reauthenticating if the token is stale.
    async fn send_authenticated(&mut self, request: &EncodedRequest) -> Result<Bytes> {
        for _ in 0..STALE_TOKEN_RETRIES {
            match self.send_to_voter(request).await {
                Err(Error::Status(status)) if is_stale_token(&status) => self.log_in().await?,
                result => return result,
            }
        }
        self.send_to_voter(request).await
    }

    /// Sends a request, switching to another member if a learner rejects it.
    async fn send_to_voter(
        &mut self,
        EncodedRequest { path, message }: &EncodedRequest,
    ) -> Result<Bytes> {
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

        loop {
            let request = self.request(message.clone());
            let error = match unary::call(self.channel(), path, request, limits).await {
                Ok(response) => return Ok(response),
                Err(status) => Error::from(status),
            };
            if !self.fail_over_from_learner(&error).await {
                return Err(error);
            }
        }
    }

    /// Obtains a new token with the user's password. Does nothing if no user is set or a token was
    /// configured.
    async fn log_in(&mut self) -> Result<()> {
        let Config { user, password, token, command_timeout, .. } = &*self.config;
        if user.is_empty() || !token.is_empty() {
            return Ok(());
        }

        let request = AuthenticateRequest { name: user.clone(), password: password.clone() };
        let result = timeout(*command_timeout, self.authenticate(request)).await;
        match result.map_err(|_| Error::Timeout)? {
            Ok(token) => self.token = token,
            // As in etcd's clients, the user is ignored if authentication is disabled.
            Err(error) if error.is(detcd_proto::Error::AuthNotEnabled) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Asks a voter for a token.
    async fn authenticate(&mut self, request: AuthenticateRequest) -> Result<String> {
        let EncodedRequest { path, message } = EncodedRequest::new(request);
        loop {
            let request = Request::new(message.clone());
            let response = unary::call(self.channel(), path, request, SizeLimits::MAX).await;
            let error = match response.and_then(decode::<AuthenticateResponse>) {
                Ok(response) => return Ok(response.token),
                Err(status) => Error::Login(status),
            };
            if !self.fail_over_from_learner(&error).await {
                return Err(error);
            }
        }
    }
}

fn is_stale_token(status: &Status) -> bool {
    WireError::parse(status.message()).is_some_and(|error| error.is_stale_token())
}

/// Dials all endpoints until one connects. Returns its index and its connection.
async fn dial_any(connectors: &[Connector], config: &Config) -> (usize, Channel) {
    let mut reported = Vec::new();
    loop {
        let failures = match dial_once(connectors, &BTreeSet::new(), config).await {
            Ok(connected) => return connected,
            Err(failures) => failures,
        };

        // Warn of each failure only once, not in every round.
        for failure in failures {
            if !reported.contains(&failure) {
                (config.on_warning)(&failure);
                reported.push(failure);
            }
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Dials all endpoints concurrently, except for the indexes in `skipped`. Returns the index and
/// channel of the first to connect, or the reason each one failed.
async fn dial_once(
    connectors: &[Connector],
    skipped: &BTreeSet<usize>,
    config: &Config,
) -> Result<(usize, Channel), Vec<String>> {
    let mut attempts = Vec::new();
    for (index, connector) in connectors.iter().enumerate() {
        if !skipped.contains(&index) {
            attempts.push(Box::pin(async move { (index, dial(connector, config).await) }));
        }
    }

    let mut failures = Vec::new();
    while !attempts.is_empty() {
        let ((index, result), _, unfinished) = select_all(attempts).await;
        attempts = unfinished;

        let address = connectors[index].address();
        match result {
            Ok(channel) => {
                (config.on_dial)(&format!("{address}: connected"));
                return Ok((index, channel));
            }
            Err(error) => {
                let failure = format!("{address}: {error}");
                (config.on_dial)(&failure);
                failures.push(failure);
            }
        }
    }
    Err(failures)
}

/// Dials one endpoint. If the member is not serving clients, the error carries its stated reason.
async fn dial(connector: &Connector, config: &Config) -> Result<Channel> {
    let error = match connector.channel(config).await {
        Ok(channel) => return Ok(channel),
        Err(error) => error,
    };

    if let Ok(Some(page)) = timeout(STATUS_PAGE_TIMEOUT, StatusPage::read(connector)).await
        && let Some(message) = page.not_serving_message()
    {
        return Err(Error::Dial(DialError::other(message)));
    }
    Err(error)
}
