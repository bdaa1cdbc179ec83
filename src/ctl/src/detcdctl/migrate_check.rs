//! `migrate check`: whether an etcd can be followed, and the flags for each of its machines.

use crate::failure::{ERROR, Failure, Result};
use crate::metrics::Metrics;
use crate::options::Options;
use detcd_client::{Client, Config};
use detcd_config::url::Url;
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use detcd_proto::etcdserverpb::{self as api, Member};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The oldest release whose watches and hashes keep a deletion at the compact revision.
const OLDEST: [u64; 3] = [3, 5, 16];
/// The newest minor version that is known.
const NEWEST: [u64; 2] = [3, 7];
/// detcd's quota, unless it is set.
const QUOTA_BYTES: i64 = 2 << 30;
/// What is added to etcd's ports: for its private one, and for detcd's own two.
const PRIVATE_OFFSET: u16 = 10_000;
const OWN_OFFSET: u16 = 20_000;
/// How long the rates of writes are measured.
const MEASURING_TIME: Duration = Duration::from_secs(2);

/// Parts of the names of etcd's flags that detcd must have too.
const SAME_FLAGS: [&str; 14] = [
    "election-timeout",
    "heartbeat-interval",
    "cert-",
    "key-file",
    "trusted-ca-file",
    "crl-file",
    "auto-tls",
    "cipher-suites",
    "tls-m",
    "max-request-bytes",
    "max-txn-ops",
    "auth-token",
    "auto-compaction-",
    "progress-notify-interval",
];

#[derive(Default)]
struct Report {
    obstacles: Vec<String>,
    /// Flags that make detcd like the source.
    flags: Vec<String>,
    /// The same for each member, from its command line.
    own_flags: BTreeMap<u64, Vec<String>>,
}

pub(crate) async fn check(from: Vec<String>, options: &Options) -> Result<()> {
    let config = Config { endpoints: from, ..options.client.clone() };
    let (mut report, mut reached, mut clusters) = (Report::default(), None, Vec::new());
    for endpoint in &config.endpoints {
        match check_member(config.with_endpoint(endpoint), &mut report).await {
            Ok((client, cluster_id)) => {
                reached = Some(client);
                clusters.push(cluster_id);
            }
            Err(failure) => report.obstacles.push(format!("{endpoint}: {}", failure.text)),
        }
    }
    if clusters.iter().any(|id| *id != clusters[0]) {
        report.obstacles.push("these URLs belong to different clusters".into());
    }
    let mut members = Vec::new();
    if let Some(client) = &mut reached {
        match check_cluster(client, &mut report).await {
            Ok(listed) => members = listed,
            Err(failure) => report.obstacles.push(failure.text),
        }
        if report.obstacles.is_empty() {
            println!("{}", measure_rates(client).await?.describe());
        }
    }
    let unasked = members.iter().filter(|member| !report.own_flags.contains_key(&member.id));
    for url in Vec::from_iter(unasked.filter_map(|member| member.client_ur_ls.first())) {
        if let Err(failure) = check_member(config.with_endpoint(url), &mut report).await {
            report.obstacles.push(format!("{url}: {}", failure.text));
        }
    }
    report.obstacles.sort();
    report.obstacles.dedup();
    report.obstacles.iter().for_each(|text| println!("IN THE WAY  {text}"));
    if !report.obstacles.is_empty() {
        return Err(Failure::new(ERROR, "this cluster can't be followed yet"));
    }
    println!("This cluster can be followed (docs/switch.md).");
    println!(
        "Next, run `migrate files` on each node. Without a unit or a manifest, use these flags."
    );
    print_plan(&members, &config, report);
    Ok(())
}

async fn check_member(config: Config, report: &mut Report) -> Result<(Client, u64)> {
    let endpoint = config.endpoints[0].clone();
    let mut client = Client::connect_once(config).await?;
    let status = client.call_without_failover(api::StatusRequest {}).await?;
    let (version, header) = (&status.version, status.header.unwrap_or_default());
    println!("{endpoint}: {version}, {} bytes, revision {}", status.db_size, header.revision);
    let numbers: Vec<u64> = version.split(['.', '-']).map_while(|n| n.parse().ok()).collect();
    if numbers[..] < OLDEST[..] || numbers.get(..2) > Some(&NEWEST[..]) {
        report.obstacles.push(format!("{endpoint} has version {version}, and not 3.5.16 to 3.7"));
    }
    for error in &status.errors {
        report.obstacles.push(format!("the cluster reports: {}", error.trim()));
    }
    let metrics = Metrics::read(client.connector()).await.ok();
    let value = |name| metrics.as_ref().and_then(|metrics| metrics.value(name));
    let quota = value("etcd_server_quota_backend_bytes").map_or(0, |bytes| bytes as i64);
    let quota = quota.max(status.db_size_quota).max(status.db_size);
    if quota > QUOTA_BYTES && report.flags.is_empty() {
        report.flags.push(format!("--quota-backend-bytes={quota}"));
    }
    let page = client.connector().get("/v2/keys/", 1 << 20).await;
    if page.is_ok_and(|page| page.status().is_success()) {
        report.obstacles.push(format!("{endpoint} serves the v2 API, which is not copied"));
    }
    let page = client.connector().get("/debug/vars", 1 << 20).await;
    let page = page.map(|page| page.body().to_vec()).unwrap_or_default();
    report.own_flags.insert(header.member_id, flags_named(&page, &SAME_FLAGS));
    if let Some(reason) = listener_obstacle(&page) {
        report.obstacles.push(format!("{endpoint} {reason}"));
    }
    Ok((client, header.cluster_id))
}

/// Why detcd can't stand in front of all the ports of a member, if it can't.
fn listener_obstacle(page: &[u8]) -> Option<&'static str> {
    if !flags_named(page, &["listen-client-http-urls"]).is_empty() {
        return Some("has --listen-client-http-urls, whose clients would miss the switch");
    }

    let urls = flags_named(page, &["listen-client-urls"]).concat();
    if urls.contains("http://") && urls.contains("https://") {
        return Some("listens with and without TLS, and detcd forwards to only one address");
    }
    None
}

/// The flags in Go's page `/debug/vars` whose names have one of these parts.
fn flags_named(page: &[u8], parts: &[&str]) -> Vec<String> {
    let page: serde_json::Value = serde_json::from_slice(page).unwrap_or_default();
    let words = page["cmdline"].as_array().into_iter().flatten();
    let (mut words, mut flags) = (words.filter_map(|word| word.as_str()).peekable(), Vec::new());
    while let Some(word) = words.next() {
        let flag = word.trim_start_matches('-').trim_start_matches("experimental-");
        let name = flag.split('=').next().unwrap_or_default();
        if word.starts_with('-') && parts.iter().any(|part| name.contains(part)) {
            let value = words.next_if(|next| name == flag && !next.starts_with('-'));
            flags.push(format!("--{flag}{}", value.map_or(String::new(), |it| format!("={it}"))));
        }
    }
    flags
}

/// Returns the members.
async fn check_cluster(client: &mut Client, report: &mut Report) -> Result<Vec<Member>> {
    // Only the first piece is read.
    let mut stub = MaintenanceClient::new(client.channel());
    let first = async {
        stub.snapshot(client.request(api::SnapshotRequest {})).await?.into_inner().message().await
    };
    let refused = "no snapshot: {}; --user or the certificate must have the role root";
    first.await.map_err(|status| Failure::from(status).within(refused))?;
    let members = client.call(api::MemberListRequest { linearizable: true }).await?.members;
    for member in members.iter().filter(|one| one.is_learner || one.client_ur_ls.is_empty()) {
        report.obstacles.push(format!("member {:x} is a learner, or has not started", member.id));
    }
    Ok(members)
}

/// Revisions a second.
struct Rates {
    of_clients: f64,
    /// What the write-back can do: one write after the other.
    of_write_back: f64,
}

impl Rates {
    fn describe(&self) -> String {
        let Rates { of_clients, of_write_back } = self;
        let rates = format!(
            "Clients make {of_clients:.0} revisions a second now. After a switch, about \
             {of_write_back:.0} a second can be written back."
        );

        // Half is left for catching up after a peak.
        if *of_clients <= of_write_back / 2.0 {
            return rates;
        }
        format!(
            "WARNING  {rates} At this load the source may fall behind. Then only the slow way back \
             is left, on which clients wait for a restore."
        )
    }
}

/// Lists the alarms again and again. That changes nothing, but goes through the log and to the disk
/// like a write.
async fn measure_rates(client: &mut Client) -> Result<Rates> {
    let first = client.call(api::AlarmRequest::default()).await?.header.unwrap_or_default();
    let started_at = Instant::now();

    let mut last = first;
    let mut calls = 0.0;
    while started_at.elapsed() < MEASURING_TIME {
        last = client.call(api::AlarmRequest::default()).await?.header.unwrap_or_default();
        calls += 1.0;
    }

    let secs = started_at.elapsed().as_secs_f64();
    let revisions = (last.revision - first.revision) as f64;
    Ok(Rates { of_clients: revisions / secs, of_write_back: calls / secs })
}

/// The URLs of one machine.
struct Machine<'a> {
    member: &'a Member,
    /// Where etcd listens behind detcd.
    private: String,
    /// detcd's own ports, each as it is advertised and as it is bound.
    own: [String; 2],
    peer: [String; 2],
}

fn is_bindable(url: &Url) -> bool {
    url.ip().is_some() || url.host == "localhost"
}

fn machine(member: &Member) -> Option<Machine<'_>> {
    let client = Url::parse(member.client_ur_ls.first()?).ok()?;
    let peer = Url::parse(member.peer_ur_ls.first()?).ok()?;
    let moved = |url: &Url, host: &str, by: u16| {
        let scheme = if url.is_secure() { "https" } else { "http" };
        let host = if host.contains(':') { format!("[{host}]") } else { host.to_string() };
        format!("{scheme}://{host}:{}", url.port.checked_add(by).unwrap_or_else(|| url.port - by))
    };
    let [own, peer] = [&client, &peer].map(|url| {
        [&url.host[..], if is_bindable(url) { &url.host } else { "0.0.0.0" }]
            .map(|host| moved(url, host, OWN_OFFSET))
    });
    Some(Machine { member, private: moved(&client, "127.0.0.1", PRIVATE_OFFSET), own, peer })
}

fn print_plan(members: &[Member], config: &Config, report: Report) {
    let Report { mut flags, own_flags, .. } = report;
    let machines: Vec<Machine> = members.iter().filter_map(machine).collect();
    let peers: Vec<_> =
        machines.iter().map(|m| format!("{}={}", m.member.name, m.peer[0])).collect();
    flags.push(format!("--initial-cluster={}", peers.join(",")));
    let Config { cacert, cert, key, user, .. } = config;
    for (flag, value) in
        [("trusted-ca-file", cacert), ("cert-file", cert), ("key-file", key), ("user", user)]
    {
        flags.extend((!value.is_empty()).then(|| format!("--follow-{flag}={value}")));
    }
    flags.extend((!user.is_empty()).then(|| "--follow-password-file=FILE".to_string()));
    println!(
        "\nSettings that etcd has from variables or from a file can't be seen. Give detcd the same \
         for certificates\n(also --client-cert-auth), --max-request-bytes, --max-txn-ops, \
         --auth-token and --auto-compaction-*.\nGive both a --watch-progress-notify-interval well \
         below the time between two compactions.\nIf etcd's certificate is not valid for \
         127.0.0.1, use the machine's address with the private port."
    );
    for Machine { member, private, own: [own, bound], peer: [peer, peer_bound] } in &machines {
        let (name, public) = (&member.name, member.client_ur_ls.join(","));
        let front = Url::parse_list(&public).unwrap_or_default().into_iter().map(|url| {
            match is_bindable(&url) {
                true => url.text,
                false => url.text.replacen(&url.host, "0.0.0.0", 1),
            }
        });
        let front = Vec::from_iter(front.collect::<BTreeSet<_>>()).join(",");
        println!("\nOn {name}, to follow:");
        println!("  detcd --name={name} --data-dir=/var/lib/detcd --follow={public} \\");
        println!("    --listen-client-urls={bound} --advertise-client-urls={own} \\");
        println!("    --listen-peer-urls={peer_bound} --initial-advertise-peer-urls={peer} \\");
        let flags = [&flags[..], own_flags.get(&member.id).map_or(&[], |own| own)].concat();
        println!("    {}", flags.join(" \\\n    "));
        println!("Later, to stand in front, restart etcd with --listen-client-urls={private}");
        println!("and detcd with these instead (in front goes every URL on which etcd listened):");
        println!("    --follow={private} --forward-url={private} \\");
        println!("    --listen-front-urls={front} --advertise-client-urls={public}");
    }
    let own: Vec<&str> = machines.iter().map(|machine| &machine.own[0][..]).collect();
    println!("\nThen: detcdctl --endpoints={} migrate status", own.join(","));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flags_of_certificates_and_limits_are_taken_over_in_both_spellings() {
        let page = br#"{"cmdline": ["etcd", "--name", "cert-1", "--client-cert-auth", "-key-file",
            "/k", "--experimental-watch-progress-notify-interval=5s", "--data-dir=/key-file"]}"#;
        let wanted = ["--client-cert-auth", "--key-file=/k", "--watch-progress-notify-interval=5s"];
        assert_eq!(flags_named(page, &SAME_FLAGS), wanted);
        assert_eq!(listener_obstacle(page), None);
    }

    #[test]
    fn ports_that_cannot_be_forwarded_are_in_the_way() {
        for flag in
            ["--listen-client-http-urls=http://a", "--listen-client-urls=https://a,http://b"]
        {
            let page = format!(r#"{{"cmdline": ["etcd", "{flag}"]}}"#);
            assert!(listener_obstacle(page.as_bytes()).is_some(), "{flag}");
        }
    }

    #[test]
    fn the_peer_port_stays_on_the_network_of_the_peers_and_names_are_not_bound() {
        let member = Member {
            client_ur_ls: vec!["http://db.example:2379".into()],
            peer_ur_ls: vec!["https://10.1.0.1:2380".into()],
            ..Member::default()
        };
        let Machine { own, peer, .. } = machine(&member).unwrap();
        assert_eq!(own, ["http://db.example:22379", "http://0.0.0.0:22379"]);
        assert_eq!(peer, ["https://10.1.0.1:22380"; 2]);
    }
}
