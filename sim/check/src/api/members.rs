//! Checks membership requests against the configurations in the log.

use crate::guarantee::{Guarantee, Violation};
use crate::history::calls::{Request, Response};
use crate::history::rejections::rejection;
use crate::history::{Call, Configuration, History};
use detcd_proto::Error;
use detcd_proto::etcdserverpb::Member;

/// Checks that the outcome of a membership call matches some cluster configuration that was in
/// effect during the call. Other calls pass.
pub(super) fn check(history: &History, call: &Call) -> Result<(), Violation> {
    if let Request::MoveLeader(transfer) = &call.request
        && call.response().is_some()
        && !has_become_leader(history, call, transfer.target_id)
    {
        return Err(call.violation(Guarantee::ApiModel, "the target did not become the leader"));
    }

    // `first` is the oldest log index whose configuration the call may reflect.
    let window = call.context.window;
    let first = match &call.request {
        Request::MemberList(list) if list.linearizable => window.first,
        Request::MemberList(_) => window.local,
        request if request.is_membership_change() && call.has_definite_outcome() => window.first,
        _ => return Ok(()),
    };

    // Go back from the return of the call to the configuration that was in effect at its start.
    for (index, members) in history.configurations.range(..=window.last).rev() {
        if is_outcome_possible(call, members, history.limits_of(&call.context).learners) {
            return Ok(());
        }
        if *index <= first {
            return Err(
                call.violation(Guarantee::MembershipSafety, "no membership explains the result")
            );
        }
    }

    // The call began before the cluster had members.
    Ok(())
}

/// Whether the target of a leadership transfer has led since the called member was last elected.
/// Also true for a target that no client has called, because only calls record member IDs.
fn has_become_leader(history: &History, call: &Call, target_id: u64) -> bool {
    let mut contexts = history.calls.iter().map(|other| &other.context);
    let Some(target) = contexts.find(|it| it.member_id == Some(target_id)) else { return true };

    let time = call.context.time();
    for &(at, winner) in history.elections.iter().rev().filter(|(at, _)| *at <= time.end) {
        if winner == target.member {
            return true;
        }
        // Stop at the called member's own election. Earlier ones cannot result from this transfer.
        if winner == call.context.member && at < time.start {
            break;
        }
    }
    false
}

/// Whether the outcome of a call is possible in this configuration.
fn is_outcome_possible(call: &Call, members: &Configuration, learners_max: usize) -> bool {
    if let Some(response) = call.response() {
        return shows_effect(&call.request, response, members);
    }
    match call.error().and_then(rejection) {
        Some(error) => explains(&call.request, &error, members, learners_max),
        None => true,
    }
}

/// Whether a response lists exactly `members`, and `members` includes the requested change.
fn shows_effect(request: &Request, response: &Response, members: &Configuration) -> bool {
    match (request, response) {
        (_, Response::MemberList(list)) => are_listed(members, &list.members),
        (Request::MemberAdd(add), Response::MemberAdd(added)) => {
            let member = added.member.as_ref().and_then(|member| members.get(&member.id));
            are_listed(members, &added.members)
                && member.is_some_and(|member| {
                    member.is_learner == add.is_learner && member.has_urls(&add.peer_ur_ls)
                })
        }
        (Request::MemberRemove(remove), Response::MemberRemove(removed)) => {
            are_listed(members, &removed.members) && !members.contains_key(&remove.id)
        }
        (Request::MemberPromote(promote), Response::MemberPromote(promoted)) => {
            are_listed(members, &promoted.members)
                && members.get(&promote.id).is_some_and(|member| !member.is_learner)
        }
        (Request::MemberUpdate(update), Response::MemberUpdate(updated)) => {
            are_listed(members, &updated.members)
                && members.get(&update.id).is_some_and(|member| member.has_urls(&update.peer_ur_ls))
        }
        _ => true,
    }
}

/// Whether `list` has exactly `members`, with the same learner flags and peer URLs.
fn are_listed(members: &Configuration, list: &[Member]) -> bool {
    list.len() == members.len()
        && list.iter().all(|listed| {
            members.get(&listed.id).is_some_and(|member| {
                member.is_learner == listed.is_learner && member.has_urls(&listed.peer_ur_ls)
            })
        })
}

/// Whether a configuration justifies an error. Errors that depend on the members' health can't be
/// decided here, and are accepted.
fn explains(
    request: &Request,
    error: &Error,
    members: &Configuration,
    learners_max: usize,
) -> bool {
    let (id, urls): (u64, &[String]) = match request {
        Request::MemberAdd(add) => (0, &add.peer_ur_ls),
        Request::MemberUpdate(update) => (update.id, &update.peer_ur_ls),
        Request::MemberRemove(remove) => (remove.id, &[]),
        Request::MemberPromote(promote) => (promote.id, &[]),
        _ => return true,
    };

    match error {
        Error::MemberNotFound => !members.contains_key(&id),
        Error::MemberNotLearner => members.get(&id).is_some_and(|member| !member.is_learner),
        // The ID of a new member is derived from its URLs, so both errors mean a URL in use.
        Error::MemberExists | Error::PeerUrlExists => {
            let mut others = members.iter().filter(|(other, _)| **other != id);
            others.any(|(_, other)| urls.iter().any(|url| other.urls.contains(url)))
        }
        Error::TooManyLearners => {
            members.values().filter(|member| member.is_learner).count() >= learners_max
        }
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Context, Peer, Window};
    use detcd_proto::etcdserverpb::MemberRemoveRequest;

    #[test]
    fn a_member_that_was_added_before_a_call_must_be_found() {
        let before = Configuration::from([(1, Peer::default())]);
        let after = Configuration::from([(1, Peer::default()), (2, Peer::default())]);
        let history =
            History { configurations: [(1, before), (5, after)].into(), ..History::default() };
        let status = detcd_proto::to_status(Error::MemberNotFound);

        // Entry 5 adds member 2, so "not found" is correct only for a call that began before it.
        for (first, is_correct) in [(4, true), (5, false)] {
            let call = Call {
                context: Context {
                    window: Window { local: 1, first, last: 6 },
                    ..Context::default()
                },
                request: Request::MemberRemove(MemberRemoveRequest { id: 2 }),
                outcome: Some(Err((status.code(), status.message().to_string()))),
            };
            assert_eq!(check(&history, &call).is_ok(), is_correct);
        }
    }
}
