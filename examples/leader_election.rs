//! Elects one leader among several processes. If the leader dies, another process takes over.
//!
//! Start a server with `cargo run`, then run this example in two terminals with different names:
//! `cargo run --example leader_election -- blue`

use detcd_client::{Client, Config};
use detcd_proto::etcdserverpb::LeaseGrantRequest;
use detcd_proto::v3electionpb::election_client::ElectionClient;
use detcd_proto::v3electionpb::{CampaignRequest, ResignRequest};
use std::error::Error;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Leadership expires this long after the leader's last lease renewal.
const TTL: Duration = Duration::from_secs(5);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let name = std::env::args().nth(1).ok_or("give this process a name")?;
    let mut client = Client::connect(Config::default()).await?;
    let request = LeaseGrantRequest { id: 0, ttl: TTL.as_secs() as i64 };
    let lease = client.call(request).await?.id;
    tokio::select! {
        biased;
        () = keep(client.clone(), lease) => {
            Err("the lease has ended, and so has any leadership".into())
        }
        done = lead(&client, name, lease) => done,
    }
}

/// Waits to be elected, works for ten seconds, and resigns.
async fn lead(client: &Client, name: String, lease: i64) -> Result<(), Box<dyn Error>> {
    let mut election = ElectionClient::new(client.channel());
    println!("{name} is a candidate");
    let request = CampaignRequest { name: "boss".into(), lease, value: name.clone().into() };
    let leader = election.campaign(request).await?.into_inner().leader;
    for second in 1..=10 {
        println!("{name} leads: second {second}");
        sleep(Duration::from_secs(1)).await;
    }
    election.resign(ResignRequest { leader }).await?;
    println!("{name} has resigned");
    Ok(())
}

/// Renews the lease every second. Returns once the lease has expired, or may have expired because
/// no renewal was acknowledged in time.
async fn keep(mut client: Client, lease: i64) {
    let mut renewed = Instant::now();
    loop {
        let asked = Instant::now();
        match timeout(TTL - renewed.elapsed().min(TTL), client.renew_lease(lease)).await {
            Ok(Ok(Some(_))) => renewed = asked,
            Ok(Ok(None)) | Err(_) => return,
            // The connection failed. The next attempt reconnects.
            Ok(Err(_)) => {}
        }
        sleep(Duration::from_secs(1)).await;
    }
}
