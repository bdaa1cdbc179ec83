//! Kills the archiver, the leader and the object store under client load, then restores random
//! revisions and compares each with what the client read.

use crate::archive::seaweed::Seaweed;
use crate::archive::testbed::{BlockingClient, State, TIMEOUT, Testbed, put_request};
use anyhow::{Context, Result, bail};
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{
    DeleteRangeRequest, LeaseRevokeRequest, RequestOp, StatusRequest, TxnRequest,
};
use harness::{Archiver, retry};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;
use std::{env, thread};

/// Take base snapshots often, so that restores use different ones and kills can hit an upload.
const FLAGS: [&str; 2] = ["--base-every=5s", "--verify-every=0"];
/// Number of new revisions the client must observe between test steps.
const STEP_REVISIONS: usize = 15;
const WRITE_PAUSE: Duration = Duration::from_millis(60);

/// Kills the archiver and the leader under write load, then checks that 20 random revisions restore
/// to exactly the keys the client read at those revisions.
#[test]
fn restores_from_a_directory_equal_what_a_client_saw() -> Result<()> {
    let mut testbed = Testbed::start(3)?;
    let states = run_faults(&mut testbed, None, /* rounds */ 1)?;

    for state in sample(&states, 20) {
        testbed.check_restore(state)?;
    }
    Ok(())
}

/// Kills the archiver, the leader and the S3 server under writes. 100 random revisions restore to
/// what a client read, and both detcd and etcd start from a sample of them.
#[test]
#[ignore = "needs SeaweedFS and etcd"]
fn restores_from_s3_equal_what_a_client_saw_and_boot_on_both_servers() -> Result<()> {
    let etcd = PathBuf::from(env::var_os("DETCD_ETCD").context("DETCD_ETCD is not set")?);
    let mut testbed = Testbed::start(3)?;
    let mut store = Seaweed::start(&mut testbed)?;
    let states = run_faults(&mut testbed, Some(&mut store), /* rounds */ 2)?;

    for (index, state) in sample(&states, 100).into_iter().enumerate() {
        let snapshot = testbed.check_restore(state)?;
        if index % 20 == 0 {
            let mut on_detcd = Testbed::boot_detcd(&snapshot)?;
            assert_eq!(on_detcd.client.state()?.keys, state.keys);

            let mut on_etcd = Testbed::boot(&etcd, &etcd.with_file_name("etcdutl"), &snapshot)?;
            assert_eq!(on_etcd.client.state()?, *state);
        }
    }
    Ok(())
}

fn sample(states: &[State], count: usize) -> Vec<&State> {
    assert!(states.len() >= count, "the client saw only {} revisions", states.len());
    states.sample(&mut StdRng::seed_from_u64(1), count).collect()
}

/// Runs rounds of faults, and then kills the cluster. Returns the states that the client saw.
fn run_faults(
    testbed: &mut Testbed,
    mut store: Option<&mut Seaweed>,
    rounds: usize,
) -> Result<Vec<State>> {
    let mut archiver = testbed.start_archiver(&FLAGS)?;
    let client = BlockingClient::connect(&testbed.cluster.endpoints())?;
    let (sender, receiver) = mpsc::channel();
    let writer = thread::Builder::new().spawn(move || write_and_read(client, &sender))?;
    let mut observed = ObservedStates { receiver, states: Vec::new() };

    for _ in 0..rounds {
        observed.wait_for_more()?;
        drop(archiver);
        observed.wait_for_more()?;
        archiver = testbed.start_archiver(&FLAGS)?;

        kill_leader(testbed, &archiver, &mut observed)?;
        if let Some(store) = &mut store {
            kill_store(store, &archiver, &mut observed)?;
        }

        // The archive is past this compaction, so there must be no gap.
        let revision = observed.wait_for_more()?;
        archiver.wait_for_revision(revision)?;
        testbed.run(&format!("compact {}", revision - 1))?;
    }

    archiver.wait_for_revision(observed.wait_for_more()?)?;
    assert_eq!(archiver.metric("generation")?, 1.0, "{}", archiver.log());
    drop(archiver);
    drop(observed.receiver);
    writer.join().unwrap()?;

    for index in 0..testbed.cluster.members.len() {
        testbed.cluster.kill(index)?;
    }
    testbed.run("archive verify TARGET")?;
    Ok(observed.states)
}

fn kill_leader(
    testbed: &mut Testbed,
    archiver: &Archiver,
    observed: &mut ObservedStates,
) -> Result<()> {
    let leader = retry(TIMEOUT, || find_leader(testbed))?;
    testbed.cluster.kill(leader)?;
    archiver.wait_for_revision(observed.wait_for_more()?)?;

    testbed.cluster.spawn(leader)?;
    Ok(testbed.cluster.wait_ready(leader, TIMEOUT)?)
}

fn kill_store(
    store: &mut Seaweed,
    archiver: &Archiver,
    observed: &mut ObservedStates,
) -> Result<()> {
    let failure_count = archiver.metric("failures_total")?;
    store.kill();
    observed.wait_for_more()?;
    archiver.wait_for_metric("failures_total", failure_count + 1.0)?;
    store.spawn()
}

fn find_leader(testbed: &Testbed) -> Result<usize> {
    for (index, endpoint) in testbed.cluster.endpoints().into_iter().enumerate() {
        let status = BlockingClient::connect(&[endpoint])?.call(StatusRequest {})?;
        if status.leader == status.header.context("no header")?.member_id {
            return Ok(index);
        }
    }
    bail!("there is no leader")
}

/// Collects the states read by the client, in revision order.
struct ObservedStates {
    receiver: Receiver<State>,
    states: Vec<State>,
}

impl ObservedStates {
    /// Waits for the client to make further progress and returns its latest revision.
    fn wait_for_more(&mut self) -> Result<i64> {
        self.states.extend(self.receiver.try_iter());
        for _ in 0..STEP_REVISIONS {
            self.states.push(self.receiver.recv_timeout(TIMEOUT).context("the client is stuck")?);
        }
        Ok(self.states[self.states.len() - 1].revision)
    }
}

/// Reads all keys after each write, until the receiver is dropped.
fn write_and_read(mut client: BlockingClient, states: &Sender<State>) -> Result<()> {
    let mut rng = StdRng::seed_from_u64(1);
    let mut leases = Vec::new();
    let mut revision = 0;
    loop {
        // A write may fail when the leader dies. The reads show whether it has taken effect.
        if let Err(error) = write(&mut client, &mut rng, &mut leases) {
            println!("a write has failed: {error}");
        }

        let state = client.state()?;
        if state.revision > revision {
            revision = state.revision;
            if states.send(state).is_err() {
                return Ok(());
            }
        }
        thread::sleep(WRITE_PAUSE);
    }
}

/// Makes one random write: a range deletion, a leased put, a revocation, a transaction or a put.
fn write(client: &mut BlockingClient, rng: &mut StdRng, leases: &mut Vec<i64>) -> Result<()> {
    let folder = rng.random_range(0..5);
    let key = format!("{folder}/{}", rng.random_range(0..8));
    let value = rng.random::<u64>().to_string().repeat(rng.random_range(0..300));

    match rng.random_range(0..10) {
        0 => {
            let range_end = format!("{folder}0").into();
            client.call(DeleteRangeRequest { key: key.into(), range_end, prev_kv: false })?;
        }
        1 | 2 => leases.push(client.put_leased(&key)?),
        3 if !leases.is_empty() => {
            client.call(LeaseRevokeRequest { id: leases.remove(0) })?;
        }
        4 | 5 => {
            let puts = [put_request("last", &key), put_request(&key, &value)];
            let success = puts.map(|put| RequestOp { request: Some(Request::RequestPut(put)) });
            client.call(TxnRequest { success: success.to_vec(), ..TxnRequest::default() })?;
        }
        _ => {
            client.put(&key, &value)?;
        }
    }
    Ok(())
}
