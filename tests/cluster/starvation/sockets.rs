//! Clients that stop reading must not fill the kernel's socket buffers, which count against the
//! memory limit under cgroups v2. `tests/external/vm` tests against a real cgroup limit.

use super::greedy;
use crate::binary;
use crate::support::client::put;
use crate::support::timeouts::LONG_TIMEOUT;
use harness::{Cluster, eventually_async, http, metrics};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

const LIMIT_BYTES: usize = 64 << 20;
/// This many watchers fit within the limit while idle, but not with full buffers.
const WATCHERS: usize = 400;

/// Kernel send queue sizes for the sockets on one port, in bytes.
#[derive(Debug, Default)]
struct Queues {
    /// The largest queue of any socket.
    longest: usize,
    /// The total across sockets that the member has closed.
    closed: usize,
}

impl Queues {
    fn of(url: &str) -> Queues {
        const ESTABLISHED: &str = "01";

        let port: u16 = url.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap();
        let table = std::fs::read_to_string("/proc/net/tcp").expect("requires Linux");

        // A row begins like `7: 0100007F:094B 0200007F:A3F2 01 0000FFCB:00000000`; see proc(5).
        let mut queues = Queues::default();
        for row in table.lines().skip(1) {
            let columns: Vec<&str> = row.split_whitespace().collect();
            if !columns[1].ends_with(&format!(":{port:04X}")) {
                continue;
            }

            let bytes = usize::from_str_radix(&columns[4][..8], 16).unwrap();
            queues.longest = queues.longest.max(bytes);
            if columns[3] != ESTABLISHED {
                queues.closed += bytes;
            }
        }
        queues
    }
}

/// Sends a JSON call on a new connection, and reads no more than the status of its response.
async fn begin_call(url: &str, path: &str, body: &str) -> TcpStream {
    let request = http::Request::post(url, &format!("/v3/{path}")).body(body);

    // A small receive buffer makes the member's send buffer fill up sooner.
    let socket = greedy::socket();
    socket.set_recv_buffer_size(8 << 10).unwrap();
    let address = url.trim_start_matches("http://").parse().unwrap();
    let mut stream = socket.connect(address).await.unwrap();
    assert_eq!(request.read_status_on(&mut stream).await.unwrap(), 200);
    stream
}

/// Starts a member with little memory, and returns it with its URL.
fn start() -> (Cluster, String) {
    detcd_env::descriptors::raise_limit();
    let limit = format!("--memory-limit-bytes={LIMIT_BYTES}");
    let cluster = Cluster::start(&binary(), 1, &[&limit]).unwrap();
    let url = cluster.endpoints().remove(0);
    (cluster, url)
}

/// Starts a JSON watch of the key `k` that is never read.
async fn stalled_watcher(url: &str) -> TcpStream {
    begin_call(url, "watch", r#"{"create_request":{"key":"aw=="}}"#).await
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc/net/tcp")]
async fn stalled_watchers_are_evicted_and_leave_nothing_in_the_kernel() {
    let (_cluster, url) = start();
    let mut watchers = Vec::new();
    for _ in 0..WATCHERS {
        watchers.push(stalled_watcher(&url).await);
    }

    // These events are so small that only the memory charged for a full socket buffer can cause an
    // eviction.
    let value = "v".repeat(6000);
    eventually_async(LONG_TIMEOUT, "a third of the watchers are evicted", async || {
        for _ in 0..5 {
            put(&url, "k", &value).await.expect("other clients should still be served");
        }
        let longest = Queues::of(&url).longest;
        assert!(longest < 256 << 10, "a socket holds {longest} bytes");

        let open = metrics::value_async(&url, r#"detcd_connections{port="clients"}"#).await;
        open.unwrap() < (WATCHERS * 2 / 3) as f64
    })
    .await;

    let closed = Queues::of(&url).closed;
    assert!(closed < 1 << 20, "closed sockets hold {closed} bytes");
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: a bound on unsent bytes")]
async fn stalled_watchers_are_evicted_to_admit_a_new_connection() {
    let (_cluster, url) = start();

    // With full socket buffers, these watchers use more than 70% of the memory budget, but not all
    // of it.
    let mut watchers = Vec::new();
    for _ in 0..165 {
        watchers.push(stalled_watcher(&url).await);
    }
    let budget = metrics::value_async(&url, "detcd_client_budget_bytes").await.unwrap();
    eventually_async(LONG_TIMEOUT, "80% of the memory budget is used", async || {
        put(&url, "k", &"v".repeat(6000)).await.expect("small put should succeed");
        metrics::value_async(&url, "detcd_admitted_bytes").await.unwrap() > 0.8 * budget
    })
    .await;

    // `begin_call` asserts that this put on a new connection succeeds.
    let long_put = format!(r#"{{"key":"bA==","value":"{}"}}"#, "A".repeat(28_000));
    begin_call(&url, "kv/put", &long_put).await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: socket buffers that grow")]
async fn a_slow_client_gets_its_whole_response_after_the_member_has_stopped() {
    let (mut cluster, url) = start();
    put(&url, "k", &"v".repeat(240_000)).await.unwrap();
    let mut slow_client = begin_call(&url, "kv/range", r#"{"key":"aw=="}"#).await;

    cluster.terminate(0).unwrap();
    assert!(cluster.wait_exit(0, LONG_TIMEOUT).unwrap().is_some());

    let mut rest = String::new();
    slow_client.read_to_string(&mut rest).await.expect("connection should not be reset");
    assert!(rest.contains(r#""count":"1"}"#), "response truncated at {} bytes", rest.len());
}
