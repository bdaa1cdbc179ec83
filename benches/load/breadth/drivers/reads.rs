//! Reads over gRPC.

use super::session::{Session, all_keys, expect, range_of};
use crate::breadth::meter::{Cost, Meter};
use crate::breadth::store::{CLIENTS, Store, concurrently, pass};
use crate::client::objects::{NAMESPACES, PAGE_KEYS};
use crate::client::{kv, mix, requests};
use anyhow::{Result, bail};
use detcd_proto::etcdserverpb as pb;
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request;
use pb::response_op::Response;

const GETS_PER_ROUND: u64 = 500;

/// One request. The variants that begin with `Old` read the store's `old_revision`.
#[derive(Clone, Copy)]
pub(in crate::breadth) enum Read {
    Get,
    SerializableGet,
    OldGet,
    /// Ten random keys in a transaction.
    Txn,
    /// A thousandth of the keys.
    Namespace,
    /// 500 keys from a random position, with the count of all that follow.
    Page,
    OldPage,
    Count,
    OldCount,
    KeysOnly,
    All,
    /// All keys, with the RangeStream RPC.
    Stream,
    /// The last 500 keys, in descending order.
    Descending,
    /// The 500 keys that were modified last.
    Newest,
    /// The keys that were modified after `old_revision`.
    Modified,
}

impl Read {
    pub(super) async fn measure(
        self,
        session: &Session,
        store: &Store<'_>,
        meter: &Meter,
    ) -> Result<Cost> {
        let (count, clients) = match self {
            Read::Get | Read::SerializableGet | Read::OldGet => (GETS_PER_ROUND, CLIENTS),
            Read::Txn | Read::Namespace => (CLIENTS as u64, CLIENTS),
            _ => (1, 1),
        };
        let round = async |round: u64| {
            let send = async |number| self.send(session, store, round * count + number).await;
            concurrently(count, clients, send).await
        };
        meter.repeat(round).await
    }

    async fn send(self, session: &Session, store: &Store<'_>, number: u64) -> Result<()> {
        let (request, expected) = self.request(store, number);
        let has_values = !request.keys_only;
        let is_count = request.count_only;
        let responses = match self {
            Read::Stream => stream(session, request).await?,
            Read::Txn => txn(session, store, number * expected, expected).await?,
            _ => vec![session.range(request).await?],
        };

        if is_count {
            return expect("keys", responses[0].count as u64, expected);
        }
        let value_bytes = |key| if has_values { store.shape.value_bytes_of(key) } else { 0 };
        let pairs = responses.iter().flat_map(|response| &response.kvs);
        let complete = pairs.filter(|pair| pair.value.len() == value_bytes(&pair.key));
        expect("keys", complete.count() as u64, expected)
    }

    /// The request with this number, and how many keys it must find.
    fn request(self, store: &Store, number: u64) -> (pb::RangeRequest, u64) {
        let shape = store.shape;
        // From any namespace in the first half, a whole page remains.
        let first = mix(number) % (NAMESPACES / 2);
        let get = pb::RangeRequest { key: shape.key(pass::CELL, number), ..Default::default() };
        let sorted = |target: SortTarget| pb::RangeRequest {
            limit: PAGE_KEYS,
            sort_order: SortOrder::Descend.into(),
            sort_target: target.into(),
            ..all_keys()
        };

        let (mut request, expected) = match self {
            Read::Get | Read::OldGet => (get, 1),
            Read::SerializableGet => (pb::RangeRequest { serializable: true, ..get }, 1),
            Read::Txn => (get, 10),
            Read::Namespace => (range_of(first..first + 1), shape.keys_in(1)),
            Read::Page | Read::OldPage => {
                let page = pb::RangeRequest { limit: PAGE_KEYS, ..range_of(first..NAMESPACES) };
                (page, PAGE_KEYS as u64)
            }
            Read::Count | Read::OldCount => {
                (pb::RangeRequest { count_only: true, ..all_keys() }, shape.keys)
            }
            Read::KeysOnly => (pb::RangeRequest { keys_only: true, ..all_keys() }, shape.keys),
            Read::All | Read::Stream => (all_keys(), shape.keys),
            Read::Descending => (sorted(SortTarget::Key), PAGE_KEYS as u64),
            Read::Newest => (sorted(SortTarget::Mod), PAGE_KEYS as u64),
            Read::Modified => {
                let min_mod_revision = store.old_revision + 1;
                (pb::RangeRequest { min_mod_revision, ..all_keys() }, shape.updates())
            }
        };

        if matches!(self, Read::OldGet | Read::OldPage | Read::OldCount) {
            request.revision = store.old_revision;
        }
        (request, expected)
    }
}

async fn stream(session: &Session, request: pb::RangeRequest) -> Result<Vec<pb::RangeResponse>> {
    let response = kv(&session.channel).range_stream(session.request(request)).await?;
    let mut chunks = response.into_inner();

    let mut responses = Vec::new();
    while let Some(chunk) = chunks.message().await? {
        responses.extend(chunk.range_response);
    }
    Ok(responses)
}

/// Runs the gets numbered from `first` in one transaction.
async fn txn(
    session: &Session,
    store: &Store<'_>,
    first: u64,
    count: u64,
) -> Result<Vec<pb::RangeResponse>> {
    let gets = (first..first + count).map(|number| Read::Get.request(store, number).0);
    let txn = session.txn(requests::txn(gets.map(Request::RequestRange))).await?;

    let ranges = txn.responses.into_iter().map(|operation| match operation.response {
        Some(Response::ResponseRange(range)) => Ok(range),
        other => bail!("a get in a transaction returned {other:?}"),
    });
    ranges.collect()
}
