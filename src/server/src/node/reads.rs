//! Holds linearizable reads until this member has applied everything committed before they began.
//!
//! All reads that wait at the same time share one ReadIndex round. A read that arrives during a
//! round joins the next one, because a round confirms only what was committed when it began
//! (Ongaro's thesis, section 6.4).

use crate::consensus::ReadWait;
use crate::settings::millis;
use detcd_env::{MonotonicTime, Threshold};
use detcd_proto::{Error, Result};
use detcd_raft::Index;
use std::collections::BTreeMap;
use tokio::sync::oneshot;

type Reply = oneshot::Sender<Result<Index>>;

struct Reader {
    deadline: MonotonicTime,
    /// The number of the first round that began after this read arrived. That round or any later
    /// one may confirm it. It is `u64::MAX` until a round begins.
    first_ctx: u64,
    wait: ReadWait,
    reply: Reply,
}

/// One ReadIndex request, and the reads that share it.
struct Round {
    ctx: u64,
    retry_at: MonotonicTime,
    readers: Vec<Reader>,
}

/// The waiting reads of one member. Each reader moves from `waiting` to `round` to `ready`.
///
/// Invariant: round numbers increase, also when a round repeats a lost one.
pub(crate) struct Reads {
    waiting: Vec<Reader>,
    round: Option<Round>,
    /// Readers whose read index is known but not yet applied here.
    ready: BTreeMap<Index, Vec<Reader>>,
    /// The random number from which round numbers are counted.
    base_ctx: u64,
    next_ctx: u64,
    /// The number of ReadIndex rounds that have timed out since the last call of `take_lost`.
    lost: u64,
}

/// The time after which a round is considered lost and retried with a new number.
const RETRY_AFTER_MS: Threshold = Threshold::new("reads/retry-after-ms", 500, 25);

impl Reads {
    /// `first_ctx` is randomized at startup, so that a late response from before a restart can't
    /// confirm a round after it.
    pub(crate) fn new(first_ctx: u64) -> Reads {
        // Halve the value so that incrementing it can't overflow.
        let next_ctx = first_ctx >> 1;
        Reads {
            waiting: Vec::new(),
            round: None,
            ready: BTreeMap::new(),
            base_ctx: next_ctx,
            next_ctx,
            lost: 0,
        }
    }

    /// Queues a read for the next ReadIndex round.
    pub(crate) fn enqueue(&mut self, deadline: MonotonicTime, wait: ReadWait, reply: Reply) {
        self.waiting.push(Reader { deadline, first_ctx: u64::MAX, wait, reply });
    }

    /// Whether no reader waits for the current round or the next one.
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.round.is_none()
    }

    /// Starts a round for all waiting readers and returns its number. Returns `None` if there are
    /// no readers, or if a round is in flight and has not timed out.
    pub(crate) fn begin(&mut self, now: MonotonicTime) -> Option<u64> {
        debug_assert!(
            self.round.as_ref().is_none_or(|round| round.ctx < self.next_ctx),
            "round {} would be repeated",
            self.next_ctx
        );

        let mut readers = match self.round.take() {
            Some(round) if round.retry_at > now => {
                self.round = Some(round);
                return None;
            }
            Some(lost) => {
                self.lost += 1;
                lost.readers
            }
            None => Vec::new(),
        };

        // A plain counter would repeat after a VM revert, and a response that the leader still has
        // queued could then confirm a later read. Counting nanoseconds avoids that.
        let ctx = self.next_ctx.max(self.base_ctx + now.since_start().as_nanos() as u64);
        readers.extend(self.waiting.drain(..).map(|reader| Reader { first_ctx: ctx, ..reader }));
        if readers.is_empty() {
            return None;
        }

        debug_assert!(readers.iter().all(|reader| reader.first_ctx <= ctx), "round {ctx} is old");
        self.next_ctx = ctx + 1;
        self.round = Some(Round { ctx, retry_at: now + millis(RETRY_AFTER_MS), readers });
        Some(ctx)
    }

    /// Handles a round that was rejected or could not be started. Its readers join the next one.
    pub(crate) fn rejected(&mut self, ctx: u64) {
        if let Some(round) = self.round.take_if(|round| round.ctx == ctx) {
            let later = std::mem::replace(&mut self.waiting, round.readers);
            self.waiting.extend(later);
        }
    }

    /// Handles the leader's confirmation of round `ctx`. Its readers may read once `index` is
    /// applied. A round that has timed out and was repeated still counts. Otherwise no read would
    /// succeed on a network whose round trip exceeds `RETRY_AFTER_MS`.
    pub(crate) fn confirmed(&mut self, ctx: u64, index: Index, applied: Index) {
        let Some(round) = &mut self.round else { return };
        // This process has not issued that number, so the response belongs to an earlier run.
        if ctx > round.ctx {
            return;
        }

        // Readers that arrived after round `ctx` began must wait for a later confirmation.
        let readers: Vec<_> =
            round.readers.extract_if(.., |reader| reader.first_ctx <= ctx).collect();
        if round.readers.is_empty() {
            self.round = None;
        }

        for reader in readers {
            if index <= applied || reader.wait == ReadWait::UntilConfirmed {
                respond(reader.reply, Ok(applied));
            } else {
                self.ready.entry(index).or_default().push(reader);
            }
        }
    }

    /// Releases the readers whose read index is now applied.
    pub(crate) fn applied(&mut self, applied: Index) {
        while let Some(first) = self.ready.first_entry()
            && *first.key() <= applied
        {
            for reader in first.remove() {
                respond(reader.reply, Ok(applied));
            }
        }
    }

    /// Fails the readers that have timed out in any stage, and returns their count.
    pub(crate) fn expire(&mut self, now: MonotonicTime, error: &Error) -> usize {
        let mut expired = 0;
        let round = self.round.iter_mut().map(|round| &mut round.readers);
        for readers in round.chain([&mut self.waiting]).chain(self.ready.values_mut()) {
            for reader in readers.extract_if(.., |reader| reader.deadline <= now) {
                respond(reader.reply, Err(error.clone()));
                expired += 1;
            }
        }

        self.ready.retain(|_, readers| !readers.is_empty());
        expired
    }

    /// The number of ReadIndex rounds that have timed out since the last call.
    pub(crate) fn take_lost(&mut self) -> u64 {
        std::mem::take(&mut self.lost)
    }

    /// The number of waiting readers.
    pub(crate) fn count(&self) -> usize {
        let round = self.round.as_ref().map_or(0, |round| round.readers.len());
        self.waiting.len() + round + self.ready.values().map(Vec::len).sum::<usize>()
    }
}

/// Sends the response, or drops it if the reader is gone.
fn respond(reply: Reply, result: Result<Index>) {
    let _gone = reply.send(result);
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn at(millis: u64) -> MonotonicTime {
        MonotonicTime::new(Duration::from_millis(millis))
    }

    /// Queues a read whose deadline is at 7,000 ms.
    fn reader(reads: &mut Reads) -> oneshot::Receiver<Result<Index>> {
        let (reply, response) = oneshot::channel();
        reads.enqueue(at(7000), ReadWait::UntilApplied, reply);
        response
    }

    #[test]
    fn read_arriving_mid_round_waits_for_the_next_round() {
        let mut reads = Reads::new(7);
        let mut first = reader(&mut reads);
        let first_round = reads.begin(at(0)).unwrap();

        // Only one round runs at a time, and it confirms only the reads that preceded it.
        let mut second = reader(&mut reads);
        assert_eq!(reads.begin(at(1)), None);
        let applied = 5;
        reads.confirmed(first_round, 5, applied);
        assert_eq!(first.try_recv().unwrap(), Ok(5));
        assert!(second.try_recv().is_err());

        // The next round confirms the second read, which then waits for its index to be applied.
        let second_round = reads.begin(at(2)).unwrap();
        assert_ne!(second_round, first_round);
        reads.confirmed(second_round, 9, applied);
        assert!(second.try_recv().is_err());

        reads.applied(9);
        assert_eq!(second.try_recv().unwrap(), Ok(9));
        assert_eq!(reads.count(), 0);
    }

    #[test]
    fn lost_round_is_retried_and_late_response_confirms_only_its_own_reads() {
        let mut reads = Reads::new(7);
        let mut early = reader(&mut reads);
        let lost = reads.begin(at(0)).unwrap();
        let mut late = reader(&mut reads);

        // After 500 ms without a response, the round counts as lost and a new one begins.
        let retry = reads.begin(at(500)).unwrap();
        assert_ne!(lost, retry);
        assert_eq!(reads.take_lost(), 1);
        assert_eq!(reads.take_lost(), 0);

        // Responses with numbers that were never issued confirm nothing.
        for unknown_round in [lost - 1, retry + 1] {
            reads.confirmed(unknown_round, 1, 1);
            assert!(early.try_recv().is_err());
        }

        // The response to the lost round arrives after all.
        reads.confirmed(lost, 1, 1);
        assert_eq!(early.try_recv().unwrap(), Ok(1));
        assert!(late.try_recv().is_err());

        // The retry is rejected, so the late read waits until its deadline.
        reads.rejected(retry);
        assert_eq!(reads.expire(at(7000), &Error::NoLeader), 1);
        assert_eq!(late.try_recv().unwrap(), Err(Error::NoLeader));
    }

    #[test]
    fn round_numbers_do_not_repeat_after_a_revert() {
        // A VM revert restores the same random base, but the clock has moved on.
        let [before, after] = [at(1), at(2)].map(|now| {
            let mut reads = Reads::new(7);
            let _response = reader(&mut reads);
            reads.begin(now)
        });
        assert_ne!(before, after);
    }
}
