//! Reports ongoing stalls to the log and the flight recorder.

use detcd_env::flight::Observe;
use detcd_env::flight::line::{ListedMember, Membership, Vitals, id_text};
use detcd_env::{Clock, DiskMonitor, PendingOperation};
use detcd_server::{Handle, RequestPolicy};
use std::convert::Infallible;
use std::time::Duration;

/// The disk check interval, and the age at which an operation is logged as stalled.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The interval between warnings about the same stall.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Logs when the disk stalls and when it recovers.
pub(crate) async fn log_disk_stalls(disk: &DiskMonitor, clock: &dyn Clock) -> Infallible {
    let mut warned_at = None;
    loop {
        let due = clock.now() + CHECK_INTERVAL;
        clock.sleep_until(due).await;

        // If the whole process was paused, every in-flight disk operation appears to have stalled.
        let now = clock.now();
        if now - due > CHECK_INTERVAL / 2 {
            continue;
        }

        if let Some(PendingOperation { operation, age }) = disk.oldest()
            && age >= CHECK_INTERVAL
        {
            if warned_at.is_none_or(|at| now - at >= WARNING_INTERVAL) {
                warned_at = Some(now);
                let seconds = age.as_secs();
                tracing::warn!(operation, seconds, "disk is stalled");
            }
        } else if warned_at.take().is_some() {
            tracing::info!("disk recovered from stall");
        }
    }
}

/// Exposes a running server's status to the flight recorder.
pub(crate) struct ServerObserver(pub(crate) Handle);

impl Observe for ServerObserver {
    fn vitals(&self) -> Vitals {
        let Handle { status, lifecycle, internals, .. } = &self.0;
        let view = status.view();
        let mut vitals = Vitals {
            term: view.term,
            leader: id_text(view.leader.unwrap_or(0)),
            disk_full: internals.space.is_disk_full(),
            ..Vitals::default()
        };

        let rules = lifecycle.member_state().rules();
        if rules.calls != RequestPolicy::Served {
            vitals.not_serving = Some(rules.reason.to_string());
        }

        for link in internals.peers.links() {
            vitals.silent_ms.insert(id_text(link.peer), link.silence.as_millis() as u64);
            if link.is_refused {
                vitals.refused.push(id_text(link.peer));
            }
            if let Some(error) = link.rejection {
                vitals.rejections.insert(id_text(link.peer), error);
            }
        }
        vitals
    }

    fn membership(&self) -> Membership {
        let Handle { settings, state, .. } = &self.0;
        let mut members = Vec::new();
        for member in state.read().members.iter() {
            members.push(ListedMember {
                id: id_text(member.id),
                name: member.name.clone(),
                is_learner: member.is_learner,
                client_urls: member.client_urls.clone(),
            });
        }
        Membership {
            cluster: id_text(settings.cluster_id),
            member: id_text(settings.member_id),
            members,
        }
    }
}
