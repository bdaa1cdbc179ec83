//! `migrate check`: whether detcd can copy an etcd cluster, and whether the write-back, which
//! copies new writes back to etcd after the switch, would keep up.

use crate::detcdctl::failure::{ERROR, Failure, Result};
use crate::detcdctl::options::Options;
use detcd_client::{Client, Config};
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use detcd_proto::etcdserverpb::{self as api, Member};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The oldest supported etcd release. In earlier ones, watches and hashes omit a deletion that
/// happened exactly at the compact revision.
const OLDEST: [u64; 3] = [3, 5, 16];
/// The newest minor version that is known.
const NEWEST: [u64; 2] = [3, 7];
/// How long the rates of writes are measured.
const MEASURING_TIME: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Report {
    obstacles: Vec<String>,
    /// The ids of the members that were checked.
    checked: BTreeSet<u64>,
}

/// Runs `migrate check` on the etcd cluster at the URLs `from`, and prints all obstacles.
pub(crate) async fn check(from: Vec<String>, options: &Options) -> Result<()> {
    let config = Config { endpoints: from, ..options.client.clone() };
    let mut report = Report::default();

    // Check the members at the given URLs.
    let mut reached = None;
    let mut clusters = Vec::new();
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

    // Check the cluster as a whole, through any member that has responded.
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

    // Check the remaining members, at the URLs that they advertise.
    let unasked = members.iter().filter(|member| !report.checked.contains(&member.id));
    for url in Vec::from_iter(unasked.filter_map(|member| member.client_ur_ls.first())) {
        if let Err(failure) = check_member(config.with_endpoint(url), &mut report).await {
            report.obstacles.push(format!("{url}: {}", failure.text));
        }
    }

    report.obstacles.sort();
    report.obstacles.dedup();
    for obstacle in &report.obstacles {
        println!("IN THE WAY  {obstacle}");
    }
    if !report.obstacles.is_empty() {
        return Err(Failure::new(ERROR, "this cluster can't be followed yet"));
    }
    println!("This cluster can be followed. `migrate files` writes the files for each node.");
    Ok(())
}

/// Checks the version, the alarms and the ports of a member. Returns its client and its cluster id.
async fn check_member(config: Config, report: &mut Report) -> Result<(Client, u64)> {
    let endpoint = config.endpoints[0].clone();
    let mut client = Client::connect_once(config).await?;
    let status = client.call_without_failover(api::StatusRequest {}).await?;
    let version = &status.version;
    let header = status.header.unwrap_or_default();
    println!("{endpoint}: {version}, {} bytes, revision {}", status.db_size, header.revision);

    let numbers: Vec<u64> = version.split(['.', '-']).map_while(|part| part.parse().ok()).collect();
    if numbers[..] < OLDEST[..] || numbers.get(..2) > Some(&NEWEST[..]) {
        report.obstacles.push(format!("{endpoint} has version {version}, and not 3.5.16 to 3.7"));
    }
    for error in &status.errors {
        report.obstacles.push(format!("the cluster reports: {}", error.trim()));
    }

    let page = client.connector().get("/v2/keys/", 1 << 20).await;
    if page.is_ok_and(|page| page.status().is_success()) {
        report.obstacles.push(format!("{endpoint} serves the v2 API, which is not copied"));
    }

    let page = client.connector().get("/debug/vars", 1 << 20).await;
    let page = page.map(|page| page.body().to_vec()).unwrap_or_default();
    report.checked.insert(header.member_id);
    if let Some(reason) = listener_obstacle(&page) {
        report.obstacles.push(format!("{endpoint} {reason}"));
    }
    Ok((client, header.cluster_id))
}

/// Why detcd can't proxy all client ports of an etcd member; `None` if it can. `page` is the
/// member's `/debug/vars`.
fn listener_obstacle(page: &[u8]) -> Option<&'static str> {
    if flag_value(page, "listen-client-http-urls").is_some() {
        return Some("has --listen-client-http-urls, whose clients would miss the switch");
    }

    let urls = flag_value(page, "listen-client-urls")?;
    if urls.contains("http://") && urls.contains("https://") {
        return Some("listens with and without TLS, and detcd forwards to only one address");
    }
    None
}

/// The value of a flag on the command line in Go's page `/debug/vars`. Settings from variables or
/// from a file are not there; `migrate files` checks those.
fn flag_value(page: &[u8], name: &str) -> Option<String> {
    let page: serde_json::Value = serde_json::from_slice(page).ok()?;
    let words = page["cmdline"].as_array()?.iter().filter_map(|word| word.as_str());
    let mut parts = words.flat_map(|word| word.splitn(2, '='));

    parts.find(|part| part.starts_with('-') && part.trim_start_matches('-') == name)?;
    parts.next().map(String::from)
}

/// Checks that this user may take a snapshot, and that all members vote. Returns the members.
async fn check_cluster(client: &mut Client, report: &mut Report) -> Result<Vec<Member>> {
    // The first chunk is enough to test the permission.
    let mut stub = MaintenanceClient::new(client.channel());
    let first = async {
        stub.snapshot(client.request(api::SnapshotRequest {})).await?.into_inner().message().await
    };
    let refused = "no snapshot: {}; --user or the certificate must have the role root";
    first.await.map_err(|status| Failure::from(status).within(refused))?;

    let members = client.call(api::MemberListRequest { linearizable: true }).await?.members;
    for member in
        members.iter().filter(|member| member.is_learner || member.client_ur_ls.is_empty())
    {
        report.obstacles.push(format!("member {:x} is a learner, or has not started", member.id));
    }
    Ok(members)
}

/// Write rates, in revisions a second.
struct Rates {
    of_clients: f64,
    /// The most that the write-back can reach, since it sends its writes one at a time.
    of_write_back: f64,
}

impl Rates {
    fn describe(&self) -> String {
        let Rates { of_clients, of_write_back } = self;
        let rates = format!(
            "Clients make {of_clients:.0} revisions a second now. After a switch, about \
             {of_write_back:.0} a second can be written back."
        );

        // The write-back needs half of its capacity in reserve, to catch up after a peak.
        if *of_clients <= of_write_back / 2.0 {
            return rates;
        }
        format!(
            "WARNING  {rates} At this load the source may fall behind. Then only the slow way back \
             is left, on which clients wait for a restore."
        )
    }
}

/// Measures the clients' write rate, and how many sequential writes per second etcd can take. As a
/// test write it lists the alarms, which changes nothing but goes through the log and to the disk.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_is_found_in_both_spellings() {
        let page = br#"{"cmdline": ["etcd", "--name", "b", "-b=1"]}"#;
        assert_eq!(flag_value(page, "name").as_deref(), Some("b"));
        assert_eq!(flag_value(page, "b").as_deref(), Some("1"));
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
}
