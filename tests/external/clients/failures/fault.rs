//! The faults of the matrix, and the network between a tool and its member.

use crate::support::settings;
use anyhow::Result;
use harness::Cluster;
use harness::faulty_proxy::{FaultyProxy, RequestFault};
use harness::forwarder::Forwarder;
use std::net::TcpListener;
use std::time::Duration;

/// Nothing listens on this privileged port.
const DEAD_ENDPOINT: &str = "http://127.0.0.1:1";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Healthy,
    /// The connection is refused.
    Refused,
    /// The link drops all traffic from the first request on.
    Cut,
    /// The connection closes before the first request is delivered.
    Reset,
    GoAway,
    LostResponse,
    /// A round trip takes half a second.
    Slow,
    /// The link drops all traffic once a long-running command has started.
    CutLater,
    ResetLater,
    FirstDead,
    /// The first endpoint accepts connections, but sends nothing.
    FirstFrozen,
    /// The first endpoint has no leader, and is nearer than the second.
    FirstLeaderless,
    ExpiredToken,
    /// A signal arrives while a command is running or, after a cut, waiting for its response.
    Sigint,
    Sigterm,
    Sighup,
    ClosedStdin,
    /// The reader of stdout has gone.
    BrokenStdout,
    BrokenStderr,
    /// The reader of stdout does not read.
    BlockedStdout,
    /// stdout is a file on a full disk.
    FullStdout,
    /// `$X` in the command line is a byte that is not UTF-8.
    NotUtf8,
    ZeroTimeout,
}

impl Fault {
    pub(super) const ALL: [Fault; 23] = [
        Fault::Healthy,
        Fault::Refused,
        Fault::Cut,
        Fault::Reset,
        Fault::GoAway,
        Fault::LostResponse,
        Fault::Slow,
        Fault::CutLater,
        Fault::ResetLater,
        Fault::FirstDead,
        Fault::FirstFrozen,
        Fault::FirstLeaderless,
        Fault::ExpiredToken,
        Fault::Sigint,
        Fault::Sigterm,
        Fault::Sighup,
        Fault::ClosedStdin,
        Fault::BrokenStdout,
        Fault::BrokenStderr,
        Fault::BlockedStdout,
        Fault::FullStdout,
        Fault::NotUtf8,
        Fault::ZeroTimeout,
    ];

    pub(super) fn applies_to(self, line: &str) -> bool {
        match self {
            // A short command that is blocked on its output has nothing left to do.
            Fault::CutLater | Fault::ResetLater | Fault::BlockedStdout => is_long_running(line),
            Fault::NotUtf8 => line.contains("$X"),
            _ => true,
        }
    }

    pub(super) fn signal(self) -> Option<&'static str> {
        match self {
            Fault::Sigint => Some("-INT"),
            Fault::Sigterm => Some("-TERM"),
            Fault::Sighup => Some("-HUP"),
            _ => None,
        }
    }
}

pub(super) fn is_long_running(line: &str) -> bool {
    line.ends_with("# long")
}

/// A member that has lost its quorum. It cannot change, so all cells share it.
pub(super) struct Leaderless(Cluster);

impl Leaderless {
    pub(super) fn start() -> Result<Leaderless> {
        let mut cluster = Cluster::start(&settings::server(), 2, &[])?;
        cluster.kill(1)?;
        Ok(Leaderless(cluster))
    }
}

/// The endpoints through which a tool reaches its member.
pub(super) struct Network {
    /// The value for `--endpoints`.
    pub(super) endpoints: String,
    pub(super) proxy: FaultyProxy,
    _forwarder: Forwarder,
    _frozen: TcpListener,
}

impl Network {
    pub(super) fn new(url: &str, line: &str, fault: Fault, other: &Leaderless) -> Result<Network> {
        let request_fault = match fault {
            Fault::Cut => RequestFault::Cut,
            Fault::Reset => RequestFault::Reset,
            Fault::GoAway => RequestFault::GoAway,
            Fault::LostResponse => RequestFault::LostResponse,
            Fault::ExpiredToken => RequestFault::DelayAfterLogin(Duration::from_millis(2500)),
            _ if fault.signal().is_some() && !is_long_running(line) => RequestFault::Cut,
            _ => RequestFault::None,
        };
        let proxy = FaultyProxy::start(url, request_fault)?;
        let forwarder = Forwarder::start(url, Duration::from_millis(500))?;
        let frozen = TcpListener::bind("127.0.0.1:0")?;

        let endpoints = match fault {
            Fault::Refused => DEAD_ENDPOINT.to_string(),
            Fault::Slow => forwarder.url.clone(),
            Fault::FirstDead => format!("{DEAD_ENDPOINT},{url}"),
            Fault::FirstFrozen => format!("http://{},{url}", frozen.local_addr()?),
            Fault::FirstLeaderless => format!("{},{}", other.0.endpoints()[0], forwarder.url),
            _ => proxy.url.clone(),
        };
        Ok(Network { endpoints, proxy, _forwarder: forwarder, _frozen: frozen })
    }
}
