//! Generates the requests of a watch stream.

use super::Generator;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::etcdserverpb::*;

impl Generator {
    /// Requests that cancel a watcher, and create a different one with the same ID.
    pub fn watcher_replacement(&mut self) -> [RequestUnion; 2] {
        let watch_id = 1;
        let create = WatchCreateRequest { watch_id, ..self.watcher(watch_id) };
        [
            RequestUnion::CancelRequest(WatchCancelRequest { watch_id }),
            RequestUnion::CreateRequest(create),
        ]
    }

    /// The next request of a watch stream. The first one creates a watcher.
    pub fn watch_request(&mut self, is_first: bool) -> RequestUnion {
        let watch_id = self.rng.below(4) as i64;
        match self.rng.below(if is_first { 1 } else { 4 }) {
            0 | 1 => RequestUnion::CreateRequest(self.watcher(watch_id)),
            2 => RequestUnion::CancelRequest(WatchCancelRequest { watch_id }),
            _ => RequestUnion::ProgressRequest(WatchProgressRequest {}),
        }
    }

    /// A random watcher, which either has `watch_id` or lets the member choose an ID.
    fn watcher(&mut self, watch_id: i64) -> WatchCreateRequest {
        let (key, range_end) = self.key_range();
        let mut watcher = WatchCreateRequest {
            key,
            range_end,
            start_revision: self.some_revision(600),
            progress_notify: self.rng.chance(300),
            // Each of NOPUT (0) and NODELETE (1) is chosen independently.
            filters: (0..2).filter(|_| self.rng.chance(150)).collect(),
            prev_kv: self.rng.chance(500),
            watch_id: if self.rng.chance(500) { watch_id } else { 0 },
            fragment: self.rng.chance(200),
        };
        self.watch_around_event(&mut watcher);
        watcher
    }
}
