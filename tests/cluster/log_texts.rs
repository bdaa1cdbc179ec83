//! Members log every text that docs/reference/compatibility.md lists for tools, with the listed
//! fields.

use crate::binary;
use anyhow::ensure;
use harness::{Cluster, Run, detcdctl, retry};
use std::time::Duration;

const PAGE: &str = include_str!("../../docs/reference/compatibility.md");
/// Generous, because the machine may be busy.
const SOON: Duration = Duration::from_secs(60);

/// For each row of the table, the parts of a line: its text and its fields.
fn listed() -> Vec<Vec<String>> {
    let (_, section) = PAGE.split_once("## Log texts").expect("the page has the section");
    let rows = section.lines().skip_while(|line| !line.starts_with("| `"));
    let parts = |row: &str| {
        let cells: Vec<&str> = row.split('|').collect();
        let fields = cells[2].split('`').skip(1).step_by(2).map(|name| format!("\"{name}\":"));
        fields.chain([cells[1].trim().trim_matches('`').to_string()]).collect()
    };
    rows.take_while(|line| line.starts_with('|')).map(parts).collect()
}

/// Runs the client until it succeeds, and returns its output.
fn ctl(cluster: &Cluster, line: &str) -> String {
    let url = &cluster.members[0].client_url;
    retry(SOON, || detcdctl(url).args(line.split(' ')).try_run_ok()).unwrap()
}

#[test]
fn the_listed_texts_are_logged_with_their_fields() {
    let mut cluster = Cluster::start(&binary(), 1, &[]).expect("a member starts");
    let second = cluster.add().expect("ports are free");
    let urls = format!("--peer-urls={}", cluster.members[second].peer_url);
    let added = ctl(&cluster, &format!("member add m1 --learner {urls}"));
    let id = added.split_whitespace().nth(1).expect("the id is printed");
    cluster.join(second, &[0]).expect("it joins");
    ctl(&cluster, &format!("member update {id} {urls}"));
    ctl(&cluster, &format!("member promote {id}"));
    ctl(&cluster, "put key value");
    ctl(&cluster, "compact 2 --physical");
    ctl(&cluster, &format!("member remove {id}"));
    cluster.wait_exit(second, SOON).expect("it can be asked").expect("a removed member stops");
    let log = || [0, second].map(|index| cluster.log(index).expect("its log")).concat();

    let mut missing = listed();
    assert!(missing.len() > 10, "{missing:?}");
    retry(SOON, || {
        let log = log();
        missing.retain(|parts| !log.lines().any(|line| parts.iter().all(|p| line.contains(p))));
        ensure!(missing.is_empty(), "{missing:?} are not in:\n{log}");
        Ok(())
    })
    .unwrap();
    assert!(log().contains(&format!("\"added-peer-id\":\"{id}\"")), "{}", log());
}
