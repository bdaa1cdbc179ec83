//! Collects the parts of a watch stream's responses that clients can rely on.

use super::server::{Server, normalize_header};
use detcd_proto::etcdserverpb as pb;
use futures::channel::mpsc;
use pb::watch_client::WatchClient;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tonic::Streaming;

/// A stream is considered drained after this long without a response.
const QUIET_TIME: Duration = Duration::from_millis(400);
/// The watch ID used for stream-wide progress notifications and rejected create requests.
const NO_WATCH_ID: i64 = -1;

pub(super) struct WatchStream {
    requests: mpsc::UnboundedSender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
    pub(super) received: Received,
}

/// The guaranteed contents of the responses. Event batching is unspecified and therefore ignored.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Received {
    /// The create, cancel and progress responses for each watch.
    control: BTreeMap<i64, Vec<String>>,
    /// Watches canceled by compaction.
    compacted: BTreeSet<i64>,
    /// The events for each watch, in arrival order.
    events: BTreeMap<i64, Vec<String>>,
    /// Violations of rules that hold for every stream.
    violations: Vec<String>,
}

impl WatchStream {
    /// Opens a stream. The initial requests are queued first, because etcd sends response headers
    /// only with its first message.
    pub(super) async fn open(server: &Server, first_requests: &[pb::WatchRequest]) -> WatchStream {
        let (requests, receiver) = mpsc::unbounded();
        for request in first_requests {
            requests.unbounded_send(request.clone()).unwrap();
        }

        let mut client = WatchClient::new(server.channel.clone());
        let responses = client.watch(receiver).await.unwrap().into_inner();
        WatchStream { requests, responses, received: Received::default() }
    }

    pub(super) fn send(&self, requests: &[pb::WatchRequest]) {
        for request in requests {
            self.requests.unbounded_send(request.clone()).unwrap();
        }
    }

    /// Reads until the stream is quiet.
    pub(super) async fn drain(&mut self) {
        while let Ok(message) = tokio::time::timeout(QUIET_TIME, self.responses.message()).await {
            match message {
                Ok(Some(response)) => self.received.add(response),
                Ok(None) => {
                    self.received.violations.push("the stream ended".to_string());
                    return;
                }
                Err(status) => {
                    let error = format!("{:?} {}", status.code(), status.message());
                    self.received.violations.push(error);
                    return;
                }
            }
        }
    }
}

impl Received {
    pub(super) fn event_count(&self) -> usize {
        self.events.values().map(Vec::len).sum()
    }

    /// Removes the differences that docs/reference/compatibility.md lists: after a compaction has
    /// cancelled a watch, etcd cancels it again on request, and reports no progress on that stream.
    pub(super) fn without_intended_differences(mut self) -> Received {
        for id in &self.compacted {
            let control = self.control.entry(*id).or_default();
            let cancel = control.iter().position(|text| !text.contains("compact_revision: 0"));
            control.truncate(cancel.map_or(0, |index| index + 1));
        }

        if !self.compacted.is_empty() {
            let responses = self.control.entry(NO_WATCH_ID).or_default();
            responses.retain(|text| text.contains("created: true"));
        }

        self.control.retain(|_, texts| !texts.is_empty());
        self
    }

    fn add(&mut self, mut response: pb::WatchResponse) {
        normalize_header(&mut response.header);
        let id = response.watch_id;
        if response.compact_revision != 0 {
            self.compacted.insert(id);
            response.header = None;
        }

        let events = std::mem::take(&mut response.events);
        if events.is_empty() || response.created || response.canceled {
            self.control.entry(id).or_default().push(format!("{response:?}"));
        }

        let header_revision = response.header.as_ref().map_or(0, |header| header.revision);
        for event in events {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            if revision > header_revision {
                let text = format!("watch {id}: an event at {revision}, header {header_revision}");
                self.violations.push(text);
            }
            self.events.entry(id).or_default().push(format!("{event:?}"));
        }
    }

    fn events_of(&self, id: i64) -> &[String] {
        self.events.get(&id).map_or(&[], Vec::as_slice)
    }
}

pub(super) fn print_difference(etcd: &Received, detcd: &Received) {
    for id in etcd.control.keys().chain(detcd.control.keys()) {
        let expected = etcd.control.get(id);
        let found = detcd.control.get(id);
        if expected != found {
            println!("  watch {id}, control\n    etcd: {expected:?}\n    detcd: {found:?}");
        }
    }

    for id in etcd.events.keys().chain(detcd.events.keys()) {
        let expected = etcd.events_of(*id);
        let found = detcd.events_of(*id);
        if expected != found {
            let index = expected.iter().zip(found).take_while(|(a, b)| a == b).count();
            println!("  watch {id}, event {index} of {} and {}", expected.len(), found.len());
            println!("    etcd: {:?}\n    detcd: {:?}", expected.get(index), found.get(index));
        }
    }

    println!("  violations\n    etcd: {:?}\n    detcd: {:?}", etcd.violations, detcd.violations);
}
