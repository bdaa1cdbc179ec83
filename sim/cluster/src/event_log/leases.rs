//! Describes lease events in the trace, and in the timeline of a scenario.

use super::SharedEventLog;
use detcd_env::recorder::Event;
use detcd_timeline::record::EventKind;
use sim_check::history::summary::LeaseId;
use std::time::Duration;

/// The maximum number of leases that one line names.
const LISTED_MAX: usize = 8;

impl SharedEventLog {
    /// Describes the grant, revocation or expiry of a lease, when the first member reports it.
    pub(super) fn describe_lease_change(&self, member: usize, event: &Event) {
        let is_new = |id, index| self.view().is_new_lease_change(id, index);
        let text = match *event {
            Event::LeaseGranted { index, id, ttl, .. } if is_new(id, index) => {
                format!("grants lease {} in entry {index}: TTL {ttl} s", LeaseId(id))
            }
            Event::LeaseEnded { index, id, keys, revision, expired, .. } if is_new(id, index) => {
                let verb = if expired { "expires" } else { "revokes" };
                let id = LeaseId(id);
                format!(
                    "{verb} lease {id} in entry {index}: revision {revision}, keys deleted: {keys}"
                )
            }
            _ => return,
        };

        self.line(format_args!("m{member} {text}"));
        self.add_to_script_timeline(member, text);
    }

    /// Names the leases whose countdown the new leader `member` has restarted.
    pub(super) fn describe_lease_reset(&self, member: usize, extension: Duration) {
        let mut event_log = self.lock();
        if !event_log.trace.keeps_all() {
            return;
        }

        let mut live = event_log.oracle.view().leases.iter().filter(|(_, change)| !change.is_end);
        let ids = live.by_ref().take(LISTED_MAX).map(|(id, _)| LeaseId(*id).to_string());
        let mut leases = Vec::from_iter(ids).join(", ");
        if leases.is_empty() {
            return;
        }
        if let unlisted @ 1.. = live.count() {
            leases += &format!(" and {unlisted} more");
        }

        let text = format!("resets lease TTLs as the new leader, adding {extension:?}: {leases}");
        event_log.trace.detail(self.now(), format_args!("m{member} {text}"));
        drop(event_log);
        self.add_to_script_timeline(member, text);
    }

    /// Adds an event to a scenario's timeline. Other runs have too many leases to show.
    fn add_to_script_timeline(&self, member: usize, text: String) {
        if self.view().plan.is_scripted {
            self.add_to_timeline(Some(member), || EventKind::Note(text));
        }
    }
}
