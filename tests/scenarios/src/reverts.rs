//! After a VM revert, a member reuses request IDs while it replays the entries that had them.

use sim_scenario::*;

fn create(value: &str) -> Txn {
    Txn::new().if_absent("lock").then_put("lock", value)
}

/// Commits `create("first")` through a follower, and then sends `request` with the same request ID
/// before the follower has applied that entry.
async fn reuse_id<T>(cluster: &Cluster, request: impl AsyncFnOnce(&Client) -> T) -> T {
    let leader = cluster.leader().await;
    let follower = cluster.others(leader)[0];
    let client = cluster.client(follower).with_timeout(secs(30));
    client.put("ready", "yes").await.unwrap();

    for other in cluster.others(follower) {
        cluster.block_link(other, follower);
    }
    assert_eq!(client.txn(create("first")).await.unwrap_err(), "etcdserver: request timed out");
    assert_eq!(cluster.client(leader).get("lock").await.unwrap(), "first");

    cluster.repeat_request_ids(follower, 1);
    let reconnect = async {
        sleep(millis(100)).await;
        cluster.end_faults().await;
    };
    join(request(&client), reconnect).await.0
}

#[test]
fn reused_request_id_does_not_return_an_earlier_success() {
    // Only the nonce distinguishes the entries if the value is the same.
    for value in ["second", "first"] {
        Scenario::new().run(async |cluster| {
            let response = reuse_id(&cluster, async |client| client.txn(create(value)).await).await;
            assert!(!response.unwrap().succeeded);
        });
    }
}

#[test]
fn reused_request_id_does_not_return_another_response_type() {
    Scenario::new().run(async |cluster| {
        let written = reuse_id(&cluster, async |client| client.put("key", "value").await).await;
        written.unwrap();
        assert_eq!(cluster.client(0).get("key").await.unwrap(), "value");
    });
}
