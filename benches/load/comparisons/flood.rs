//! `load flood`: a quiet client alone, and beside one that floods the leader.

use super::closed_loop;
use super::quiet_client::QuietClient;
use super::rounds::{MEMBERS, RoundOptions};
use crate::client::{LARGE_QUOTA, connect, endpoint, find_leader, kv, requests, value};
use crate::report::{Summary, markdown_table};
use anyhow::Result;
use bytes::Bytes;
use clap::{Args, ValueEnum};
use detcd_proto::etcdserverpb as pb;
use futures::future::join_all;
use futures::{StreamExt, stream};
use harness::{Cluster, Run, usage};
use pb::auth_client::AuthClient;
use pb::watch_client::WatchClient;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::oneshot;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

const QUIET_PUTS: u64 = 5000;
const QUIET_LEASES: u64 = 1000;
/// A member tells clients apart by their addresses, so the flood has its own.
const FLOOD_ADDRESS: [u8; 4] = [127, 0, 0, 2];
const FLOOD_CONNECTIONS: usize = 8;
const FILL_CLIENTS: usize = 500;
const LIST_KEYS: u64 = 5000;
const LIST_VALUE_BYTES: usize = 1024;
const WRITERS: usize = 300;
/// A multiple of the writers, so that each has keys of its own.
const WRITER_KEYS: usize = 30 * WRITERS;
const WRITER_VALUE_BYTES: usize = 8000;
/// The flag that detcd gets beside the writers. etcd has no such flag.
const MEMORY_LIMIT: &str = "--memory-limit-bytes=1073741824";
const WATCHES_PER_STREAM: usize = 10;
const RESPONSES_PER_STREAM: usize = 10_000;
/// As both ends of a range, this means all keys.
const ALL: Bytes = Bytes::from_static(&[0]);
/// The name of the user, its role, and its password.
const ROOT: &str = "root";

#[derive(Args)]
pub(crate) struct FloodOptions {
    #[command(flatten)]
    rounds: RoundOptions,
    /// Run only these floods.
    #[arg(long, value_name = "FLOOD", value_delimiter = ',')]
    only: Vec<Flood>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Flood {
    /// No flood.
    Alone,
    /// Reads of all keys.
    Lists,
    /// Puts of 1 MiB.
    Puts,
    /// Puts of 8 kB to many keys, which cause one checkpoint after the other.
    Writers,
    /// Watches of all keys.
    Watches,
    /// Logins with a wrong password.
    Logins,
}

impl Flood {
    fn calls_in_flight(self) -> usize {
        match self {
            Flood::Alone => 0,
            Flood::Lists | Flood::Puts => 64,
            Flood::Writers => WRITERS,
            Flood::Watches => 500,
            Flood::Logins => 400,
        }
    }

    /// Floods until the sender of `stopped` is dropped. Returns the number of successful calls.
    async fn run(self, endpoint: Endpoint, stopped: oneshot::Receiver<()>) -> u64 {
        let channels: Vec<_> = (0..FLOOD_CONNECTIONS).map(|_| endpoint.connect_lazy()).collect();
        let successes = AtomicU64::new(0);

        let callers = (0..self.calls_in_flight())
            .map(|caller| self.repeat(&channels[caller % FLOOD_CONNECTIONS], caller, &successes));
        futures::future::select(join_all(callers), stopped).await;
        successes.into_inner()
    }

    /// Makes one call after the other, whether they fail or not. No two calls have the same number.
    async fn repeat(self, channel: &Channel, caller: usize, successes: &AtomicU64) {
        for number in (caller..).step_by(self.calls_in_flight()) {
            if self.call(channel, number).await.is_ok() {
                successes.fetch_add(1, Ordering::Relaxed);
            } else {
                // A call that fails at once must not keep the others from running.
                tokio::task::yield_now().await;
            }
        }
    }

    async fn call(self, channel: &Channel, number: usize) -> Result<(), Status> {
        match self {
            Flood::Alone => unreachable!("it has no calls in flight"),
            Flood::Lists => list_all(channel).await,
            Flood::Puts => put(channel, "/flood".into(), 1 << 20).await,
            Flood::Writers => {
                let key = format!("/flood/{}", number % WRITER_KEYS);
                put(channel, key.into(), WRITER_VALUE_BYTES).await
            }
            Flood::Watches => watch_all(channel).await,
            Flood::Logins => log_in(channel, "wrong").await.map(drop),
        }
    }
}

/// What the quiet client has seen, and the memory of all members.
struct Measurement {
    puts: Summary,
    lost_leases: usize,
    peak_rss_mib: f64,
}

/// Runs all rounds and prints the table.
pub(crate) async fn run(options: &FloodOptions) -> Result<()> {
    let rounds = &options.rounds;
    let floods = if options.only.is_empty() { Flood::value_variants() } else { &options.only };

    let mut table =
        markdown_table("flood | p99 ms | max ms | failed puts | lost leases | peak RSS MiB");
    for &flood in floods {
        let results = rounds.run(async |binary| measure(binary, flood).await).await?;
        table.add_row([
            format!("{flood:?}"),
            results.cell(|round| round.puts.latency.p99_ms),
            results.cell(|round| round.puts.latency.max_ms),
            results.cell(|round| round.puts.error_count() as f64),
            results.cell(|round| round.lost_leases as f64),
            results.cell(|round| round.peak_rss_mib),
        ]);
    }

    rounds.print_table(&table);
    Ok(())
}

/// Runs one flood on a new cluster.
async fn measure(binary: &Path, flood: Flood) -> Result<Measurement> {
    let mut flags = vec![LARGE_QUOTA];
    if flood == Flood::Writers && is_detcd(binary)? {
        flags.push(MEMORY_LIMIT);
    }

    let cluster = Cluster::start(binary, MEMBERS, &flags)?;
    let url = &cluster.members[find_leader(&cluster).await?].client_url;
    if flood == Flood::Lists {
        closed_loop::fill(url, FILL_CLIENTS, LIST_KEYS, LIST_VALUE_BYTES).await?;
    }

    let channel = connect(url).await?;
    let mut token = None;
    if flood == Flood::Logins {
        enable_authentication(&channel).await?;
        token = Some(log_in(&channel, ROOT).await?.parse()?);
    }
    let quiet_client = QuietClient::new(channel, token, QUIET_LEASES).await?;

    // The flood has a thread of its own: decoding its responses must not delay the quiet client.
    let (stop, stopped) = oneshot::channel();
    let calls = flood.run(endpoint(url)?.local_address(Some(FLOOD_ADDRESS.into())), stopped);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let thread = std::thread::Builder::new().spawn(move || runtime.block_on(calls))?;

    let puts = quiet_client.run(QUIET_PUTS).await;
    let peak_rss_mib = usage::peak_rss_mib(&cluster.pids());
    drop(stop);
    let flood_calls = thread.join().expect("the flood does not panic");

    let lost_leases = quiet_client.renew_leases().await?;
    println!("  {flood:?}: {flood_calls} calls; {lost_leases} leases lost; puts: {puts}");
    Ok(Measurement { puts, lost_leases, peak_rss_mib })
}

/// The baseline may be an older detcd, so only the binary can tell.
fn is_detcd(binary: &Path) -> Result<bool> {
    Ok(Command::new(binary).arg("--version").try_run_ok()?.contains("detcd Version"))
}

async fn list_all(channel: &Channel) -> Result<(), Status> {
    let list = pb::RangeRequest { key: ALL, range_end: ALL, ..Default::default() };
    kv(channel).range(list).await.map(drop)
}

async fn put(channel: &Channel, key: Bytes, value_bytes: usize) -> Result<(), Status> {
    kv(channel).put(requests::put(key, value(value_bytes))).await.map(drop)
}

/// Opens a stream that gets each put of the quiet client several times, and reads it for a while.
async fn watch_all(channel: &Channel) -> Result<(), Status> {
    let create = pb::WatchCreateRequest { key: ALL, range_end: ALL, ..Default::default() };
    let creates = stream::iter(vec![requests::watch(create); WATCHES_PER_STREAM]);

    let mut client = WatchClient::new(channel.clone());
    let responses = client.watch(creates.chain(stream::pending())).await?.into_inner();
    responses.take(RESPONSES_PER_STREAM).count().await;
    Ok(())
}

/// Returns a token of `root`.
async fn log_in(channel: &Channel, password: &str) -> Result<String, Status> {
    let login = pb::AuthenticateRequest { name: ROOT.into(), password: password.into() };
    Ok(AuthClient::new(channel.clone()).authenticate(login).await?.into_inner().token)
}

async fn enable_authentication(channel: &Channel) -> Result<()> {
    let user =
        pb::AuthUserAddRequest { name: ROOT.into(), password: ROOT.into(), ..Default::default() };
    let grant = pb::AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() };

    let mut auth = AuthClient::new(channel.clone());
    auth.user_add(user).await?;
    auth.user_grant_role(grant).await?;
    auth.auth_enable(pb::AuthEnableRequest {}).await?;
    Ok(())
}
