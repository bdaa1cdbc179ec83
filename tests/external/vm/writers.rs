//! Clients that write to a member until it fails and then verify exactly what it retained.
//!
//! Each writer sends numbered puts one at a time, deriving the key and value from the number, so
//! its put count determines all of its keys. That count must equal the number of acknowledged puts,
//! plus one if the in-flight put survived.

use crate::support::grpc::connect_lazy;
use anyhow::{Context, Result, bail, ensure};
use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::kv_client::KvClient;
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use futures::FutureExt;
use futures::future::select_all;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::cell::Cell;
use std::fmt;
use std::time::Duration;
use tonic::Status;
use tonic::transport::Channel;

const WRITERS: usize = 4;
/// Writers overwrite their keys round-robin, which keeps the data small and gives compaction work.
const KEYS_PER_WRITER: usize = 15;
/// The value sizes to cycle through, from less than one disk block to many.
const VALUE_BYTES: [usize; 7] = [20, 300, 5000, 100, 1500, 30_000, 700];
const COMPACTION_PAUSE: Duration = Duration::from_millis(400);

/// A member lacks puts that it has acknowledged.
#[derive(Debug)]
pub(super) struct LostPuts {
    writer: usize,
    acknowledged: usize,
    kept: usize,
}

impl fmt::Display for LostPuts {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LostPuts { writer, acknowledged, kept } = self;
        write!(out, "writer {writer} has only {kept} of its {acknowledged} acknowledged puts")
    }
}

/// What one member has acknowledged.
#[derive(Debug, Default)]
pub(super) struct Writers {
    /// The number of puts of each writer.
    put_counts: [Cell<usize>; WRITERS],
    /// The revision of the last compaction.
    compacted: Cell<i64>,
    compaction_count: Cell<usize>,
}

impl Writers {
    pub(super) fn put_count(&self) -> usize {
        self.put_counts.iter().map(Cell::get).sum()
    }

    pub(super) fn compaction_count(&self) -> usize {
        self.compaction_count.get()
    }

    /// Puts and compacts until a client fails, and returns the error.
    pub(super) async fn run(&self, url: &str) -> Status {
        let kv = KvClient::new(connect_lazy(url));
        let mut clients = vec![self.compact_until_error(kv.clone()).boxed_local()];
        for writer in 0..WRITERS {
            clients.push(self.put_until_error(kv.clone(), writer).boxed_local());
        }
        select_all(clients).await.0
    }

    async fn put_until_error(&self, mut kv: KvClient<Channel>, writer: usize) -> Status {
        loop {
            let number = self.put_counts[writer].get();
            let key = key(writer, number % KEYS_PER_WRITER).into();
            let value = value(writer, number).into();
            let put = pb::PutRequest { key, value, ..Default::default() };
            if let Err(error) = kv.put(put).await {
                return error;
            }
            self.put_counts[writer].set(number + 1);
        }
    }

    async fn compact_until_error(&self, mut kv: KvClient<Channel>) -> Status {
        loop {
            tokio::time::sleep(COMPACTION_PAUSE).await;

            let read = pb::RangeRequest { key: "none".into(), ..Default::default() };
            let revision = match kv.range(read).await {
                Ok(response) => response.into_inner().header.unwrap().revision,
                Err(error) => return error,
            };
            match kv.compact(pb::CompactionRequest { revision, physical: false }).await {
                Ok(_) => self.compacted.set(revision),
                Err(error) if is_compacted(&error) => continue,
                Err(error) => return error,
            }
            self.compaction_count.set(self.compaction_count.get() + 1);
        }
    }

    /// Checks that a restarted member has every acknowledged write and no phantom writes. In-flight
    /// puts that survived count as acknowledged from then on.
    pub(super) async fn check(&self, url: &str) -> Result<()> {
        let channel = connect_lazy(url);
        let mut kv = KvClient::new(channel.clone());
        for writer in 0..WRITERS {
            let kept = self.check_keys(&mut kv, writer).await?;
            self.put_counts[writer].set(kept);
        }

        // An empty store has revision 1, and each put adds one.
        let read = pb::RangeRequest { key: "none".into(), ..Default::default() };
        let header = kv.range(read.clone()).await?.into_inner().header.context("no header")?;
        let revision = header.revision;
        let expected = 1 + self.put_count() as i64;
        ensure!(revision == expected, "the revision is {revision} instead of {expected}");

        let compacted = self.compacted.get();
        if compacted > 1 {
            let old = kv.range(pb::RangeRequest { revision: compacted - 1, ..read }).await;
            ensure!(old.is_err_and(|error| is_compacted(&error)), "compaction {compacted} is lost");
        }

        let alarms = MaintenanceClient::new(channel).alarm(pb::AlarmRequest::default()).await?;
        ensure!(alarms.get_ref().alarms.is_empty(), "there are alarms: {alarms:?}");
        Ok(())
    }

    /// Checks the keys of one writer, and returns how many of its puts the member has.
    async fn check_keys(&self, kv: &mut KvClient<Channel>, writer: usize) -> Result<usize> {
        let read = pb::RangeRequest {
            key: format!("{writer}/").into(),
            range_end: format!("{writer}0").into(),
            ..Default::default()
        };
        let found = kv.range(read).await?.into_inner().kvs;

        // The version of a key counts its puts.
        let count = found.iter().map(|kv| kv.version as usize).sum();
        let acknowledged = self.put_counts[writer].get();
        if count < acknowledged {
            bail!(LostPuts { writer, acknowledged, kept: count });
        }
        ensure!(count <= acknowledged + 1, "writer {writer} has sent fewer than {count} puts");

        for number in count.saturating_sub(KEYS_PER_WRITER)..count {
            let key = key(writer, number % KEYS_PER_WRITER);
            let stored = found.iter().find(|kv| kv.key == key.as_bytes());
            ensure!(
                stored.is_some_and(|kv| kv.value == value(writer, number)),
                "{key} has a wrong value"
            );
        }
        Ok(count)
    }
}

fn key(writer: usize, index: usize) -> String {
    format!("{writer}/{index:02}")
}

/// The incompressible value for a writer's put `number`.
fn value(writer: usize, number: usize) -> Vec<u8> {
    let mut bytes = vec![0; VALUE_BYTES[number % VALUE_BYTES.len()]];
    StdRng::seed_from_u64((number * WRITERS + writer) as u64).fill_bytes(&mut bytes);
    bytes
}

fn is_compacted(error: &Status) -> bool {
    error.message().contains("has been compacted")
}
