//! Tests the feature version of a new cluster.

use crate::binary;
use detcd_state::apply::operations::FEATURE_VERSION;
use harness::{Cluster, http};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn new_cluster_starts_at_its_feature_version_although_a_member_is_missing() {
    let mut cluster = Cluster::prepare(&binary(), 3, &[]).unwrap();
    cluster.spawn(0).unwrap();
    cluster.spawn(1).unwrap();
    cluster.wait_ready(0, TIMEOUT).unwrap();

    let status = http::get(&cluster.members[0].client_url, "/status").body;
    assert!(status.contains(&format!(r#""feature_version":{FEATURE_VERSION},"#)), "{status}");
    assert!(status.contains(r#""origin":"founded-"#), "{status}");
}
