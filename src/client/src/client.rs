//! A client of a cluster: failover between endpoints, the login, and retries.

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

/// The pause before the endpoints are dialed again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The timeout for reading `/status`, where a member says why it refuses gRPC connections.
const STATUS_PAGE_TIMEOUT: Duration = Duration::from_millis(500);
/// How many times a request is retried after the server has rejected its token as out of date.
const STALE_TOKEN_RETRIES: usize = 10;

/// A connection to one member of a cluster.
///
/// A clone begins with the same connection, but fails over on its own. So a clone that was idle may
/// still point to a member that the others have left.
#[derive(Clone)]
pub struct Client {
    config: Arc<Config>,
    connectors: Vec<Connector>,
    /// The index of the connector that `channel` came from.
    current: usize,
    channel: Channel,
    token: String,
    /// The indexes of the connectors whose members have refused a request as learners.
    learners: BTreeSet<usize>,
}

/// A request whose type is erased, so that failover and retries are compiled only once.
struct Encoded {
    path: &'static str,
    message: Bytes,
}

impl Encoded {
    fn new<R: unary::Unary>(message: R) -> Encoded {
        Encoded { path: R::PATH, message: message.encode_to_vec().into() }
    }
}

/// How long a request is tried, and where.
#[derive(Clone, Copy)]
enum Attempts {
    /// At any member, for this long.
    WithFailover(Duration),
    /// At the current member, within the command timeout.
    WithoutFailover,
    WithoutTimeout,
}

impl Client {
    /// Dials all endpoints until one serves, and logs in if a user is set.
    ///
    /// # Errors
    /// [`Error::Config`], [`Error::Timeout`] or [`Error::Login`].
    pub async fn connect(config: Config) -> Result<Client> {
        let connectors = Connector::load_all(&config).await?;
        let dialed = timeout(config.command_timeout, dial_any(&connectors, &config)).await;
        let (current, channel) = dialed.map_err(|_| Error::Timeout)?;
        Client::start(config, connectors, current, channel).await
    }

    /// Like [`Client::connect`], with a single attempt at the first endpoint ([`Error::Dial`]).
    pub async fn connect_once(config: Config) -> Result<Client> {
        let connectors = Connector::load_all(&config).await?;
        let channel = connectors[0].channel(&config).await?;
        Client::start(config, connectors, 0, channel).await
    }

    /// Builds a client on `channel`, which `connectors[current]` has opened, and logs in.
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

    /// Sends a request within the command timeout, and logs in again if the token is stale. A read
    /// fails over to another member in an [outage](Error::is_outage); a write returns that error.
    pub async fn call<R: Rpc>(&mut self, message: R) -> Result<R::Response> {
        let attempts = if message.is_read_only() {
            Attempts::WithFailover(self.config.command_timeout)
        } else {
            Attempts::WithoutFailover
        };
        Ok(decode(self.call_encoded(Encoded::new(message), attempts).await?)?)
    }

    /// Like [`Client::call`], for a request that only reads. It may take as long as `limit`, or as
    /// the command timeout if that is longer.
    pub async fn read_within<R: Rpc>(
        &mut self,
        limit: Duration,
        message: R,
    ) -> Result<R::Response> {
        assert!(message.is_read_only(), "only a read may be sent again");

        let attempts = Attempts::WithFailover(limit.max(self.config.command_timeout));
        Ok(decode(self.call_encoded(Encoded::new(message), attempts).await?)?)
    }

    /// Like [`Client::call`], but does not fail over, not even for a read. It only
    /// [leaves a learner](Client::leave_learner).
    pub async fn call_without_failover<R: Rpc>(&mut self, message: R) -> Result<R::Response> {
        Ok(decode(self.call_encoded(Encoded::new(message), Attempts::WithoutFailover).await?)?)
    }

    /// Like [`Client::call_without_failover`], for requests that may take any time.
    pub async fn call_without_timeout<R: Rpc>(&mut self, message: R) -> Result<R::Response> {
        Ok(decode(self.call_encoded(Encoded::new(message), Attempts::WithoutTimeout).await?)?)
    }

    /// Connects again after a short pause. It prefers another endpoint, but takes the current one
    /// too if no other serves. It has no timeout.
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

    /// Connects to another endpoint, if `error` is a learner's refusal and an endpoint serves that
    /// has not refused yet. Returns whether the request should be sent again. That is safe for a
    /// write too, because a learner has not executed it.
    pub async fn leave_learner(&mut self, error: &Error) -> bool {
        if !error.is(NotSupportedForLearner) {
            return false;
        }
        self.learners.insert(self.current);

        // Boxed, so that this rare step does not become a part of every call's future.
        let dialing = dial_once(&self.connectors, &self.learners, &self.config).boxed();
        let Ok(dialed) = dialing.await else {
            // Some of them may be voters by the next request.
            self.learners.clear();
            return false;
        };

        (self.current, self.channel) = dialed;
        true
    }

    /// Deals with the error of a call that has no deadline, such as a watch: it turns to a voter,
    /// logs in again, or waits for a member. Returns whether the call should be made again, and
    /// false if nothing would change its result.
    pub async fn recover(&mut self, error: &Error) -> bool {
        if self.leave_learner(error).await || self.renew_token(error.wire_error()).await {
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

    /// Logs in again after a short pause, if `refusal` says that the token is stale and there is a
    /// password. Returns whether the refused stream should be opened again.
    pub async fn renew_token(&mut self, refusal: Option<WireError>) -> bool {
        let has_password = !self.config.user.is_empty() && self.config.token.is_empty();
        if !has_password || !refusal.is_some_and(|error| error.is_stale_token()) {
            return false;
        }

        sleep(RETRY_PAUSE).await;
        match self.log_in().await {
            Ok(()) => true,
            // The password may still be right, so the caller should try again.
            Err(error) => error.is_outage(),
        }
    }

    /// Passes a problem that does not end a call to [`Config::on_warning`].
    pub(crate) fn warn(&self, error: &Error) {
        (self.config.on_warning)(&format!("{}: {error}", self.connector().address()));
    }

    /// The connector of the current endpoint.
    pub fn connector(&self) -> &Connector {
        &self.connectors[self.current]
    }

    /// The current connection, for a generated stub. Calls of a stub have no timeout and no retry.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// The stub of the KV service, with the configured size limits.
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
        request: Encoded,
        attempts: Attempts,
    ) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            match attempts {
                Attempts::WithFailover(limit) => self.send_to_any(&request, limit).await,
                Attempts::WithoutFailover => {
                    let result =
                        timeout(self.config.command_timeout, self.send_logged_in(&request));
                    result.await.unwrap_or(Err(Error::Timeout))
                }
                Attempts::WithoutTimeout => self.send_logged_in(&request).await,
            }
        })
    }

    /// Sends a read, and fails over to another member in an outage.
    async fn send_to_any(&mut self, request: &Encoded, limit: Duration) -> Result<Bytes> {
        let mut last_failure = None;
        let attempts = timeout(limit, async {
            loop {
                match self.send_logged_in(request).await {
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

    /// Sends a request, and logs in again if the token is stale.
    async fn send_logged_in(&mut self, request: &Encoded) -> Result<Bytes> {
        for _ in 0..STALE_TOKEN_RETRIES {
            match self.send_to_voter(request).await {
                Err(Error::Status(status)) if is_stale_token(&status) => self.log_in().await?,
                result => return result,
            }
        }
        self.send_to_voter(request).await
    }

    /// Sends a request, and turns to another member if a learner refuses it.
    async fn send_to_voter(&mut self, Encoded { path, message }: &Encoded) -> Result<Bytes> {
        // The configured limits are for keys and values. A low one must not block other commands.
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
            if !self.leave_learner(&error).await {
                return Err(error);
            }
        }
    }

    /// Gets a new token with the user's password. Does nothing without a user, or with a configured
    /// token.
    async fn log_in(&mut self) -> Result<()> {
        let Config { user, password, token, command_timeout, .. } = &*self.config;
        if user.is_empty() || !token.is_empty() {
            return Ok(());
        }

        let request = AuthenticateRequest { name: user.clone(), password: password.clone() };
        let result = timeout(*command_timeout, self.authenticate(request)).await;
        match result.map_err(|_| Error::Timeout)? {
            Ok(token) => self.token = token,
            // As in etcd's clients, the user is ignored if authentication is off.
            Err(error) if error.is(detcd_proto::Error::AuthNotEnabled) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Asks a voter for a token.
    async fn authenticate(&mut self, request: AuthenticateRequest) -> Result<String> {
        let Encoded { path, message } = Encoded::new(request);
        loop {
            let request = Request::new(message.clone());
            let response = unary::call(self.channel(), path, request, SizeLimits::MAX).await;
            let error = match response.and_then(decode::<AuthenticateResponse>) {
                Ok(response) => return Ok(response.token),
                Err(status) => Error::Login(status),
            };
            if !self.leave_learner(&error).await {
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

/// Dials all endpoints at once, except those at the indexes `skipped`. Returns the index and the
/// connection of the first that connects, or else why each has failed.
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

/// Dials one endpoint. If the member serves no clients, the error is the reason that it gives.
async fn dial(connector: &Connector, config: &Config) -> Result<Channel> {
    let error = match connector.channel(config).await {
        Ok(channel) => return Ok(channel),
        Err(error) => error,
    };

    if let Ok(Some(page)) = timeout(STATUS_PAGE_TIMEOUT, StatusPage::read(connector)).await
        && let Some(refusal) = page.refusal()
    {
        return Err(Error::Dial(DialError::other(refusal)));
    }
    Err(error)
}
