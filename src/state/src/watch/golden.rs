//! Runs the goldenscripts in `testdata/` on a hub. `UPDATE_GOLDENFILES=1` accepts new output.

use super::catch_up::StepBudget;
use super::hub::{Hub, StreamId};
use super::model::{ModelStore, print};
use super::options::HubOptions;
use bytes::Bytes;
use detcd_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use goldenscript::Context;
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, Mutex};
use std::task::{Wake, Waker};
use std::time::Duration;

/// A script command. A leading `String` field is the stream name.
#[derive(goldenscript::Command)]
enum Command {
    /// Resets the hub with different limits; see `options`.
    Options(Vec<(String, usize)>),
    Open(String),
    Close(String),
    /// Creates a watcher; see `create_request`.
    Create(String, Vec<(String, String)>),
    Cancel(String, i64),
    Progress(String),
    /// Writes and publishes one revision. An empty value deletes the key.
    Txn(Vec<(String, String)>),
    /// Writes a revision that only arrives with the next snapshot.
    Missed(Vec<(String, String)>),
    Install,
    Compact(i64),
    /// Lets watchers catch up by at most this many changes.
    Step(Option<usize>),
    /// Advances the clock by this many seconds.
    Tick(u64),
    Next(String),
    Drain(String),
    Stats,
}

struct Script {
    hub: Hub,
    store: ModelStore,
    streams: BTreeMap<String, StreamId>,
    now: Duration,
    woken: Arc<Mutex<Vec<String>>>,
}

impl Script {
    fn new(options: HubOptions) -> Script {
        let store = ModelStore::default();
        let streams = BTreeMap::new();
        let woken = Arc::default();
        Script { hub: Hub::new(options, 1), store, streams, now: Duration::ZERO, woken }
    }

    fn next(&mut self, stream: &str) -> Option<WatchResponse> {
        let reader = Reader { name: stream.to_owned(), woken: Arc::clone(&self.woken) };
        self.hub.poll_next(self.streams[stream], &Waker::from(Arc::new(reader)), &mut |_| true)
    }
}

impl goldenscript::Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let mut out = String::new();
        match command {
            Command::Options(limits) => *self = Script::new(options(limits)),
            Command::Open(name) => _ = self.streams.insert(name.clone(), self.hub.open_stream()),
            Command::Close(name) => self.hub.close_stream(self.streams[name]),
            Command::Create(name, fields) => {
                self.hub.create(self.streams[name], &create_request(fields)?, self.now);
            }
            Command::Cancel(name, id) => self.hub.cancel(self.streams[name], *id),
            Command::Progress(name) => self.hub.request_progress(self.streams[name]),
            Command::Txn(writes) => {
                if let Some(revision) = self.store.write(&ops(writes)) {
                    self.hub.publish(revision.main, &revision.changes);
                }
            }
            Command::Missed(writes) => _ = self.store.write(&ops(writes)),
            Command::Install => self.hub.skip_to(self.store.revision()),
            Command::Compact(revision) => self.store.compact(*revision),
            Command::Step(changes) => {
                let budget = StepBudget { changes: changes.unwrap_or(1000), items: 1000 };
                out = format!("more={}", self.hub.catch_up(&self.store, budget));
            }
            Command::Tick(seconds) => {
                self.now += Duration::from_secs(*seconds);
                self.hub.tick_progress(self.now);
            }
            Command::Next(name) => out = self.next(name).map_or("nothing".into(), |r| print(&r)),
            Command::Drain(name) => {
                out = std::iter::from_fn(|| self.next(name)).map(|r| print(&r) + "\n").collect();
            }
            Command::Stats => out = format!("{:?}", self.hub.stats()),
        }
        Ok(out)
    }

    fn end_command(&mut self, _: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let woken = std::mem::take(&mut *self.woken.lock().unwrap());
        Ok(if woken.is_empty() { String::new() } else { format!("wakes {}", woken.join(" ")) })
    }
}

/// A waker that records its wakeups.
struct Reader {
    name: String,
    woken: Arc<Mutex<Vec<String>>>,
}

impl Wake for Reader {
    fn wake(self: Arc<Self>) {
        self.woken.lock().expect("no reader panics").push(self.name.clone());
    }
}

/// Builds hub options from a script's limits. The queue does not grow with the number of watchers.
fn options(limits: &[(String, usize)]) -> HubOptions {
    let mut options = HubOptions { queue_items_per_watcher: 0, ..HubOptions::default() };
    for &(ref name, value) in limits {
        match name.as_str() {
            "queue" => options.queue_items = value,
            "bytes" => options.queue_bytes = value,
            "response" => options.response_bytes = value,
            "fragment" => options.fragment_bytes = value,
            "progress" => options.progress_interval = Duration::from_secs(value as u64),
            other => panic!("no such option: {other}"),
        }
    }
    options
}

fn create_request(fields: &[(String, String)]) -> Result<WatchCreateRequest, Box<dyn Error>> {
    let mut request = WatchCreateRequest::default();
    for (name, value) in fields {
        match (name.as_str(), value.as_str()) {
            ("key", _) => request.key = value.clone().into(),
            ("end", _) => request.range_end = value.clone().into(),
            ("start", _) => request.start_revision = value.parse()?,
            ("id", _) => request.watch_id = value.parse()?,
            ("prev", "true") => request.prev_kv = true,
            ("progress", "true") => request.progress_notify = true,
            // Filter 0 is NOPUT, and 1 is NODELETE.
            ("noput", "true") => request.filters.push(0),
            ("nodelete", "true") => request.filters.push(1),
            ("fragment", "true") => request.fragment = true,
            other => panic!("no such option: {other:?}"),
        }
    }
    Ok(request)
}

/// Converts a script's writes to model operations, where an empty value means a delete.
fn ops(writes: &[(String, String)]) -> Vec<(Bytes, Option<Bytes>)> {
    let value = |value: &String| (!value.is_empty()).then(|| value.clone().into());
    writes.iter().map(|(key, text)| (key.clone().into(), value(text))).collect()
}

#[test]
fn scripts() {
    crate::golden::run_all("watch", || Script::new(HubOptions::default()));
}
