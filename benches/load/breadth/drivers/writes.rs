//! Puts, transactions and deletions over gRPC.

use super::session::{Session, expect, range_of, unused_prefix};
use crate::breadth::meter::{Cost, Meter};
use crate::breadth::store::{CLIENTS, concurrently, pass};
use crate::client::objects::{self, NAMESPACES};
use crate::client::{kv, requests, text};
use anyhow::{Result, ensure};
use bytes::Bytes;
use detcd_proto::etcdserverpb as pb;
use pb::request_op::Request;

const WRITES: u64 = 2000;
const SINGLE_CLIENT_WRITES: u64 = 300;
const BATCH_PUTS: u64 = 100;
/// The size of all the large values that a cell writes, per key of the store.
const LARGE_BYTES_PER_KEY: u64 = 500;
/// The number of namespaces in which `Delete` deletes keys, beginning with the first.
const DELETE_NAMESPACES: u64 = 50;
/// The number of namespaces that `DeleteRange` deletes.
const RANGE_NAMESPACES: u64 = 400;

/// One request.
#[derive(Clone, Copy)]
pub(in crate::breadth) enum Write {
    Put,
    SingleClientPut,
    PutWithPrevious,
    /// A put of so many bytes.
    LargePut(usize),
    /// Kubernetes' update: a transaction that compares the key's revision and puts it.
    CompareAndSwap,
    /// A transaction of 100 puts.
    Batch,
    Delete,
    /// Deletes two fifths of the keys, beginning with this namespace.
    DeleteRange {
        first: u64,
        prev_kv: bool,
    },
}

impl Write {
    pub(super) async fn measure(self, session: &Session, meter: &Meter) -> Result<Cost> {
        let before = session.revision().await?;
        let mut requests = 0;
        let work = async {
            requests = self.send_all(session).await?;
            Ok(requests)
        };
        let cost = meter.once(work).await?;

        expect("new revisions", (session.revision().await? - before) as u64, requests)?;
        Ok(cost)
    }

    /// Returns the number of requests.
    async fn send_all(self, session: &Session) -> Result<u64> {
        let shape = session.shape;
        match self {
            Write::Put => session.update(WRITES, CLIENTS).await,
            Write::SingleClientPut => session.update(SINGLE_CLIENT_WRITES, 1).await,
            Write::PutWithPrevious => {
                let put = async |position| {
                    // Other cells have written the first keys of this pass, which are now cached.
                    let put = shape.put(pass::CELL, shape.keys / 2 + position);
                    let response = session.put(pb::PutRequest { prev_kv: true, ..put }).await?;
                    ensure!(response.prev_kv.is_some(), "a put returned no previous value");
                    Ok(())
                };
                concurrently(WRITES, CLIENTS, put).await
            }
            Write::LargePut(size_bytes) => {
                let prefix = unused_prefix();
                let put = async |number| {
                    let key = format!("{prefix}{number}").into();
                    session.put(requests::put(key, text(number, size_bytes))).await.map(drop)
                };
                let count = (shape.keys * LARGE_BYTES_PER_KEY).div_ceil(size_bytes as u64);
                concurrently(count, 1, put).await
            }
            Write::CompareAndSwap => compare_and_swap(session).await,
            Write::Batch => {
                let commit = async |number| {
                    let positions = number * BATCH_PUTS..(number + 1) * BATCH_PUTS;
                    let puts = positions.map(|position| shape.put(pass::CELL, position));
                    session.txn(requests::txn(puts.map(Request::RequestPut))).await.map(drop)
                };
                concurrently(2 * WRITES / BATCH_PUTS, 4, commit).await
            }
            Write::Delete => {
                let delete_key = async |number| {
                    let index = number / DELETE_NAMESPACES;
                    let key = objects::key(index * NAMESPACES + number % DELETE_NAMESPACES);
                    delete(session, pb::DeleteRangeRequest { key, ..Default::default() }, 1).await
                };
                concurrently(shape.keys_in(DELETE_NAMESPACES), CLIENTS, delete_key).await
            }
            Write::DeleteRange { first, prev_kv } => {
                let pb::RangeRequest { key, range_end, .. } =
                    range_of(first..first + RANGE_NAMESPACES);
                let request = pb::DeleteRangeRequest { key, range_end, prev_kv };
                delete(session, request, shape.keys_in(RANGE_NAMESPACES)).await?;
                Ok(1)
            }
        }
    }
}

/// Each client creates a key and keeps updating it.
async fn compare_and_swap(session: &Session) -> Result<u64> {
    let prefix = unused_prefix();
    let client = async |client| {
        let key = Bytes::from(format!("{prefix}{client}"));
        let mut revision = 0;
        for position in (client..WRITES).step_by(CLIENTS) {
            let put =
                pb::PutRequest { key: key.clone(), ..session.shape.put(pass::CELL, position) };
            let response = session.txn(requests::compare_and_put(put, revision)).await?;
            revision = response.header.unwrap_or_default().revision;
        }
        Ok(())
    };
    concurrently(CLIENTS as u64, CLIENTS, client).await?;
    Ok(WRITES)
}

async fn delete(session: &Session, request: pb::DeleteRangeRequest, keys: u64) -> Result<()> {
    let previous = if request.prev_kv { keys } else { 0 };
    let response = kv(&session.channel).delete_range(session.request(request)).await?.into_inner();
    expect("deleted keys", response.deleted as u64, keys)?;
    expect("previous values", response.prev_kvs.len() as u64, previous)
}
