//! Checks that `etcd-client` can use authentication and each kind of stream on the channel, and
//! that the simulator leaves this program its own `tracing` subscriber.

#![cfg(madsim)]

use election::Error;
use etcd_client::{Client, ConnectOptions};
use sim_scenario::{Channel, Scenario, eventually, secs};
use tracing::subscriber::{NoSubscriber, set_global_default};

async fn use_streams(channel: Channel) -> Result<(), Error> {
    let options = ConnectOptions::new().with_user("alice", "secret");
    let channel = etcd_client::Channel::Custom(channel);
    let mut etcd = Client::from_channel(channel, Some(options)).await?;
    assert!(etcd.put("other", "v", None).await.is_err());

    let mut watch = etcd.watch("app/k", None).await?;
    etcd.put("app/k", "v", None).await?;
    while watch.message().await?.ok_or("the watch has ended")?.events().is_empty() {}

    let lease = etcd.lease_grant(60, None).await?.id();
    let (mut keeper, mut renewals) = etcd.lease_keep_alive(lease).await?;
    for _ in 0..3 {
        keeper.keep_alive().await?;
        assert_eq!(renewals.message().await?.ok_or("the renewals have ended")?.ttl(), 60);
    }

    etcd.campaign("app/boss", "alice", lease).await?;
    let announced = etcd.observe("app/boss").await?.message().await?.ok_or("no announcement")?;
    assert_eq!(announced.kv().ok_or("no leader")?.value(), b"alice");

    etcd.put("app/done", "yes", None).await?;
    Ok(())
}

#[test]
fn authentication_and_streams_work() {
    set_global_default(NoSubscriber::default()).unwrap();

    Scenario::new().run(async |cluster| {
        let root = cluster.client(0);
        root.enable_auth().await.unwrap();
        root.add_user("alice", "secret").await.unwrap();
        root.grant_permission("alice", sim_scenario::Permission::Readwrite, "app/").await.unwrap();

        cluster.start_app("alice", use_streams);
        eventually(secs(5), async || root.get("app/done").await.unwrap().exists()).await;
    });
}

#[test]
#[ignore = "it ends the test process"]
fn watchdog_names_the_seed_of_a_busy_loop() {
    async fn spin(_: Channel) -> Result<(), Error> {
        loop {
            std::hint::spin_loop();
        }
    }

    Scenario::new().run(async |cluster| {
        cluster.start_app("alice", spin);
        sim_scenario::sleep(secs(1)).await;
    });
}
