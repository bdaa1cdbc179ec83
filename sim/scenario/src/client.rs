//! The client with which a script sends requests.

use crate::cluster::{Cluster, Member};
use crate::machine::{DEFAULT_MACHINE, Machine};
use crate::send::send;
use crate::time::{DEFAULT_TIMEOUT, timeout};
use bytes::Bytes;
use detcd_metrics_page::MetricsPage;
use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use sim_check::history::CLIENT_TIMED_OUT;
use sim_check::history::calls::{Request, Response, Rpc};
use sim_cluster::caller::{Caller, Login, Metadata};
use sim_cluster::network::addresses::client_address;
use sim_cluster::network::http;
use std::rc::Rc;
use std::time::Duration;
use tonic::{Code, Status};

/// A failed request, which compares equal to its message:
/// `assert_eq!(error, "etcdserver: no leader")`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// The gRPC status code. An expired client timeout or deadline is `DeadlineExceeded`.
    pub code: Code,
    /// The gRPC status message.
    pub message: String,
}

impl Error {
    /// Whether this is one of etcd's errors, whichever gRPC code it came with.
    #[doc(hidden)]
    pub fn is(&self, error: detcd_proto::Error) -> bool {
        detcd_proto::from_message(&self.message) == Some(error)
    }

    pub(crate) fn timeout() -> Error {
        Error { code: Code::DeadlineExceeded, message: "context deadline exceeded".into() }
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Error {
        if status.message() == CLIENT_TIMED_OUT {
            return Error::timeout();
        }
        Error { code: status.code(), message: status.message().to_string() }
    }
}

impl PartialEq<&str> for Error {
    fn eq(&self, message: &&str) -> bool {
        self.message == *message
    }
}

/// A gRPC client. One from [`Cluster::client`] uses a single member, and retries only to refresh
/// root's token. One from [`Cluster::failover_client`] uses several.
///
/// Keys and values can be anything that is `AsRef<[u8]>`, such as `&str` or `String`.
///
/// # Errors
/// Every request returns the server's error, a connection error, or a timeout after 60 seconds.
/// A write that timed out may still take effect.
#[derive(Clone)]
pub struct Client {
    pub(crate) cluster: Cluster,
    pub(crate) machine: Rc<Machine>,
    route: Route,
    pub(crate) login: Login,
    pub(crate) timeout: Duration,
    metadata: Metadata,
}

/// Where a client sends its requests.
#[derive(Clone)]
enum Route {
    Member(Member),
    Failover(Vec<Member>),
}

/// # Clients
impl Cluster {
    /// A client for `member`. It acts as root if authentication is enabled.
    #[track_caller]
    pub fn client(&self, member: Member) -> Client {
        self.check_member(member);
        self.client_for(Route::Member(member))
    }

    /// A client that fails over among `endpoints`, like etcd's Go client.
    ///
    /// Requests go round robin to the members that have a ready connection, and wait if there is
    /// none. A request is retried if no member has received it, or if it is a read and the member
    /// is unavailable. After a request [times out](Client::with_timeout), its member is avoided
    /// until it accepts a new connection. A [`Watch`](crate::Watch) resumes on another member if
    /// its stream breaks, but not if the member merely falls silent.
    #[track_caller]
    pub fn failover_client(&self, endpoints: &[Member]) -> Client {
        assert!(!endpoints.is_empty(), "a client needs an endpoint");
        for member in endpoints {
            self.check_member(*member);
        }
        self.client_for(Route::Failover(endpoints.to_vec()))
    }

    fn client_for(&self, route: Route) -> Client {
        Client {
            cluster: self.clone(),
            machine: self.machine(DEFAULT_MACHINE),
            route,
            login: Login::Root,
            timeout: DEFAULT_TIMEOUT,
            metadata: Metadata::default(),
        }
    }
}

/// # Options and arbitrary requests
impl Client {
    /// The same client on the machine `name`, which has its own connections, its own label in the
    /// trace and its own lane in the timeline. Clients with the same name share a machine, as do
    /// all clients without one.
    ///
    /// # Panics
    /// If the name has characters other than letters, digits, `-` and `_`.
    #[must_use]
    #[track_caller]
    pub fn named(&self, name: &str) -> Client {
        crate::machine::check_name(name);
        Client { machine: self.cluster.machine(name), ..self.clone() }
    }

    /// A client that cancels each request after `timeout`.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Client {
        Client { timeout, ..self.clone() }
    }

    /// A client that sends a gRPC deadline with each unary request, which the server enforces.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Client {
        Client { metadata: Metadata { deadline: Some(deadline), ..self.metadata }, ..self.clone() }
    }

    /// A client whose requests and streams fail while the member has no leader, like etcd's
    /// `WithRequireLeader`.
    #[must_use]
    pub fn require_leader(&self) -> Client {
        Client { metadata: Metadata { requires_leader: true, ..self.metadata }, ..self.clone() }
    }

    /// The same client, including its auth token, for another member.
    #[must_use]
    #[track_caller]
    pub fn via(&self, member: Member) -> Client {
        self.cluster.check_member(member);
        Client { route: Route::Member(member), ..self.clone() }
    }

    /// Sends any unary request of the etcd API, and returns the matching response message:
    /// `client.call(pb::RangeRequest { key: "k".into(), revision: 2, ..Default::default() })`.
    pub async fn call<R: Rpc>(&self, request: R) -> Result<R::Response, Error> {
        self.send(request.into_request()).await.map(R::from_response)
    }

    pub(crate) async fn send(&self, request: Request) -> Result<Response, Error> {
        let member = match self.route {
            Route::Member(member) => Some(member),
            Route::Failover(_) => None,
        };
        Ok(self.machine.run(send(self.caller(), member, request)).await?)
    }

    pub(crate) fn endpoints(&self) -> Vec<Member> {
        match &self.route {
            Route::Member(member) => vec![*member],
            Route::Failover(endpoints) => endpoints.clone(),
        }
    }

    pub(crate) fn fails_over(&self) -> bool {
        matches!(self.route, Route::Failover(_))
    }

    /// A caller for one request, on the connections of this client's machine.
    pub(crate) fn caller(&self) -> Caller {
        let mut owner = self.machine.caller.borrow_mut();
        let mut caller = match &self.route {
            Route::Member(member) => owner.scripted(*member, self.metadata),
            Route::Failover(endpoints) => owner.scripted_balanced(endpoints, self.metadata),
        };
        caller.login = self.login.clone();
        caller.timeout = self.timeout;
        caller
    }

    /// A caller and a member for a stream. Streams are not retried, so root's token is refreshed
    /// beforehand.
    pub(crate) async fn stream_caller(&self) -> Result<(Caller, Member), Error> {
        let member = self.choose_member().await?;
        let client = self.via(member);

        let has_root = self.cluster.sim.run_state().root_password.is_some();
        if has_root && matches!(self.login, Login::Root) {
            client.call(pb::MemberListRequest { linearizable: false }).await?;
        }
        Ok((client.caller(), member))
    }

    /// The member for a stream or an HTTP request.
    async fn choose_member(&self) -> Result<Member, Error> {
        if let Route::Member(member) = self.route {
            return Ok(member);
        }
        let ready = self.machine.run(self.caller().ready_endpoint());
        timeout(self.timeout, ready).await.ok_or_else(Error::timeout)
    }
}

/// # Maintenance and monitoring
impl Client {
    /// The member's status, as shown by `etcdctl endpoint status`.
    pub async fn status(&self) -> Result<pb::StatusResponse, Error> {
        self.call(pb::StatusRequest {}).await
    }

    /// Frees the member's disk space that compacted revisions occupy.
    pub async fn defragment(&self) -> Result<(), Error> {
        self.call(pb::DefragmentRequest {}).await.map(drop)
    }

    /// The active alarms.
    pub async fn alarms(&self) -> Result<Vec<pb::AlarmMember>, Error> {
        Ok(self.call(pb::AlarmRequest::default()).await?.alarms)
    }

    /// Clears all alarms, like `etcdctl alarm disarm`.
    pub async fn disarm_alarms(&self) -> Result<(), Error> {
        for pb::AlarmMember { member_id, alarm } in self.alarms().await? {
            let action = AlarmAction::Deactivate.into();
            self.call(pb::AlarmRequest { action, member_id, alarm }).await?;
        }
        Ok(())
    }

    /// Fetches a page such as `/readyz`, and returns the HTTP status code and the body.
    pub async fn http_get(&self, path: &str) -> Result<(u16, String), Error> {
        let wire = http::http1(client_address(self.choose_member().await?));
        let path = path.to_string();
        let fetched = self.machine.run(async move { http::get(&wire, &path).await });

        let response = timeout(self.timeout, fetched).await.ok_or_else(Error::timeout)??;
        Ok((response.status().as_u16(), text(response.body())))
    }

    /// The sum of the series that match a Prometheus selector, such as `name` or `name{a="x"}`. The
    /// error code is `NotFound` only if the scrape succeeds and no series matches.
    pub async fn metric(&self, selector: &str) -> Result<f64, Error> {
        let (status, body) = self.http_get("/metrics").await?;
        let page = MetricsPage::parse(status, &body);
        let page = page.map_err(|error| Status::internal(error.to_string()))?;

        page.value(selector).map_err(|error| Status::not_found(error.to_string()).into())
    }
}

pub(crate) fn bytes(data: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(data.as_ref())
}

/// The key and range end that select a prefix. The empty prefix selects all keys.
pub(crate) fn prefix_range(prefix: impl AsRef<[u8]>) -> (Bytes, Bytes) {
    match prefix.as_ref() {
        [] => (bytes("\0"), bytes("\0")),
        prefix => (bytes(prefix), detcd_proto::prefix_end(prefix)),
    }
}

pub(crate) fn text(data: &[u8]) -> String {
    String::from_utf8_lossy(data).into_owned()
}

pub(crate) fn revision(header: Option<pb::ResponseHeader>) -> i64 {
    header.expect("a response should have a header").revision
}
