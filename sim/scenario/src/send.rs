//! Sends a script's requests.

use sim_check::causes::Cause;
use sim_check::causes::ledger::ALL;
use sim_check::generator::ROOT;
use sim_check::history::calls::{Request, Response};
use sim_cluster::caller::Caller;
use sim_cluster::event_log::SharedEventLog;
use tonic::Status;

/// Sends a script's request to `member`, or else to one of the caller's endpoints, and tells the
/// checkers about its side effects.
///
/// # Errors
/// The status with which the request failed.
pub(crate) async fn send(
    mut caller: Caller,
    member: Option<usize>,
    request: Request,
) -> Result<Response, Status> {
    expect_disruption(caller.event_log(), &request);
    let result = match member {
        Some(member) => caller.call(member, request.clone()).await,
        None => caller.call_when_ready(request.clone()).await,
    };

    // A slow request can outlast the grace period that began above.
    expect_disruption(caller.event_log(), &request);

    // The background load and the final checks authenticate as root.
    let root_password = match request {
        Request::UserAdd(add) if add.name == ROOT => Some(add.password),
        Request::UserChangePassword(change) if change.name == ROOT => Some(change.password),
        _ => None,
    };
    if result.is_ok() && root_password.is_some() {
        caller.cluster.run_state().root_password = root_password;
    }
    result
}

/// Records the leadership transfer or the reconnection that an operator's request causes.
fn expect_disruption(event_log: &SharedEventLog, request: &Request) {
    let leader = event_log.view().last_elected();
    let member_with_id = |id: u64| event_log.view().ids.get(&id).copied();

    match request {
        Request::MoveLeader(_) => event_log.add_cause(Cause::OperatorTransfer, ALL),
        Request::MemberRemove(remove) if member_with_id(remove.id) == leader => {
            event_log.add_cause(Cause::OperatorTransfer, ALL);
        }
        Request::MemberUpdate(update) => {
            if let Some(member) = member_with_id(update.id) {
                event_log.add_cause(Cause::BrokenConnections, 1 << member);
            }
        }
        _ => {}
    }
}
