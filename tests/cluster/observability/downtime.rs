//! Compares the downtime that a client measures on real processes with that of the timeline, of its
//! replay, and of a what-if prediction.
//!
//! These tests measure time, so only a nightly stage runs them. `--nocapture` prints the figures of
//! `docs/reference/evidence.md`.

use crate::binary;
use crate::support::client::{kv, leader, put_request, wait_writable, with_timeout};
use harness::simulator::simulator;
use harness::{Cluster, Run};
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use tokio::time::{interval, sleep};

const TIMEOUT: Duration = Duration::from_secs(40);
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// The shortest time without a successful write that counts as downtime.
const GAP_MIN: Duration = Duration::from_secs(1);
const DEFAULT_ELECTION_MS: u64 = 1_000;
/// How far a figure may be from the client's downtime, as a share of it.
const ERROR_MAX: f64 = 0.15;

#[derive(Clone, Copy, Debug)]
enum Outage {
    /// One follower is down, and the peer traffic of the other members flaps eight times.
    Flapping,
    /// The leader and a follower are down for 20 s.
    MajorityDown,
    /// Both followers are paused three times for 4 s.
    PausedFollowers,
}

/// A cluster that went through an outage.
struct Measured {
    cluster: Cluster,
    /// The downtime that the client saw.
    client_secs: f64,
}

#[tokio::test]
#[ignore = "measures time, so it needs an idle machine"]
async fn downtime_of_a_flapping_link_matches_the_clients() {
    compare(Outage::Flapping, 3_000).await;
}

#[tokio::test]
#[ignore = "measures time, so it needs an idle machine"]
async fn downtime_of_a_lost_majority_matches_the_clients() {
    compare(Outage::MajorityDown, 2_000).await;
}

#[tokio::test]
#[ignore = "measures time, so it needs an idle machine"]
async fn downtime_of_paused_followers_matches_the_clients() {
    compare(Outage::PausedFollowers, 5_000).await;
}

/// Causes the outage with the default election timeout and with `election_ms`. The prediction for
/// the second run is made from the recordings of the first.
async fn compare(outage: Outage, election_ms: u64) {
    let original = measure(outage, DEFAULT_ELECTION_MS).await;
    let changed = measure(outage, election_ms).await;

    let [recorded_secs, replayed_secs] = original.recorded_and_replayed_secs();
    let figures = [
        ("timeline", recorded_secs, original.client_secs),
        ("replay", replayed_secs, original.client_secs),
        ("changed timeline", changed.recorded_and_replayed_secs()[0], changed.client_secs),
        ("prediction", original.predicted_secs(election_ms), changed.client_secs),
    ];
    for (name, secs, _) in figures {
        println!("{outage:?}, {name}: {secs:.1} s");
    }
    for (name, secs, client_secs) in figures {
        assert!((secs - client_secs).abs() <= ERROR_MAX * client_secs, "{outage:?}, {name}");
    }
}

async fn measure(outage: Outage, election_ms: u64) -> Measured {
    let flag = format!("--election-timeout={election_ms}");
    let mut cluster = Cluster::start_with_latency(&binary(), 3, &[&flag], Duration::ZERO).unwrap();
    let urls = cluster.endpoints();
    assert!(wait_writable(&urls[0], TIMEOUT).await, "cluster should accept writes");

    let (successes, times) = mpsc::channel();
    let writer = tokio::spawn(write(urls.clone(), successes));
    sleep(Duration::from_secs(3)).await;

    let first = leader(&urls, TIMEOUT).await.expect("cluster should have a leader");
    outage.cause(&mut cluster, first).await;
    assert!(wait_writable(&urls[first], TIMEOUT).await, "writes should resume");

    // The last events are still being written to the files.
    sleep(Duration::from_secs(3)).await;
    writer.abort();
    let times: Vec<Instant> = times.try_iter().collect();
    let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
    let client_secs = gaps.filter(|gap| *gap >= GAP_MIN).sum::<Duration>().as_secs_f64();

    for member in 0..urls.len() {
        cluster.kill(member).unwrap();
    }
    println!("{outage:?} with {flag}: the client saw {client_secs:.1} s");
    Measured { cluster, client_secs }
}

/// Sends puts to each member in turn without waiting for responses, and reports each success.
async fn write(urls: Vec<String>, successes: mpsc::Sender<Instant>) {
    let clients: Vec<_> = urls.iter().map(|url| kv(url)).collect();
    let mut ticks = interval(WRITE_INTERVAL);
    for mut client in clients.into_iter().cycle() {
        ticks.tick().await;
        let successes = successes.clone();
        tokio::spawn(async move {
            if with_timeout(client.put(put_request("key", "value"))).await.is_ok() {
                let _measurement_is_over = successes.send(Instant::now());
            }
        });
    }
}

impl Outage {
    async fn cause(self, cluster: &mut Cluster, leader: usize) {
        let followers = [(leader + 1) % 3, (leader + 2) % 3];
        match self {
            Outage::Flapping => {
                cluster.kill(followers[0]).unwrap();
                sleep(Duration::from_secs(2)).await;
                for (is_blocked, ms) in [(true, 2_000), (false, 600)].repeat(8) {
                    // Either member can carry both directions over the connection that it opens.
                    cluster.set_peer_port_blocked(leader, is_blocked);
                    cluster.set_peer_port_blocked(followers[1], is_blocked);
                    sleep(Duration::from_millis(ms)).await;
                }
            }
            Outage::MajorityDown => {
                cluster.kill(followers[0]).unwrap();
                cluster.kill(leader).unwrap();
                sleep(Duration::from_secs(20)).await;
                cluster.spawn(followers[0]).unwrap();
                cluster.spawn(leader).unwrap();
            }
            Outage::PausedFollowers => {
                for signal in ["-STOP", "-CONT"].repeat(3) {
                    cluster.signal(followers[0], signal).unwrap();
                    cluster.signal(followers[1], signal).unwrap();
                    sleep(Duration::from_secs(4)).await;
                }
            }
        }
    }
}

/// Returns the words that follow `label` in the simulator's output.
fn simulate(arguments: &[&str], label: &str) -> Vec<String> {
    let output = simulator(Path::new(env!("CARGO_MANIFEST_DIR")), arguments).run_ok();
    let line = output.lines().find_map(|line| line.strip_prefix(label));
    line.unwrap_or_else(|| panic!("{output}")).split_whitespace().map(String::from).collect()
}

impl Measured {
    fn recordings(&self) -> &str {
        self.cluster.members[0].dir.parent().unwrap().to_str().unwrap()
    }

    /// The downtime on the timeline of the recordings, and on that of their replay.
    fn recorded_and_replayed_secs(&self) -> [f64; 2] {
        // For example: "16000 ms recorded, 16100 ms replayed."
        let words = simulate(&["from-recording", self.recordings()], "# Total downtime:");
        [&words[0], &words[3]].map(|ms| ms.parse::<f64>().unwrap() / 1_000.0)
    }

    fn predicted_secs(&self, election_ms: u64) -> f64 {
        // The minimum, median and maximum of both plans, each with its unit.
        let change = format!("election_ms={election_ms}");
        let words = simulate(&["replay", self.recordings(), "--set", &change], "outage time");
        assert_eq!(words[9], "s", "{words:?}");
        words[8].parse().unwrap()
    }
}
