//! Tests the feature version of a new cluster.

use crate::binary;
use detcd_state::apply::operations::FEATURE_VERSION;
use harness::{Cluster, Wait, eventually, http};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

fn has_feature_version(url: &str, version: u32) -> bool {
    http::get(url, "/status").body.contains(&format!(r#""feature_version":{version},"#))
}

#[test]
fn new_cluster_reaches_its_feature_version_once_the_last_member_starts() {
    let mut cluster = Cluster::prepare(&binary(), 3, &[]).unwrap();
    let url = cluster.members[0].client_url.clone();
    cluster.spawn(0).unwrap();
    cluster.spawn(1).unwrap();
    cluster.wait_ready(0, TIMEOUT).unwrap();
    assert!(has_feature_version(&url, 1), "the missing member may run an older build");

    cluster.spawn(2).unwrap();

    let wait = Wait::up_to(TIMEOUT).pause_ms(200);
    eventually(wait, "the feature version is set", || has_feature_version(&url, FEATURE_VERSION));
}
