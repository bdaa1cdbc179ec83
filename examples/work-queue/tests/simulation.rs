//! Runs three instances under random faults. The script is the same for all bugs, and injects no
//! fault of its own. With `MADSIM_TEST_NUM=20`, each bug must fail the check that it breaks.

#![cfg(madsim)]

use etcd_client::Client;
use sim_scenario::{Channel, Scenario, secs, sleep};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use work_queue::{Bug, Error, FINISHED, INSTANCES, Instance, JOBS, Users};

async fn serve(channel: Channel, instance: Instance) -> Result<(), Error> {
    instance.run(Client::from_channel(etcd_client::Channel::Custom(channel), None).await?).await;
    Ok(())
}

fn check(bug: Option<Bug>) {
    Scenario::new().run(async |cluster| {
        let users = Arc::new(Users::default());
        let instances = ["alice", "bob", "carol"].map(|name| Instance {
            name,
            bug,
            users: users.clone(),
            mirror: Arc::default(),
        });
        for instance in instances.clone() {
            cluster.start_app(instance.name, move |channel| serve(channel, instance.clone()));
        }

        cluster.random_faults(secs(60)).await;
        users.have_left.store(true, Relaxed);
        cluster.heal().await;
        sleep(secs(25)).await;

        let etcd = cluster.client(0);
        let jobs = etcd.get_prefix(JOBS).await.unwrap();
        let ids = BTreeSet::from_iter(jobs.iter().map(|job| &job.value));
        assert!(!jobs.is_empty(), "no job was accepted");
        assert_eq!(ids.len(), jobs.len(), "a job was enqueued twice");

        let finished = etcd.get(FINISHED).await.unwrap().kv.expect("no job was finished");
        assert_eq!(finished.value, finished.version.to_string(), "a job was finished twice");

        for Instance { name, mirror, .. } in &instances {
            let mirrored = mirror.lock().unwrap().len();
            assert_eq!(mirrored, jobs.len(), "the mirror of {name} lacks jobs");
            let registration = etcd.get(format!("{INSTANCES}{name}")).await.unwrap();
            assert!(registration.exists(), "{name} runs, but is not registered");
        }
    });
}

#[test]
fn correct_version() {
    check(None);
}

#[test]
#[should_panic(expected = "finished twice")]
fn bug_unfenced_write() {
    check(Some(Bug::UnfencedWrite));
}

#[test]
#[should_panic(expected = "lacks jobs")]
fn bug_list_watch_gap() {
    check(Some(Bug::ListWatchGap));
}

#[test]
#[should_panic(expected = "enqueued twice")]
fn bug_blind_retry() {
    check(Some(Bug::BlindRetry));
}

#[test]
#[should_panic(expected = "lacks jobs")]
fn bug_watch_dies_at_compaction() {
    check(Some(Bug::WatchDiesAtCompaction));
}

#[test]
#[should_panic(expected = "but is unknown")]
fn bug_stale_read() {
    check(Some(Bug::StaleRead));
}

#[test]
#[should_panic(expected = "is not registered")]
fn bug_renewals_stop() {
    check(Some(Bug::RenewalsStop));
}
