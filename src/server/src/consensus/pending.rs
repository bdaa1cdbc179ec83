//! Tracks callers that are waiting for their requests to be applied on this member.
//!
//! A request ID alone does not identify a log entry: after a VM revert, the member reuses IDs while
//! it replays the entries that had them before. An entry therefore completes a request only if it
//! is byte for byte what was proposed for that request, including its nonce.

use crate::lock_order::{Lock, Ordered};
use crate::settings::{Limits, Settings};
use bytes::Bytes;
use detcd_env::MonotonicTime;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_proto::{Error, Result};
use detcd_raft::Term;
use detcd_state::apply::Response;
use std::collections::BTreeMap;
use tokio::sync::oneshot;

/// The bits of a request ID from this position up identify the originating member.
const MEMBER_SHIFT: u32 = 48;

/// Whether `member` could have assigned this request ID. A request with another member's ID would
/// complete a pending request on that member.
pub(crate) fn is_id_of(member: u64, request_id: u64) -> bool {
    let low_bits_of_member = member & (u64::MAX >> MEMBER_SHIFT);
    request_id >> MEMBER_SHIFT == low_bits_of_member
}

/// The lock around [`Pending`].
pub struct PendingTable(Mutex<Pending>);

impl PendingTable {
    pub fn new(settings: &Settings, random: u64) -> PendingTable {
        // The high bits are the low 16 bits of the member ID, so members rarely share an ID range.
        // The rest is random, so that it differs after each restart.
        // Only 47 of the 48 low bits are random, which leaves room to count up. `| 1` avoids ID 0.
        let first_id = (settings.member_id << MEMBER_SHIFT) | (random >> 17) | 1;
        let Limits { max_pending_requests, max_pending_bytes, .. } = settings.limits;
        PendingTable(Mutex::new(Pending::new(first_id, max_pending_requests, max_pending_bytes)))
    }

    pub fn lock(&self) -> Ordered<MutexGuard<'_, Pending>> {
        Ordered::take(Lock::Pending, || self.0.lock())
    }
}

/// A caller waiting for the result of its request.
struct Waiting {
    deadline: MonotonicTime,
    /// An unsent request can safely be rejected. Once sent, its outcome is unknown until it is
    /// applied or known to be lost.
    sent: Option<Sent>,
    bytes: usize,
    reply: oneshot::Sender<Result<Response>>,
    /// The client's admission permit, held until the request is applied even if the caller cancels.
    _permit: Option<Box<dyn Send>>,
}

/// A request that was sent to a leader.
struct Sent {
    /// Only the leader of this term may append the request to the log.
    term: Term,
    /// The payload of the request's log entry.
    data: Bytes,
    /// Whether to resend the request if that leader loses it.
    may_resend: bool,
}

/// The waiting callers, by request ID.
///
/// Invariants:
/// - IDs and deadlines both increase, so the first entry is the next to time out.
/// - `bytes` is the sum of the sizes of all waiting requests, and limits their memory.
pub struct Pending {
    waiting: BTreeMap<u64, Waiting>,
    bytes: usize,
    next_id: u64,
    count_max: usize,
    bytes_max: usize,
}

impl Pending {
    /// Creates an empty table that assigns consecutive IDs, starting with `first_id`.
    pub fn new(first_id: u64, count_max: usize, bytes_max: usize) -> Pending {
        Pending { waiting: BTreeMap::new(), bytes: 0, next_id: first_id, count_max, bytes_max }
    }

    /// Registers a request of `bytes` bytes. Returns its ID, and the receiver for its response.
    /// Fails with `TooManyRequests` if the table is full.
    pub(crate) fn register(
        &mut self,
        bytes: usize,
        deadline: MonotonicTime,
        permit: Option<Box<dyn Send>>,
    ) -> Result<(u64, oneshot::Receiver<Result<Response>>)> {
        // A request may exceed the limit if it is the only one.
        let lacks_memory = !self.waiting.is_empty() && self.bytes + bytes > self.bytes_max;
        if self.waiting.len() >= self.count_max || lacks_memory {
            return Err(Error::TooManyRequests);
        }

        let latest = self.waiting.last_key_value().map(|(_, waiting)| waiting.deadline);
        debug_assert!(latest <= Some(deadline), "deadline {deadline:?} after {latest:?}");

        let id = self.next_id;
        self.next_id += 1;
        let (reply, response) = oneshot::channel();
        self.bytes += bytes;
        self.waiting.insert(id, Waiting { deadline, sent: None, bytes, reply, _permit: permit });
        Ok((id, response))
    }

    /// Records that the request was sent to the leader of `term` as an entry with this payload.
    pub fn record_sent(&mut self, id: u64, term: Term, data: Bytes, may_resend: bool) {
        if let Some(waiting) = self.waiting.get_mut(&id) {
            let before =
                waiting.sent.replace(Sent { term, data, may_resend }).map(|sent| sent.term);
            // Resending a request that is not known to be lost could apply it twice.
            assert_eq!(before, None, "resent request {id} in term {term}, but it may still commit");
        }
    }

    /// Returns the requests lost by earlier leaders. Call this once an entry of `term` and all
    /// preceding entries are applied: a request sent in an earlier term that is still unanswered
    /// will never be in the log.
    pub(crate) fn take_lost(&mut self, term: Term) -> Vec<(u64, Bytes)> {
        let mut lost = Vec::new();
        let mut abandoned = Vec::new();
        for (&id, waiting) in &mut self.waiting {
            let sent = waiting.sent.take_if(|sent| sent.term < term && sent.may_resend);
            let Some(sent) = sent else { continue };
            if waiting.reply.is_closed() {
                abandoned.push(id);
            } else {
                lost.push((id, sent.data));
            }
        }

        // Don't resend requests whose callers are gone. Fail them now, because their admission
        // permits would otherwise block other writes until the deadline.
        for id in abandoned {
            self.respond(id, Err(Error::LeaderChanged));
        }
        lost
    }

    /// Prevents all sent requests from being resent. Call this after installing a snapshot, which
    /// may include them, so a missing response no longer proves that they were lost.
    pub(crate) fn disable_resends(&mut self) {
        for waiting in self.waiting.values_mut() {
            if let Some(sent) = &mut waiting.sent {
                sent.may_resend = false;
            }
        }
    }

    /// Whether this request is still pending.
    pub fn contains(&self, id: u64) -> bool {
        self.waiting.contains_key(&id)
    }

    /// Whether a pending request produced the log entry with this request ID and payload.
    pub(crate) fn awaits_entry(&self, id: u64, data: &Bytes) -> bool {
        let sent = self.waiting.get(&id).and_then(|waiting| waiting.sent.as_ref());
        sent.is_some_and(|sent| sent.data == *data)
    }

    /// Reuses the last `count` IDs. The simulator calls this to model a VM revert.
    ///
    /// # Panics
    /// Panics if a request is pending.
    pub fn rewind_ids(&mut self, count: u64) {
        assert!(self.is_empty(), "{} requests are still pending", self.len());
        self.next_id -= count;
    }

    /// Responds to the caller of this request, if the request came from this member.
    pub fn respond(&mut self, id: u64, result: Result<Response>) {
        if let Some(waiting) = self.waiting.remove(&id) {
            self.bytes -= waiting.bytes;
            assert!(
                self.bytes == 0 || !self.is_empty(),
                "{} bytes counted without a request",
                self.bytes
            );
            // The response is dropped if the caller is gone.
            let _gone = waiting.reply.send(result);
        }
    }

    pub(crate) fn respond_to_all(&mut self, responses: Vec<(u64, Result<Response>)>) {
        for (id, result) in responses {
            self.respond(id, result);
        }
    }

    /// Responds to all callers that have timed out: with `unsent_error` if the request was never
    /// sent, with `Timeout` if its outcome is unknown.
    pub(crate) fn expire(&mut self, now: MonotonicTime, unsent_error: &Error) {
        debug_assert_eq!(self.bytes, self.waiting.values().map(|it| it.bytes).sum::<usize>());

        while let Some((&id, waiting)) = self.waiting.first_key_value() {
            if waiting.deadline > now {
                break;
            }
            let error = if waiting.sent.is_some() { Error::Timeout } else { unsent_error.clone() };
            self.respond(id, Err(error));
        }
    }

    /// Fails all pending requests at shutdown.
    pub fn stop(&mut self) {
        while let Some((&id, _)) = self.waiting.first_key_value() {
            self.respond(id, Err(Error::Stopped));
        }
    }

    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    /// The total size of all pending requests, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn at(secs: u64) -> MonotonicTime {
        MonotonicTime::default() + Duration::from_secs(secs)
    }

    #[test]
    fn expiry_returns_no_leader_if_unsent_and_timeout_if_sent() {
        let mut pending = Pending::new(7, 10, 1000);
        let (sent_id, mut sent_response) = pending.register(1, at(5), None).unwrap();
        let (_, mut unsent_response) = pending.register(1, at(6), None).unwrap();
        pending.record_sent(sent_id, 1, Bytes::new(), false);

        pending.expire(at(4), &Error::NoLeader);
        assert_eq!(pending.len(), 2);

        pending.expire(at(6), &Error::NoLeader);
        assert_eq!(sent_response.try_recv().unwrap().unwrap_err(), Error::Timeout);
        assert_eq!(unsent_response.try_recv().unwrap().unwrap_err(), Error::NoLeader);
        assert!(pending.is_empty());
    }

    #[test]
    fn pending_request_is_lost_once_a_later_term_is_applied() {
        let mut pending = Pending::new(1, 10, 1000);
        let data = Bytes::from_static(b"request");
        let mut send = |term, may_resend| {
            let (id, response) = pending.register(1, at(5), None).unwrap();
            pending.record_sent(id, term, data.clone(), may_resend);
            (id, response)
        };

        // Only the first request is resendable, from term 1, and still has a caller.
        let (lost, _response) = send(1, true);
        let _current = send(2, true);
        let _not_resendable = send(1, false);
        drop(send(1, true));

        assert_eq!(pending.take_lost(1), []);
        assert_eq!(pending.take_lost(2), [(lost, data)]);
        assert_eq!(pending.take_lost(2), []);
    }

    #[test]
    fn sent_request_times_out_once_resends_are_disabled() {
        let mut pending = Pending::new(1, 10, 1000);
        let (id, mut response) = pending.register(1, at(5), None).unwrap();
        pending.record_sent(id, 2, Bytes::from_static(b"request"), true);

        pending.disable_resends();
        assert_eq!(pending.take_lost(3), []);

        pending.expire(at(5), &Error::NoLeader);
        assert_eq!(response.try_recv().unwrap().unwrap_err(), Error::Timeout);
    }

    #[test]
    fn request_count_and_byte_limits_are_enforced() {
        let count_max = 2;
        let bytes_max = 100;
        let mut pending = Pending::new(1, count_max, bytes_max);

        let (id, _first) = pending.register(90, at(1), None).unwrap();
        let too_many_bytes = pending.register(20, at(1), None);
        assert_eq!(too_many_bytes.err(), Some(Error::TooManyRequests));

        let _second = pending.register(10, at(1), None).unwrap();
        let too_many_requests = pending.register(0, at(1), None);
        assert_eq!(too_many_requests.err(), Some(Error::TooManyRequests));

        // A response frees both the request's slot and its bytes.
        pending.respond(id, Ok(Response::Done));
        assert_eq!(pending.len(), 1);
        assert!(pending.register(20, at(1), None).is_ok());
    }

    #[test]
    fn lost_request_without_caller_releases_its_permit_immediately() {
        let permit = std::sync::Arc::new(());
        let mut pending = Pending::new(1, 8, 100);
        let (id, response) =
            pending.register(10, MonotonicTime::default(), Some(Box::new(permit.clone()))).unwrap();
        pending.record_sent(id, 1, Bytes::new(), true);
        drop(response);

        assert!(pending.take_lost(2).is_empty());
        assert_eq!((pending.bytes(), std::sync::Arc::strong_count(&permit)), (0, 1));
    }

    #[test]
    fn entry_with_a_reused_id_completes_only_its_own_request() {
        let replayed = Bytes::from_static(b"before the revert");
        let own = Bytes::from_static(b"after the revert");
        let mut pending = Pending::new(1, 8, 100);
        let (id, _response) = pending.register(1, at(5), None).unwrap();
        assert!(!pending.awaits_entry(id, &replayed), "an unsent request has no entry");

        pending.record_sent(id, 1, own.clone(), true);
        pending.disable_resends();
        assert!(!pending.awaits_entry(id, &replayed));
        assert!(pending.awaits_entry(id, &own));
    }
}
