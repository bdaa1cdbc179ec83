//! Throttles backups and checkpoint transfers in favor of client writes.
//!
//! Processing a write takes several task switches on the server thread, and a transfer step could
//! delay each of them. Transfers therefore pause while a write is in flight, and otherwise run at
//! full speed.

use super::checkpoint_schedule::CheckpointSchedule;
use crate::consensus::RaftStatus;
use crate::context::Context;
use detcd_env::Threshold;
use detcd_env::yield_now;
use std::sync::Arc;
use std::time::Duration;

/// A transfer sends at least this many bytes between two pauses.
const STEP_BYTES: Threshold = Threshold::new("throttle/step-bytes", 512 << 10, 256);
/// The maximum time that a transfer pauses for a write.
const PAUSE_MAX: Duration = Duration::from_millis(1);
/// A transfer pauses only if it has sent this many times the bytes that clients have written since
/// it began. It must stay ahead, because a new member has to catch up with those writes, and a
/// backup keeps compacted records in memory.
const LEAD_FACTOR: u64 = 4;

/// How long a transfer pauses for a write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pause {
    /// Until the next entry is applied, but not longer than `PAUSE_MAX`.
    UntilApplied,
    /// Always `PAUSE_MAX`. In measurements, shorter pauses did not speed up a new member's startup.
    Full,
}

/// The handles that a transfer uses to detect in-flight writes.
pub(crate) struct Throttler {
    pub(crate) context: Arc<Context>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) checkpoints: Arc<CheckpointSchedule>,
}

/// The throttling state of one transfer.
pub(crate) struct Throttle {
    pause: Pause,
    /// `CheckpointSchedule::applied_bytes` when the transfer began.
    applied_bytes: u64,
    sent_bytes: u64,
    /// The value of `sent_bytes` when a pause was last considered.
    step_end: u64,
}

impl Throttle {
    pub(crate) fn new(writes: &Throttler, pause: Pause) -> Throttle {
        let applied_bytes = writes.checkpoints.applied_bytes();
        Throttle { pause, applied_bytes, sent_bytes: 0, step_end: 0 }
    }

    /// Counts a chunk of `bytes`, and pauses if a write is in flight. Call this for every chunk.
    pub(crate) async fn pace(&mut self, bytes: usize, writes: &Throttler) {
        if !self.may_pause(bytes as u64, writes.checkpoints.applied_bytes()) {
            return;
        }

        // Yield twice, so that other tasks can read incoming requests and then propose them.
        yield_now().await;
        yield_now().await;

        // An unapplied entry indicates a write in flight.
        let applied = writes.status.next_apply.notified();
        let view = writes.status.view();
        if view.applied >= view.last_index {
            return;
        }
        tokio::select! {
            biased;
            () = applied, if self.pause == Pause::UntilApplied => {}
            () = writes.context.clock.sleep(PAUSE_MAX) => {}
        }

        // Yield twice, so that other tasks can encode the responses and then send them.
        yield_now().await;
        yield_now().await;
    }

    /// Counts a chunk. Returns true once every `STEP_BYTES`, provided that the transfer has sent
    /// `LEAD_FACTOR` times the bytes that clients have written meanwhile.
    fn may_pause(&mut self, bytes: u64, applied_bytes: u64) -> bool {
        self.sent_bytes += bytes;
        if self.sent_bytes - self.step_end < STEP_BYTES.get() as u64 {
            return false;
        }
        self.step_end = self.sent_bytes;
        self.sent_bytes >= LEAD_FACTOR * (applied_bytes - self.applied_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_pauses_once_per_step_and_only_while_ahead_of_writes() {
        let step = STEP_BYTES.get() as u64;
        let applied_at_start = 1 << 30;
        let mut throttle = Throttle {
            pause: Pause::Full,
            applied_bytes: applied_at_start,
            sent_bytes: 0,
            step_end: 0,
        };
        // Sends two steps in four chunks, and returns whether the transfer may pause after each.
        let mut send_two_steps = |written_bytes: u64| -> [bool; 4] {
            std::array::from_fn(|_| throttle.may_pause(step / 2, applied_at_start + written_bytes))
        };

        assert_eq!(send_two_steps(0), [false, true, false, true]);

        // Once clients have written one step, the transfer does not pause until it has sent four.
        assert_eq!(send_two_steps(step), [false, false, false, true]);
    }
}
