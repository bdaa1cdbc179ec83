//! Sends events to the consensus task, and waits for its responses.

use super::event::{Event, ReadWait};
use crate::lifecycle::Lifecycle;
use detcd_proto::{Error, Result};
use detcd_raft::NodeId;
use std::sync::Arc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};

/// The sending side of the consensus task's inbox.
pub struct Consensus {
    pub lifecycle: Arc<Lifecycle>,
    pub(crate) inbox: mpsc::Sender<Event>,
}

impl Consensus {
    /// Waits until this member has applied everything that was committed at the time of the call.
    ///
    /// # Errors
    /// Returns `NoLeader` if no leader was known for the entire request timeout, and `Timeout` for
    /// any other timeout. Returns `TooManyRequests` if too many reads are waiting, or `Stopped` if
    /// the server has stopped.
    pub async fn linearizable_barrier(&self) -> Result<()> {
        self.read_index(ReadWait::UntilApplied).await
    }

    /// Waits for a quorum to confirm the leader at some point after this call. Fails like
    /// `linearizable_barrier`.
    pub(crate) async fn confirm_leader(&self) -> Result<()> {
        self.read_index(ReadWait::UntilConfirmed).await
    }

    async fn read_index(&self, wait: ReadWait) -> Result<()> {
        self.lifecycle.check_running()?;
        let (reply, response) = oneshot::channel();
        self.send(Event::Read { wait, reply }).await?;
        response.await.map_err(|_| Error::Stopped)?.map(|_| ())
    }

    /// Transfers leadership to `target`, or to a member chosen by the leader if there is none.
    ///
    /// # Errors
    /// Returns `NotLeader` if this member is not the leader, `BadLeaderTransferee` if there is no
    /// valid target, `Timeout` if the transfer does not finish in time, or `Stopped` if the server
    /// has stopped.
    pub async fn transfer_leadership(&self, target: Option<NodeId>) -> Result<()> {
        let (done, response) = oneshot::channel();
        self.send(Event::TransferLeader { target, done }).await?;
        response.await.map_err(|_| Error::Stopped)?
    }

    /// Queues an event for the consensus task, and waits if its inbox is full.
    pub(crate) async fn send(&self, event: Event) -> Result<()> {
        match self.inbox.try_send(event) {
            Ok(()) => Ok(()),
            Err(TrySendError::Full(event)) => {
                // Box this rare path to keep every request's future small.
                let sent = Box::pin(self.inbox.send(event)).await;
                sent.map_err(|_| Error::Stopped)
            }
            Err(TrySendError::Closed(_)) => Err(Error::Stopped),
        }
    }
}
