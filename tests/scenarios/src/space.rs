//! The storage quota, and reclaiming disk space.

use crate::support::{incompressible, key, restart_and_wait};
use sim_scenario::*;

const VALUE_BYTES: usize = 16 << 10;
const QUOTA_BYTES: i64 = 16 * VALUE_BYTES as i64;

fn space_exceeded() -> Error {
    let message = "etcdserver: mvcc: database space exceeded".into();
    Error { code: Code::ResourceExhausted, message }
}

/// Writes until the quota is exceeded and the alarm is raised. Returns the number of values stored.
async fn exceed_quota(client: &Client) -> usize {
    for number in 0..=16 {
        if let Err(error) = client.put(key(number), incompressible(number, VALUE_BYTES)).await {
            assert_eq!(error, space_exceeded());
            eventually(secs(2), async || !client.alarms().await.unwrap().is_empty()).await;
            return number;
        }
    }
    panic!("the quota is not enforced");
}

#[test]
fn exceeded_quota_rejects_growth_until_compaction() {
    Scenario::new().flag("quota-backend-bytes", QUOTA_BYTES).run(async |cluster| {
        let client = cluster.client(0);
        assert!(exceed_quota(&client).await >= 14);

        let other = cluster.client(1);
        assert_eq!(other.put("k", "v").await, Err(space_exceeded()));
        assert_eq!(other.grant(60).await, Err(space_exceeded()));
        assert_eq!(other.txn(Txn::new().then_put("k", "v")).await, Err(space_exceeded()));
        other.txn(Txn::new().then_get(key(0))).await.unwrap();
        assert!(other.get(key(0)).await.unwrap().exists());

        let status = client.status().await.unwrap();
        assert!(status.errors.iter().any(|error| error.contains("alarm:NOSPACE")), "{status:?}");
        assert_eq!(status.db_size_quota, QUOTA_BYTES);
        assert!(status.db_size > QUOTA_BYTES * 9 / 10, "{status:?}");

        // Disarming frees no space, so the alarm returns.
        client.disarm_alarms().await.unwrap();
        exceed_quota(&client).await;

        other.compact(other.delete_prefix("key/").await.unwrap()).await.unwrap();
        other.defragment().await.unwrap();
        eventually(secs(30), async || client.alarms().await.unwrap().is_empty()).await;
        for member in cluster.members() {
            cluster.client(member).put("k", "v").await.unwrap();
        }
    });
}

#[test]
fn defragment_returns_when_the_space_is_free() {
    let scenario = Scenario::new().members(1).flag("snapshot-count", 5).flag("resident-bytes", 0);
    scenario.run(async |cluster| {
        let client = cluster.client(0);
        let stored_values = || {
            let bytes: usize = cluster.files(0, ".run").iter().map(|file| file.read().len()).sum();
            bytes / VALUE_BYTES
        };
        for number in 0..16 {
            client.put(key(number), incompressible(number, VALUE_BYTES)).await.unwrap();
        }
        eventually(secs(10), async || stored_values() >= 10).await;

        // This is too little garbage to trigger a rewrite without an explicit defragment.
        for number in (0..16).step_by(4) {
            client.delete(key(number)).await.unwrap();
        }
        client.compact(client.revision().await.unwrap()).await.unwrap();
        client.defragment().await.unwrap();
        assert_eq!(stored_values(), 12);

        restart_and_wait(&cluster, 0).await;
        for number in 0..16 {
            let found = client.get(key(number)).await.unwrap();
            if number % 4 == 0 {
                assert!(!found.exists());
            } else {
                assert_eq!(found, incompressible(number, VALUE_BYTES));
            }
        }
    });
}
