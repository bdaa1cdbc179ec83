//! Tests that clients which stop reading can't fill the kernel's socket buffers. Under cgroups v2,
//! those count against the memory limit. `tests/compat/vm` tries such a limit itself.

use crate::binary;
use crate::support::client::put;
use crate::support::metrics::metric;
use crate::support::timeouts::LONG_TIMEOUT;
use harness::{Cluster, eventually_async};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

const LIMIT_BYTES: usize = 64 << 20;
/// While they are idle, they fit into the limit. With full buffers they would not.
const WATCHERS: usize = 400;

/// The output that the kernel holds for the sockets of one port, in bytes.
#[derive(Debug, Default)]
struct Queues {
    /// In the fullest socket.
    longest: usize,
    /// In all sockets that the member has closed.
    closed: usize,
}

impl Queues {
    fn of(url: &str) -> Queues {
        const ESTABLISHED: &str = "01";

        let port: u16 = url.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
        let table = std::fs::read_to_string("/proc/net/tcp").expect("Linux");

        // A row begins like `7: 0100007F:094B 0200007F:A3F2 01 0000FFCB:00000000`; see proc(5).
        let mut queues = Queues::default();
        for row in table.lines().skip(1) {
            let columns: Vec<&str> = row.split_whitespace().collect();
            if !columns[1].ends_with(&format!(":{port:04X}")) {
                continue;
            }

            let bytes = usize::from_str_radix(&columns[4][..8], 16).expect("hexadecimal");
            queues.longest = queues.longest.max(bytes);
            if columns[3] != ESTABLISHED {
                queues.closed += bytes;
            }
        }
        queues
    }
}

/// Starts a JSON watch of the key `k`, and reads no more than its status.
async fn stalled_watcher(url: &str) -> TcpStream {
    let body = r#"{"create_request":{"key":"aw=="}}"#;
    let length = body.len();
    let request =
        format!("POST /v3/watch HTTP/1.1\r\nhost: x\r\ncontent-length: {length}\r\n\r\n{body}");

    // With a small buffer on this side, fewer events fill that of the member.
    let socket = TcpSocket::new_v4().expect("a descriptor is free");
    socket.set_recv_buffer_size(8 << 10).expect("any size is allowed");
    let address = url.trim_start_matches("http://").parse().expect("an address");
    let mut stream = socket.connect(address).await.expect("it listens");
    stream.write_all(request.as_bytes()).await.expect("it reads");

    let mut status = [0; 12];
    stream.read_exact(&mut status).await.expect("it responds");
    assert_eq!(&status, b"HTTP/1.1 200");
    stream
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc/net/tcp")]
async fn stalled_watchers_are_evicted_and_leave_nothing_in_the_kernel() {
    detcd_env::descriptors::raise_limit().expect("this process needs more");
    let limit = format!("--memory-limit-bytes={LIMIT_BYTES}");
    let cluster = Cluster::start(&binary(), 1, &[&limit]).expect("it starts");
    let url = cluster.endpoints().remove(0);

    let mut watchers = Vec::new();
    for _ in 0..WATCHERS {
        watchers.push(stalled_watcher(&url).await);
    }

    // These events are so short that only the charge for a full socket can cause an eviction.
    let value = "v".repeat(6000);
    eventually_async(LONG_TIMEOUT, "a third of the watchers is evicted", async || {
        for _ in 0..5 {
            put(&url, "k", &value).await.expect("another client is served");
        }
        let longest = Queues::of(&url).longest;
        assert!(longest < 256 << 10, "a socket holds {longest} bytes");

        metric(&url, r#"detcd_connections{port="clients"}"#).await < (WATCHERS * 2 / 3) as f64
    })
    .await;

    let closed = Queues::of(&url).closed;
    assert!(closed < 1 << 20, "closed sockets hold {closed} bytes");
}
