//! `HubOptions`: queue and response size limits.

use detcd_env::Threshold;
use std::time::Duration;

/// The default of `HubOptions::queue_bytes`.
const QUEUE_BYTES: Threshold = Threshold::new("watch/queue-bytes", 8 << 20, 256);
/// The default of `HubOptions::queue_replies`.
const QUEUE_REPLIES: Threshold = Threshold::new("watch/queue-replies", 128, 1);

/// The limits of a hub.
#[derive(Clone, Debug)]
pub struct HubOptions {
    /// The maximum number of queued items (one revision's events for one watcher) in a stream. It
    /// grows by `queue_items_per_watcher` for each watcher.
    pub queue_items: usize,
    /// See `queue_items`.
    pub queue_items_per_watcher: usize,
    /// The maximum memory that the events queued in one stream keep alive.
    pub queue_bytes: usize,
    /// The maximum memory of all queued events. Near it, each stream is limited to an equal share.
    pub all_queues_bytes: usize,
    /// No more requests are read from a stream while this many replies are queued.
    pub queue_replies: usize,
    /// Once a response has this many bytes, no further revision is added.
    pub response_bytes: usize,
    /// Responses above this size are split if the watcher allows fragments.
    pub fragment_bytes: usize,
    /// The interval between progress notifications.
    pub progress_interval: Duration,
    /// Seeds the jitter of the streams' progress timers.
    pub seed: u64,
}

impl Default for HubOptions {
    fn default() -> HubOptions {
        HubOptions {
            queue_items: 1024,
            queue_items_per_watcher: 4,
            queue_bytes: QUEUE_BYTES.get(),
            all_queues_bytes: usize::MAX,
            queue_replies: QUEUE_REPLIES.get(),
            response_bytes: 1 << 20,
            fragment_bytes: 2 << 20,
            progress_interval: Duration::from_secs(600),
            seed: 0,
        }
    }
}
