//! Scenarios that simulate a long time. They run nightly, or when selected by name.

use sim_scenario::*;

#[test]
#[ignore = "simulates an hour"]
fn session_survives_an_hour_of_leader_crashes() {
    Scenario::new().background_load(1).run(async |cluster| {
        let client = cluster.client(0);
        let lease = client.grant(30).await.unwrap();
        client.put_with_lease("k", "v", lease).await.unwrap();
        client.keep_alive(lease);

        for _ in 0..12 {
            sleep(secs(300)).await;
            cluster.restart(cluster.leader().await);
        }

        cluster.heal().await;
        assert_eq!(client.get("k").await.unwrap(), "v");
    });
}
