//! Watches over gRPC.

use super::session::{LIVE_UPDATES, Session, all_keys, expect, range_of};
use crate::breadth::meter::{Cost, Meter};
use crate::breadth::store::{CLIENTS, Store, pass};
use crate::client::objects::NAMESPACES;
use crate::client::requests;
use anyhow::{Context, Result, ensure};
use detcd_proto::etcdserverpb as pb;
use futures::future::try_join;
use futures::{StreamExt, stream};
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use std::cell::Cell;
use std::time::{Duration, Instant};
use tonic::Streaming;

const UPDATE_PAUSE: Duration = Duration::from_millis(10);

#[derive(Clone, Copy)]
pub(in crate::breadth) enum Watch {
    /// Catches up from the store's `old_revision` on a key that has changed only once since.
    QuietKey,
    /// Catches up from the store's `old_revision` on all keys.
    History { prev_kv: bool },
    /// Catches up from the store's `old_revision` on a tenth of the keys.
    PrefixHistory,
    /// An update, with its delivery to so many watchers of all keys, each with `prev_kv`.
    Live { watchers: usize },
    /// Creates and cancels a watcher, among as many others as a tenth of the keys.
    CreateAndCancel,
    /// The longest time from an update to its event at a watcher with `prev_kv`.
    Delay(Bystander),
}

/// What another client does while the delay is measured.
#[derive(Clone, Copy)]
pub(in crate::breadth) enum Bystander {
    /// Catches up on the load's updates, with `prev_kv`.
    Replay,
    /// Lists all keys in pages.
    Scan,
}

impl Watch {
    pub(super) async fn measure(
        self,
        session: &Session,
        store: &Store<'_>,
        meter: &Meter,
    ) -> Result<Cost> {
        let shape = store.shape;
        let pb::RangeRequest { key, range_end, .. } = all_keys();
        let all = pb::WatchCreateRequest { key, range_end, ..Default::default() };
        let start_revision = store.old_revision + 1;

        let (create, events) = match self {
            Watch::QuietKey => {
                let key = shape.quiet_key();
                (pb::WatchCreateRequest { key, start_revision, ..Default::default() }, 1)
            }
            Watch::History { prev_kv } => {
                (pb::WatchCreateRequest { start_revision, prev_kv, ..all }, shape.updates())
            }
            Watch::PrefixHistory => {
                let tenth = range_of(0..NAMESPACES / 10);
                let range_end = tenth.range_end.clone();
                let updated =
                    pb::RangeRequest { min_mod_revision: start_revision, keys_only: true, ..tenth };
                let events = session.range(updated).await?.kvs.len() as u64;
                (pb::WatchCreateRequest { start_revision, range_end, ..all }, events)
            }
            Watch::Live { watchers } => {
                let create = pb::WatchCreateRequest { prev_kv: true, ..all };
                let mut stream = open(session, vec![create; watchers]).await?;
                let events = receive(&mut stream, LIVE_UPDATES * watchers as u64, true);
                let both = try_join(session.update(LIVE_UPDATES, CLIENTS / 10), events);
                return meter.once(async { Ok(both.await?.0) }).await;
            }
            Watch::Delay(bystander) => {
                let create = pb::WatchCreateRequest { prev_kv: true, ..all };
                return measure_delay(session, store, meter, bystander, create).await;
            }
            Watch::CreateAndCancel => {
                return meter.repeat(async |_| create_and_cancel(session).await).await;
            }
        };

        let catch_up = async |_| {
            let mut stream = open(session, vec![create.clone()]).await?;
            receive(&mut stream, events, create.prev_kv).await?;
            Ok(1)
        };
        meter.repeat(catch_up).await
    }
}

/// Sends an update every few milliseconds while `bystander` runs.
async fn measure_delay(
    session: &Session,
    store: &Store<'_>,
    meter: &Meter,
    bystander: Bystander,
    create: pb::WatchCreateRequest,
) -> Result<Cost> {
    // The bystander has its own connection, so that only the server can delay the events.
    let other = Session::open(session.interface, store).await?;
    let mut live = open(session, vec![create.clone()]).await?;
    let mut longest = Duration::ZERO;
    let is_done = Cell::new(false);

    let disturb = async {
        match bystander {
            Bystander::Replay => {
                let start_revision = store.old_revision + 1;
                let create = pb::WatchCreateRequest { start_revision, ..create };
                let mut stream = open(&other, vec![create]).await?;
                let mut events = 0;
                while events < store.shape.updates() {
                    events += next(&mut stream).await?.events.len() as u64;
                }
            }
            Bystander::Scan => {
                for first in (0..NAMESPACES).step_by(10) {
                    other.range(range_of(first..first + 10)).await?;
                }
            }
        }
        is_done.set(true);
        anyhow::Ok(())
    };
    let update = async {
        for position in (0..).take_while(|_| !is_done.get()) {
            let begin = Instant::now();
            let put = session.put(store.shape.put(pass::CELL, position));
            try_join(put, receive(&mut live, 1, true)).await?;
            longest = longest.max(begin.elapsed());
            tokio::time::sleep(UPDATE_PAUSE).await;
        }
        Ok(1)
    };

    let cost = meter.once(async { Ok(try_join(update, disturb).await?.0) }).await?;
    Ok(Cost { elapsed_us: longest.as_secs_f64() * 1e6, ..cost })
}

/// Opens a stream, and waits until it has created these watchers.
pub(super) async fn open(
    session: &Session,
    creates: Vec<pb::WatchCreateRequest>,
) -> Result<Streaming<pb::WatchResponse>> {
    let count = creates.len();
    let mut stream = send(session, creates.into_iter().map(requests::watch).collect()).await?;
    for _ in 0..count {
        let response = next(&mut stream).await?;
        ensure!(response.created && !response.canceled, "a watch failed: {response:?}");
    }
    Ok(stream)
}

/// Waits for exactly `count` events.
pub(super) async fn receive(
    stream: &mut Streaming<pb::WatchResponse>,
    count: u64,
    prev_kv: bool,
) -> Result<()> {
    let mut received = 0;
    while received < count {
        let response = next(stream).await?;
        ensure!(!response.canceled, "a watch was canceled: {response:?}");
        let is_complete = response.events.iter().all(|event| event.prev_kv.is_some() == prev_kv);
        ensure!(is_complete, "an event does not match prev_kv={prev_kv}");
        received += response.events.len() as u64;
    }
    expect("events", received, count)
}

async fn create_and_cancel(session: &Session) -> Result<u64> {
    let count = session.shape.keys / 10;
    let creates = (1..=count).map(|number| {
        let key = session.shape.key(pass::CELL, number);
        requests::watch(pb::WatchCreateRequest {
            key,
            watch_id: number as i64,
            ..Default::default()
        })
    });
    let cancels = (1..=count as i64).map(|watch_id| pb::WatchRequest {
        request_union: Some(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id })),
    });

    let mut stream = send(session, creates.chain(cancels).collect()).await?;
    let mut canceled = 0;
    for _ in 0..2 * count {
        let response = next(&mut stream).await?;
        canceled += u64::from(response.canceled && !response.created);
    }
    expect("canceled watchers", canceled, count)?;
    Ok(count)
}

async fn send(
    session: &Session,
    requests: Vec<pb::WatchRequest>,
) -> Result<Streaming<pb::WatchResponse>> {
    let requests = session.request(stream::iter(requests).chain(stream::pending()));
    let mut client =
        WatchClient::new(session.channel.clone()).max_decoding_message_size(usize::MAX);
    Ok(client.watch(requests).await?.into_inner())
}

async fn next(stream: &mut Streaming<pb::WatchResponse>) -> Result<pb::WatchResponse> {
    stream.message().await?.context("a watch stream ended")
}
