//! Records what the instances of a user's service do, for the verdict and the timeline.

use super::{EventLog, SharedEventLog};
use detcd_env::escape::printable;
use detcd_timeline::service::{Bar, BarKind, InstanceLanes};
use sim_check::history::calls::Response;
use sim_check::history::summary::LeaseId;
use sim_check::trace::clock;
use sim_machine::time::Nanos;

/// What is recorded about one instance.
#[derive(Default)]
pub(crate) struct InstanceLog {
    /// Each change of its process, with a description. Only kept for a timeline, like `lines`.
    states: Vec<(Nanos, BarKind, String)>,
    lines: Vec<(Nanos, String)>,
    error_count: u64,
    last_error: Option<(Nanos, String)>,
}

impl SharedEventLog {
    /// Records that the process of the instance `client` is in `state` from now on, and why.
    pub fn set_instance_state(&self, client: u64, state: BarKind, text: &str) {
        let mut event_log = self.lock();
        let is_kept = event_log.events.is_some();
        let instance = event_log.instances.entry(client).or_default();
        if is_kept {
            instance.states.push((self.now(), state, text.to_string()));
        }
    }

    /// Records the error with which the process of an instance has ended.
    pub fn record_instance_error(&self, client: u64, error: &str) {
        let mut event_log = self.lock();
        let instance = event_log.instances.entry(client).or_default();
        instance.error_count += 1;
        instance.last_error = Some((self.now(), printable(error).to_string()));
    }
}

impl EventLog {
    pub(super) fn add_instance_line(&mut self, client: u64, at: Nanos, text: String) {
        self.instances.entry(client).or_default().lines.push((at, text));
    }

    /// A line for each instance that has failed, with its last error. Each begins with a newline.
    pub fn last_errors(&self) -> String {
        let mut text = String::new();
        for (client, InstanceLog { error_count, last_error, .. }) in &self.instances {
            if let Some((at, error)) = last_error {
                let name = &self.client_names[client];
                let at = clock(*at);
                text += &format!("\n  {name}'s last error (of {error_count}), at {at}: {error}");
            }
        }
        text
    }

    /// The lanes of all instances, on a timeline that lasts until `end`.
    pub(super) fn instance_lanes(&self, end: Nanos) -> Vec<InstanceLanes> {
        let mut all = Vec::new();
        for (client, InstanceLog { states, lines, .. }) in &self.instances {
            let ends = states.iter().skip(1).map(|(at, ..)| *at).chain([end]);
            let process = states.iter().zip(ends);
            all.push(InstanceLanes {
                name: self.client_names[client].clone(),
                process: process.map(|((at, kind, text), to)| bar(*at, to, *kind, text)).collect(),
                leases: self.leases_of(*client, end),
                log: lines.iter().map(|(at, text)| (at / 1_000, text.clone())).collect(),
            });
        }
        all
    }

    /// The leases whose grant `client` has received.
    fn leases_of(&self, client: u64, end: Nanos) -> Vec<Bar> {
        let view = self.oracle.view();
        let mut bars = Vec::new();
        for call in view.history.calls.iter().filter(|call| call.context.client == client) {
            let Some(Response::LeaseGrant(grant)) = call.response() else { continue };
            let (to, kind) = match view.leases.get(&grant.id) {
                Some(change) if change.is_expiry => (change.at, BarKind::ExpiredLease),
                Some(change) if change.is_end => (change.at, BarKind::RevokedLease),
                _ => (end, BarKind::Lease),
            };
            let text = format!("lease {}, TTL {} s", LeaseId(grant.id), grant.ttl);
            bars.push(bar(call.context.called_at, to, kind, &text));
        }
        bars
    }
}

fn bar(from: Nanos, to: Nanos, kind: BarKind, text: &str) -> Bar {
    Bar { from: from / 1_000, to: to.max(from) / 1_000, kind, description: text.to_string() }
}
