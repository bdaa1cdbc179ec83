//! Changes the state of this member (`state`), and tells the other tasks what it permits.

use super::shared::{Shared, State};
use super::state::{Calls, Change, MemberState};
use detcd_env::recorder::{self, Integrity};
use detcd_proto::error::{Error, Result};
use detcd_raft::message::NodeId;
use detcd_state::apply::permission::Authorizer;
use detcd_state::auth::identity::Identity;

/// The data of a member that has joined its cluster, locked for reading.
///
/// The placeholder of a member that has no data yet, or has lost it, has no users and no voters.
/// That must not be taken for "authentication is off" or "nobody agrees".
pub struct Known<'a>(State<'a>);

impl Known<'_> {
    /// Decides what a caller may do now.
    pub fn authorizer<'a>(&'a self, who: &'a Identity) -> Authorizer<'a> {
        self.0.authorizer(who)
    }

    /// The voters; there is at least one.
    pub fn voters(&self) -> Vec<NodeId> {
        self.0.members.voters()
    }
}

impl Shared {
    /// The data of this member; `None` if it is lost, or does not list this member.
    pub fn known(&self) -> Option<Known<'_>> {
        let state = self.state();
        let is_known = !state.is_lost() && state.members.get(self.member_id).is_some();
        is_known.then_some(Known(state))
    }

    pub fn member_state(&self) -> MemberState {
        self.lifecycle.get().state()
    }

    /// Completes with the state of this member once `is_wanted` holds for it.
    pub async fn await_state(&self, is_wanted: impl Fn(MemberState) -> bool) -> MemberState {
        self.lifecycle.wait_for(|lifecycle| is_wanted(lifecycle.state())).await.state()
    }

    /// Completes when this member has to catch up with a leader before it can serve.
    pub async fn must_catch_up(&self) {
        self.lifecycle.wait_for(|lifecycle| lifecycle.must_catch_up()).await;
    }

    /// Refuses a new call of a client, unless the state of this member permits it.
    pub fn check_serving(&self) -> Result<()> {
        match self.member_state().rules().calls {
            Calls::Served | Calls::Drained => Ok(()),
            Calls::Delayed | Calls::Refused => self.check_running().and(Err(Error::NotServing)),
        }
    }

    /// Completes when calls without an end of their own must end, with the error for them. Its code
    /// makes their clients go on at another member.
    pub async fn closing(&self) -> Error {
        match self.await_state(|state| state.rules().calls != Calls::Served).await {
            MemberState::Stopping | MemberState::Stopped | MemberState::Removed => Error::Stopped,
            MemberState::Starting
            | MemberState::Joining
            | MemberState::Verifying
            | MemberState::CatchingUp
            | MemberState::Serving
            | MemberState::Quarantined => Error::NotServing,
        }
    }

    pub fn integrity(&self) -> Integrity {
        self.lifecycle.get().data()
    }

    pub fn is_trusted(&self) -> bool {
        self.integrity() == Integrity::Trusted
    }

    /// Refuses to go on with a call, if the data was found damaged since the call began.
    pub fn check_trusted(&self) -> Result<()> {
        if self.is_trusted() { Ok(()) } else { Err(Error::NotServing) }
    }

    /// Notes what this member has found out about itself, and reports a new state.
    pub fn change_state(&self, change: Change) {
        let mut states = None;
        self.lifecycle.update(|lifecycle| {
            let before = lifecycle.state();
            lifecycle.change(change);
            states = Some(lifecycle.state()).filter(|after| *after != before);
        });
        if let Some(state) = states {
            state.report(&self.metrics);
        }
    }

    /// Sets whether the data of this member is trusted. A quarantine ends all watchers.
    pub fn set_integrity(&self, integrity: Integrity) {
        if self.integrity() == integrity {
            return;
        }
        self.change_state(Change::Data(integrity));
        let index = self.view().applied;
        self.env.recorder.record(&recorder::Event::Integrity { integrity, index });
        match integrity {
            Integrity::Trusted => tracing::info!(index, "the state of this member is trusted"),
            Integrity::Unverified => {}
            Integrity::Quarantined => {
                tracing::error!(
                    index,
                    "the state of this member is damaged: quarantined until it is rebuilt"
                );
                self.metrics.quarantines_total.inc();
                let revision = self.state().store.revision();
                self.watchers.hub().end_all(revision);
            }
        }
    }
}
