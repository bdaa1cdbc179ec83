//! Runs three instances of the service against a simulated cluster, under random faults.

#![cfg(madsim)]

use election::{Error, buggy, fixed};
use etcd_client::Client;
use sim_scenario::{Channel, Scenario, eventually, secs};
use std::sync::{Arc, Mutex};

/// The terms in which work was done, in order. It stands for the resource that the leader manages.
type Journal = Arc<Mutex<Vec<i64>>>;

/// The `main` of one instance.
async fn serve(
    channel: Channel,
    name: &str,
    journal: Journal,
    is_fixed: bool,
) -> Result<(), Error> {
    let etcd = Client::from_channel(etcd_client::Channel::Custom(channel), None).await?;
    let work = |term| {
        let mut journal = journal.lock().unwrap();
        let latest = journal.last().copied().unwrap_or(0);
        assert!(term >= latest, "split brain: term {term} works after term {latest}");
        journal.push(term);
    };
    if is_fixed { fixed::lead(etcd, name, work).await } else { buggy::lead(etcd, name, work).await }
}

fn check_election(is_fixed: bool) {
    Scenario::new().run(async |cluster| {
        let journal = Journal::default();
        for name in ["alice", "bob", "carol"] {
            let journal = journal.clone();
            cluster.start_app(name, move |channel| serve(channel, name, journal.clone(), is_fixed));
        }

        cluster.random_faults(secs(60)).await;
        cluster.heal().await;

        // After the faults, some instance must lead again.
        let done = journal.lock().unwrap().len();
        eventually(secs(30), async || journal.lock().unwrap().len() > done).await;
    });
}

/// This test fails on some seeds, which is its purpose.
#[test]
fn buggy_election() {
    check_election(false);
}

#[test]
fn fixed_election() {
    check_election(true);
}
