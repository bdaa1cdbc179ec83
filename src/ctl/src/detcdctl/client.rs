//! A client of a cluster: it finds a member that answers, logs in, and repeats requests that may be
//! repeated.

use crate::connector::{Connector, connectors};
use crate::failure::{BAD_CONNECTION, Failure, Result};
use crate::options::Options;
use crate::status_page::StatusPage;
use detcd_proto::etcdserverpb::AuthenticateRequest;
use detcd_proto::etcdserverpb::auth_client::AuthClient;
use detcd_proto::etcdserverpb::cluster_client::ClusterClient;
use detcd_proto::etcdserverpb::kv_client::KvClient;
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use futures::future::select_ok;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

/// The pause before a request is sent to another member.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long a member that takes no connection may take to say why.
const EXCUSE_TIME: Duration = Duration::from_millis(500);
/// Refusals of a request that was right when it was sent. The server has done nothing.
const STALE: [&str; 2] =
    ["etcdserver: invalid auth token", "etcdserver: revision of auth store is old"];
/// How often a write is repeated after such a refusal.
const STALE_MAX: usize = 10;

#[derive(Clone)]
pub struct Client {
    pub options: Arc<Options>,
    connectors: Vec<Connector>,
    /// The index of the connector that `channel` came from.
    at: usize,
    channel: Channel,
    token: Option<String>,
}

impl Client {
    /// Connects to the first member that answers, and logs in if a user is given.
    pub async fn connect(options: &Arc<Options>) -> Result<Client> {
        Client::connect_to(&options.endpoints, options).await
    }

    pub async fn connect_to(addresses: &[String], options: &Arc<Options>) -> Result<Client> {
        let connectors = connectors(addresses, options)?;
        let reached =
            within(options.command_timeout, async { Ok(reach(&connectors, None, options).await) });
        let reached = reached.await?;
        Client::begin(connectors, reached, options).await
    }

    /// Makes a single attempt to connect to one member.
    pub async fn attempt(address: &str, options: &Arc<Options>) -> Result<Client> {
        let connectors = connectors(&[address.to_string()], options)?;
        let channel = connectors[0].channel(options).await.map_err(Failure::of)?;
        Client::begin(connectors, (0, channel), options).await
    }

    async fn begin(
        connectors: Vec<Connector>,
        (at, channel): (usize, Channel),
        options: &Arc<Options>,
    ) -> Result<Client> {
        let token = Some(options.token.clone()).filter(|token| !token.is_empty());
        let mut client = Client { options: options.clone(), connectors, at, channel, token };
        client.log_in().await?;
        Ok(client)
    }

    /// The address of the member that this client talks to.
    pub fn address(&self) -> &str {
        &self.connectors[self.at].address
    }

    pub fn connector(&self) -> &Connector {
        &self.connectors[self.at]
    }

    async fn log_in(&mut self) -> Result<()> {
        if self.options.user.is_empty() || !self.options.token.is_empty() {
            return Ok(());
        }
        let name = self.options.user.clone();
        let password = self.options.password.clone();
        let mut auth = AuthClient::new(self.channel.clone());
        let request = AuthenticateRequest { name, password };
        let answer =
            within(self.options.command_timeout, async { Ok(auth.authenticate(request).await) });
        match answer.await? {
            Ok(answer) => self.token = Some(answer.into_inner().token),
            // As in etcd's clients: then no user is needed.
            Err(status) if status.message().ends_with("authentication is not enabled") => {}
            Err(status) => return Err(Failure::from(status).with_code(BAD_CONNECTION)),
        }
        Ok(())
    }

    /// A request with the token of the user.
    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = self.token.as_ref().and_then(|token| token.parse().ok()) {
            request.metadata_mut().insert("token", token);
        }
        request
    }

    /// Like `request`, for a stream that must end when the member has no leader.
    pub fn request_with_leader<T>(&self, message: T) -> Request<T> {
        let mut request = self.request(message);
        request.metadata_mut().insert("hasleader", "true".parse().expect("it is ASCII"));
        request
    }

    /// Sends a request that may change something, so it is never repeated.
    pub async fn write<T: Clone, A, F>(
        &mut self,
        message: T,
        send: impl Fn(Channel, Request<T>) -> F,
    ) -> Result<A>
    where
        F: Future<Output = std::result::Result<Response<A>, Status>>,
    {
        within(self.options.command_timeout, self.write_unlimited(message, send)).await
    }

    /// Like `write`, without a limit for its time.
    pub async fn write_unlimited<T: Clone, A, F>(
        &mut self,
        message: T,
        send: impl Fn(Channel, Request<T>) -> F,
    ) -> Result<A>
    where
        F: Future<Output = std::result::Result<Response<A>, Status>>,
    {
        for _ in 0..STALE_MAX {
            let sent = send(self.channel.clone(), self.request(message.clone())).await;
            match sent {
                Err(status) if STALE.contains(&status.message()) => self.log_in().await?,
                sent => return Ok(sent?.into_inner()),
            }
        }
        Ok(send(self.channel.clone(), self.request(message)).await?.into_inner())
    }

    /// Sends a request that changes nothing. If this member can't answer it, another one is asked.
    pub async fn read<T: Clone, A, F>(
        &mut self,
        message: T,
        send: impl Fn(Channel, Request<T>) -> F,
    ) -> Result<A>
    where
        F: Future<Output = std::result::Result<Response<A>, Status>>,
    {
        let options = self.options.clone();
        let mut reason = None;
        let answered = within(options.command_timeout, async {
            loop {
                let sent = send(self.channel.clone(), self.request(message.clone())).await;
                match sent {
                    Err(status) if status.code() == Code::Unavailable => {
                        let text = Failure::from(status).text;
                        reason = Some(format!("{}: {text}", self.address()));
                        self.reconnect().await;
                    }
                    Err(status) if STALE.contains(&status.message()) => self.log_in().await?,
                    sent => return Ok(sent?.into_inner()),
                }
            }
        });
        let answered = answered.await;
        if let (Err(_), Some(reason)) = (&answered, reason) {
            eprintln!("Warning: {reason}");
        }
        answered
    }

    /// Connects again after a short pause, to another member if there is one.
    pub async fn reconnect(&mut self) {
        tokio::time::sleep(RETRY_PAUSE).await;
        let but = (self.connectors.len() > 1).then_some(self.at);
        (self.at, self.channel) = reach(&self.connectors, but, &self.options).await;
    }

    pub fn kv(&self) -> KvClient<Channel> {
        kv(self.channel.clone(), &self.options)
    }

    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }
}

/// Connects to all members at once, and takes the first connection. Goes on until there is one.
async fn reach(
    connectors: &[Connector],
    but: Option<usize>,
    options: &Options,
) -> (usize, Channel) {
    let mut shown = Vec::new();
    loop {
        let reasons = &Mutex::new(Vec::new());
        let others = connectors.iter().enumerate().filter(|(at, _)| Some(*at) != but);
        let attempts = others.map(|(at, connector)| {
            Box::pin(async move {
                let opened = open_or_explain(connector, options).await;
                if options.debug {
                    let outcome = opened.as_ref().err().map_or("connected", String::as_str);
                    eprintln!("{}: {outcome}", connector.address);
                }
                opened.map(|channel| (at, channel)).map_err(|error| {
                    let reason = format!("{}: {error}", connector.address);
                    reasons.lock().expect("no holder panics").push(reason);
                })
            })
        });
        if let Ok((reached, _)) = select_ok(attempts).await {
            return reached;
        }
        for reason in reasons.lock().expect("no holder panics").drain(..) {
            if !shown.contains(&reason) {
                eprintln!("Warning: {reason}");
                shown.push(reason);
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Connects to one member. If it takes no connection, the error has its own reason if it gives one.
async fn open_or_explain(
    connector: &Connector,
    options: &Options,
) -> std::result::Result<Channel, String> {
    let error = match connector.channel(options).await {
        Ok(channel) => return Ok(channel),
        Err(error) => error,
    };
    let page = tokio::time::timeout(EXCUSE_TIME, StatusPage::read(connector)).await;
    Err(page.ok().flatten().filter(|page| !page.serves()).map_or(error, |page| page.excuse()))
}

/// Gives work a limit for its time.
pub async fn within<T>(limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(limit, work).await.unwrap_or_else(|_| Err(Failure::timeout()))
}

pub fn kv(channel: Channel, options: &Options) -> KvClient<Channel> {
    KvClient::new(channel)
        .max_decoding_message_size(options.answer_bytes_max)
        .max_encoding_message_size(options.request_bytes_max)
}

pub fn lease(channel: Channel) -> LeaseClient<Channel> {
    LeaseClient::new(channel).max_decoding_message_size(i32::MAX as usize)
}

pub fn cluster(channel: Channel) -> ClusterClient<Channel> {
    ClusterClient::new(channel)
}

pub fn maintenance(channel: Channel) -> MaintenanceClient<Channel> {
    MaintenanceClient::new(channel).max_decoding_message_size(i32::MAX as usize)
}

pub fn auth(channel: Channel) -> AuthClient<Channel> {
    AuthClient::new(channel)
}

/// For calls whose failure means that there was no connection to speak of, as in etcdctl.
pub fn as_bad_connection(failure: Failure) -> Failure {
    failure.with_code(BAD_CONNECTION)
}
