//! A client that repeatedly revokes passwords and permissions while they are in use.
//!
//! A lagging member applies such a change late, and one that installs a snapshot never applies it
//! directly. The user therefore keeps using the old token and password, mostly on such a member.

use super::watcher;
use crate::caller::{Caller, Login};
use sim_check::generator::{PASSWORDS, Revocation};
use sim_check::history::calls::Request;
use sim_plan::fault::Target;

/// How long a user stays active after a revocation, during which a lagging member catches up.
const ACTIVE_AFTER_REVOCATION_MS: u64 = 600;

/// Grants and revokes as root until the phase ends, once authentication is on.
pub(super) async fn run(mut root: Caller) {
    while root.pause(1..=100).await {
        if root.cluster.run_state().root_token.is_some() {
            grant_and_revoke(&mut root).await;
        }
    }
}

/// Grants access, lets the user authenticate and watch, and then revokes it.
async fn grant_and_revoke(root: &mut Caller) {
    let Revocation { user: name, grants, revoke, reuse } = root.generator.revocation();
    for request in grants {
        // Most of these are rejected, because the user or the role still exists.
        call_leader(root, request).await;
    }

    let mut user = root.fork();
    let leader = root.cluster.resolve(Target::Leader);
    let Some(token) = user.log_in(leader, name, PASSWORDS[0]).await else { return };
    user.login = Login::Own(Some(token));

    // Open a watch stream while the user still has access.
    let cluster = root.cluster.clone();
    let member = lagging_member(&mut user);
    cluster.add_task(tokio::spawn(watcher::run_random_stream(user.fork(), member)));
    root.pause(0..=50).await;
    write_with_many_roles(&mut user).await;

    // Race a login against the revocation, and then keep using the old token.
    cluster.add_task(tokio::spawn(log_in_concurrently(user.fork(), name)));
    if !reuse.is_empty() {
        root.pipeline(cluster.resolve(Target::Leader), reuse);
    }
    if call_leader(root, revoke).await {
        root.event_log().reach("access revoked from an authenticated user");
    }
    write_with_many_roles(&mut user).await;
    cluster.add_task(tokio::spawn(send_requests(user)));
}

/// Writes a key that no shared role permits. Before a revocation, this fills the permission cache
/// of every member. Afterwards, it reveals a stale entry before the next change discards it.
async fn write_with_many_roles(user: &mut Caller) {
    if user.cluster.plan().workload.many_roles {
        let leader = user.cluster.resolve(Target::Leader);
        drop(user.put(leader, "c1").await);
    }
}

/// Returns whether the request has succeeded.
async fn call_leader(root: &mut Caller, request: Request) -> bool {
    let leader = root.cluster.resolve(Target::Leader);
    root.call(leader, request).await.is_ok()
}

/// Usually the member with the shortest log.
fn lagging_member(user: &mut Caller) -> usize {
    if user.rng.chance(700) {
        user.cluster.resolve(Target::ShortestLog)
    } else {
        user.random_member()
    }
}

/// Authenticates while the password may be changing.
async fn log_in_concurrently(mut user: Caller, name: &'static str) {
    let member = user.random_member();
    drop(user.log_in(member, name, PASSWORDS[0]).await);
}

/// Sends requests of all kinds to one member, without waiting for their responses.
async fn send_requests(mut user: Caller) {
    let member = lagging_member(&mut user);
    user.end_after(ACTIVE_AFTER_REVOCATION_MS);
    loop {
        let request = user.generator.any_request();
        user.fork().send(member, request);
        if !user.pause(1..=ACTIVE_AFTER_REVOCATION_MS / 4).await {
            return;
        }
    }
}
