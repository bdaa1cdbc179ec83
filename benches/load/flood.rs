//! A quiet client alone and beside one that floods, ours beside etcd's. Each has its own address.

use crate::compare::{figure, markdown};
use crate::failover::leader;
use crate::operate::{QUOTA, load, text};
use crate::options::CompareOptions;
use crate::secure::add_root;
use crate::stats::{Report, Sample, median};
use crate::workload::{Tickets, key, kv, open, value};
use detcd_proto::etcdserverpb::auth_client::AuthClient;
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use detcd_proto::etcdserverpb::watch_client::WatchClient;
use detcd_proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use futures::future::{join_all, try_join_all};
use futures::{StreamExt, stream};
use harness::Cluster;
use std::path::Path;
use std::time::{Duration, Instant};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

/// The floods, each with the calls that it keeps under way.
const FLOODS: [(&str, usize); 5] =
    [("alone", 0), ("lists", 64), ("puts", 64), ("watches", 500), ("logins", 400)];
/// The keys of a list, of 1 KiB each.
const KEYS: u64 = 5000;
/// What the quiet client does.
const PUTS_PER_SECOND: u64 = 500;
const PUTS: u64 = 5000;
/// Puts that are left after this time count as failed, with the time that they have waited.
const RUN_MAX: Duration = Duration::from_secs(20);
const LEASES: u64 = 1000;
const TTL_SECS: i64 = 6;

/// Runs all rounds and prints the table.
pub(crate) async fn run(options: &CompareOptions) -> Result<(), String> {
    let binaries = [options.etcd.as_ref().expect("clap requires it"), &options.detcd];
    let mut table = markdown("flood | p99 ms | failed puts | lost leases | peak RSS MiB");
    for flood @ (name, _) in FLOODS {
        if !options.groups.is_empty() && !options.groups.iter().any(|group| group == name) {
            continue;
        }
        let mut rounds = [Vec::new(), Vec::new()];
        for (at, binary) in binaries.iter().enumerate().cycle().take(2 * options.rounds) {
            let figures = measure(binary, flood, options).await?;
            println!("{name}, {}: {figures:.1?}", binary.display());
            rounds[at].push(figures);
        }
        let cell = |column: usize| {
            let of =
                |at: usize| figure(median(rounds[at].iter().map(|round| round[column]).collect()));
            format!("{} / {}", of(1), of(0))
        };
        table.add_row([name.to_string()].into_iter().chain((0..4).map(cell)));
    }
    println!(
        "\nThe quiet client at detcd / at etcd, medians of {} rounds\n\n{table}",
        options.rounds
    );
    Ok(())
}

/// Runs one flood on a new cluster. Returns one figure for each column.
async fn measure(
    binary: &Path,
    (flood, calls): (&'static str, usize),
    options: &CompareOptions,
) -> Result<[f64; 4], String> {
    let cluster = Cluster::start(binary, options.members, &QUOTA).map_err(text)?;
    let endpoints = cluster.endpoints();
    let url = endpoints[leader(&endpoints, Duration::from_secs(60)).await?].clone();
    if flood == "lists" {
        let keys = KEYS / options.shrink;
        load(&url, &[], "fill", &format!("--total {keys} --val-size 1024"), keys).await?;
    }
    let mut quiet = Quiet { channel: open(&url).await?, token: None };
    if flood == "logins" {
        add_root(quiet.channel.clone()).await.map_err(text)?;
        quiet.token = Some(log_in(&quiet.channel, "root").await.map_err(text)?);
    }
    let ids =
        try_join_all((0..LEASES / options.shrink).map(|_| quiet.grant())).await.map_err(text)?;
    // The flood has a thread of its own: decoding its responses must not delay the quiet client.
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let flooder = std::thread::Builder::new().spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime starts").block_on(async {
            let endpoint = Endpoint::from_shared(url).expect("the address of a member");
            let endpoint = detcd_net::with_window(endpoint, detcd_net::CLIENT_WINDOW);
            let endpoint = endpoint.local_address(Some([127, 0, 0, 2].into()));
            let channels = [(); 8].map(|()| endpoint.connect_lazy());
            let all = join_all(channels.iter().cycle().take(calls).map(|to| repeat(flood, to)));
            futures::future::select(all, stopped).await;
        });
    });
    let flooder = flooder.map_err(text)?;
    let report = tokio::select! {
        biased;
        report = quiet.put_all(PUTS / options.shrink) => report,
        () = quiet.keep_alive(&ids) => unreachable!("it never ends"),
    };
    let peak = harness::usage::peak_rss_mib(&cluster.pids());
    drop(stop);
    flooder.join().expect("the flood does not panic");
    let lost = ids.len() - quiet.renew(&ids).await.map_err(text)?;
    Ok([report.percentiles_ms[2], report.errors.values().sum::<u64>() as f64, lost as f64, peak])
}

/// Makes one call of a flood after the other, whether they fail or not.
async fn repeat(flood: &str, channel: &Channel) {
    let all = || prost::bytes::Bytes::from_static(&[0]);
    loop {
        let called = match flood {
            "lists" => {
                let list = pb::RangeRequest { key: all(), range_end: all(), ..Default::default() };
                kv(channel).range(list).await.map(drop)
            }
            "puts" => {
                let put = pb::PutRequest {
                    key: "/flood".into(),
                    value: value(1 << 20),
                    ..Default::default()
                };
                kv(channel).put(put).await.map(drop)
            }
            // Each stream gets every put ten times, until it has had enough.
            "watches" => {
                let create =
                    pb::WatchCreateRequest { key: all(), range_end: all(), ..Default::default() };
                let create =
                    pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
                let creates = stream::iter(vec![create; 10]).chain(stream::pending());
                match WatchClient::new(channel.clone()).watch(creates).await {
                    Ok(events) => {
                        events.into_inner().take(10_000).count().await;
                        Ok(())
                    }
                    Err(status) => Err(status),
                }
            }
            _ => log_in(channel, "wrong").await.map(drop),
        };
        if called.is_err() {
            tokio::task::yield_now().await;
        }
    }
}

async fn log_in(channel: &Channel, password: &str) -> Result<String, Status> {
    let login = pb::AuthenticateRequest { name: "root".into(), password: password.into() };
    Ok(AuthClient::new(channel.clone()).authenticate(login).await?.into_inner().token)
}

struct Quiet {
    channel: Channel,
    token: Option<String>,
}

impl Quiet {
    fn signed<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.parse().expect("a token is ASCII"));
        }
        request
    }

    async fn grant(&self) -> Result<i64, Status> {
        let grant = self.signed(pb::LeaseGrantRequest { ttl: TTL_SECS, id: 0 });
        Ok(LeaseClient::new(self.channel.clone()).lease_grant(grant).await?.into_inner().id)
    }

    /// Returns the number of leases that are alive.
    async fn renew(&self, ids: &[i64]) -> Result<usize, Status> {
        let renewals: Vec<_> = ids.iter().map(|id| pb::LeaseKeepAliveRequest { id: *id }).collect();
        let renewals = self.signed(stream::iter(renewals));
        let renewed = LeaseClient::new(self.channel.clone()).lease_keep_alive(renewals).await?;
        let renewed: Vec<_> = renewed.into_inner().take(ids.len()).collect().await;
        renewed.into_iter().map(|lease| Ok(usize::from(lease?.ttl > 0))).sum()
    }

    /// Renews after a third of the TTL, as etcd's client does.
    async fn keep_alive(&self, ids: &[i64]) {
        loop {
            let pause = tokio::time::sleep(Duration::from_secs(TTL_SECS.unsigned_abs()) / 3);
            let _tried_again = tokio::join!(self.renew(ids), pause);
        }
    }

    /// A put that waits for an earlier one counts that time too.
    async fn put_all(&self, total: u64) -> Report {
        let (tickets, begin) = (Tickets::new(total, PUTS_PER_SECOND), Instant::now());
        let put = async |_| {
            let (mut client, mut sample) = (kv(&self.channel), Sample::default());
            while let Some((number, due)) = tickets.take().await {
                let put = pb::PutRequest {
                    key: key(number % 100),
                    value: value(256),
                    ..Default::default()
                };
                let left = RUN_MAX.saturating_sub(begin.elapsed());
                match tokio::time::timeout(left, client.put(self.signed(put))).await {
                    Ok(Ok(_)) => sample.success(due.elapsed()),
                    Ok(Err(status)) => sample.failure(&status),
                    Err(_) => {
                        sample.success(due.elapsed());
                        sample.failure(&Status::deadline_exceeded("the run is over"));
                    }
                }
            }
            sample
        };
        let mut all = Sample::default();
        join_all((0..100).map(put)).await.into_iter().for_each(|sample| all.merge(sample));
        Report::new("quiet".to_string(), all, begin.elapsed())
    }
}
