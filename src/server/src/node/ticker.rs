//! Turns the member's clock into ticks of the consensus core.

use crate::consensus::{Event, RaftStatus};
use crate::context::Context;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// Ticks in one heartbeat interval. More than one, so that election timeouts are drawn finely
/// enough to keep two members from campaigning at once.
pub(crate) const TICKS_PER_HEARTBEAT: u32 = 4;

/// The task that sends ticks.
pub(crate) struct Ticker {
    pub(crate) context: Arc<Context>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) inbox: mpsc::Sender<Event>,
}

impl Ticker {
    /// Sends a tick every `period` until the consensus task has ended. Late ticks are not repeated:
    /// after a pause of this process, a burst of ticks would make the other members look dead.
    pub(crate) async fn run(self, period: Duration) {
        let clock = &self.context.clock;
        let mut next = clock.align(clock.now() + period, period);
        loop {
            clock.sleep_until(next).await;
            if clock.now() - next > period * TICKS_PER_HEARTBEAT && self.status.view().is_leader {
                // A whole heartbeat interval was missed.
                self.context.metrics.heartbeat_send_failures_total.inc();
            }
            if self.inbox.send(Event::Tick).await.is_err() {
                return;
            }
            next = clock.align((next + period).max(clock.now()), period);
        }
    }
}
