//! The ordinary clients, each of which sends random requests sequentially.
//!
//! If the workload has `weights.any`, they also misbehave: they cancel calls, send them twice at
//! once, wait very long, and keep using expired tokens.

use super::watcher;
use crate::caller::{Caller, Login};
use detcd_proto::Error;
use detcd_proto::etcdserverpb::MemberRemoveRequest;
use sim_check::generator::{NO_MEMBER, PASSWORDS, USERS, set_up_shared_roles, set_up_users};
use sim_check::history::calls::{Request, Response};
use sim_check::history::rejections::rejection;
use sim_machine::disk::Stalled;
use sim_plan::fault::Fault;
use std::time::Duration;

/// How long the disk of one member stalls while authentication is enabled.
const LAG: Duration = Duration::from_millis(100);
/// A client timeout that is longer than any member may take to respond to a call.
const LONG_TIMEOUT: Duration = Duration::from_secs(60);

struct Client {
    caller: Caller,
    /// The member that the client calls; `None` if it balances its calls over all members.
    member: Option<usize>,
}

/// Sends requests until the phase ends. If the workload has users, client 0 is root.
pub async fn run(mut caller: Caller, number: u64) {
    let plan = caller.cluster.plan().clone();
    let workload = &plan.workload;

    // An `availability` plan may ask for a period without writes, which delays the start.
    let idle_until_ms = plan.condition.as_ref().and_then(|it| Some(it.begin_ms + it.idle_ms?));
    let start_ms = workload.start_ms.max(idle_until_ms.unwrap_or(0));
    caller.pause(start_ms..=start_ms).await;

    // The other clients start without a token, and authenticate once a request is rejected.
    if workload.users && number > 0 {
        caller.login = Login::Own(None);
    } else if workload.users && caller.cluster.run_state().root_token.is_none() {
        enable_authentication(&mut caller).await;
    }

    // The first negative lease ID raises the cluster's feature version, which rules out a rollback.
    caller.generator.has_negative_leases =
        !plan.has_fault(|fault| matches!(fault, Fault::Upgrade { rolls_back: true, .. }));

    let member =
        if number < workload.balanced_clients { None } else { Some(caller.random_member()) };
    let mut client = Client { caller, member };
    // The mean pause that spreads the workload's operations over the plan's duration.
    let pause_ms = plan.duration_ms * workload.clients / workload.operations.max(1);
    while client.caller.pause(1..=2 * pause_ms.max(1)).await {
        let request = client.caller.generator.request();
        if workload.weights.any > 0 && client.caller.rng.chance(150) {
            client.send_duplicate(&request);
        }
        client.call(request).await;
    }
}

/// Creates the users and roles and enables authentication, sometimes while one member lags.
async fn enable_authentication(caller: &mut Caller) {
    let lagging = caller.random_member();
    for request in set_up_users() {
        if matches!(request, Request::AuthEnable(_)) && caller.rng.chance(500) {
            caller.cluster.undo_after(LAG, caller.cluster.stall_disk(lagging, Stalled::Device));
        }
        if !call_until_decided(caller, request).await {
            return;
        }
    }

    // The lagging member may not have applied AuthEnable yet. Even so, it must reject an anonymous
    // request that only root may make.
    let mut anonymous = caller.fork();
    anonymous.login = Login::Own(None);
    anonymous.send(lagging, Request::MemberRemove(MemberRemoveRequest { id: NO_MEMBER }));

    if caller.cluster.plan().workload.many_roles {
        for request in set_up_shared_roles() {
            if !call_until_decided(caller, request).await {
                return;
            }
        }
    }
}

/// Retries until the request succeeds, or is rejected for a reason that the model knows. Returns
/// false if the client must stop first.
async fn call_until_decided(caller: &mut Caller, request: Request) -> bool {
    while let Err(status) = caller.call_any(request.clone()).await
        && rejection(status.message()).is_none()
    {
        if !caller.pause(50..=50).await {
            return false;
        }
    }
    true
}

impl Client {
    /// Sends a duplicate of `request` to a random member in the background, with the usual, a very
    /// short or a very long timeout. Or opens a watch stream there instead.
    fn send_duplicate(&mut self, request: &Request) {
        let mut other = self.caller.fork();
        let member = other.random_member();
        match other.rng.below(4) {
            0 => {} // Keep the usual timeout.
            1 => other.timeout = Duration::from_micros(other.rng.log_between(100, 50_000)),
            2 => other.timeout = LONG_TIMEOUT,
            _ => {
                let watching = tokio::spawn(watcher::run_random_stream(other, member));
                self.caller.cluster.add_task(watching);
                return;
            }
        }
        other.send(member, request.clone());
    }

    /// Sends a request. Depending on its outcome, the client authenticates or changes its member.
    async fn call(&mut self, request: Request) {
        let caller = &mut self.caller;
        let is_read = matches!(request, Request::Range(_));
        let outcome = match self.member {
            // etcd's client never balances Defragment, which is for one member.
            None if matches!(request, Request::Defragment(_)) => caller.call_any(request).await,
            None => caller.call_balanced(request).await,
            // Some reads go to a random member, which may be stale without knowing it.
            Some(_) if is_read && caller.rng.chance(300) => caller.call_any(request).await,
            Some(member) => caller.call(member, request).await,
        };

        let is_user = matches!(caller.login, Login::Own(_));
        let mut changes_member = caller.rng.chance(50);
        match outcome.map_err(|status| rejection(status.message())) {
            Ok(Response::Put(_)) if matches!(caller.login, Login::Own(Some(_))) => {
                caller.event_log().reach("non-root write");
            }
            Err(Some(Error::UserEmpty | Error::InvalidAuthToken))
                if is_user && caller.rng.chance(800) =>
            {
                log_in(caller).await;
            }
            // The call failed without a rejection, for example with a timeout.
            Err(None) => changes_member = true,
            Ok(_) | Err(Some(_)) => {}
        }

        if changes_member && self.member.is_some() {
            self.member = Some(caller.random_member());
        }
    }
}

/// Authenticates as a random user on a random member, so the token often reaches a member that has
/// not applied it yet. On failure, the client sometimes forges a token.
async fn log_in(caller: &mut Caller) {
    let member = caller.random_member();
    let name = *caller.rng.pick(&USERS);
    // Users usually have the first password, unless it has been changed.
    let password = PASSWORDS[usize::from(caller.rng.chance(300))];

    let mut token = caller.log_in(member, name, password).await;
    if token.is_none() && caller.rng.chance(200) {
        token = Some((format!("invented.{}", caller.rng.below(1000)), caller.event_log().now()));
    }
    caller.login = Login::Own(token);
}
