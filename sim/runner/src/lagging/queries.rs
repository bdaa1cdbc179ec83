//! Generates requests for each row of the server's RPC table, about the changes of one round.

use super::round::{Round, TTL_SECS, campaign, grant};
use detcd_proto::authpb::Permission;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::downgrade_request::DowngradeAction;
use detcd_proto::etcdserverpb::*;
use detcd_proto::prefix_end;
use detcd_proto::v3electionpb::{LeaderRequest, ProclaimRequest, ResignRequest};
use detcd_proto::v3lockpb::{LockRequest, UnlockRequest};
use sim_check::generator::{NO_MEMBER, PASSWORDS};
use sim_check::history::calls::Request;
use sim_check::history::requests;
use sim_cluster::caller::Caller;
use sim_cluster::network::addresses::peer_url;

/// A request to a lagging member.
pub(super) enum Query {
    /// A request that must return even if the member never catches up.
    Timed(Request),
    /// A request that may outlast the timeout, for example to wait for the disk or for a lock.
    Blocking(Request),
    Watch,
    Snapshot,
}

/// Returns queries for all RPCs, in random order.
///
/// # Panics
/// If the RPC table has a row that this module does not know.
pub(super) fn for_every_rpc(caller: &mut Caller, round: &Round) -> Vec<Query> {
    let mut queries = Vec::new();
    for (path, _) in detcd_rpc::http::rpc_paths() {
        let (service, method) = path.rsplit_once('/').expect("a path ends with its method");
        match service {
            "/etcdserverpb.KV" => {
                queries.extend(kv(method, caller, round).into_iter().map(Query::Timed))
            }
            "/etcdserverpb.Watch" => queries.push(Query::Watch),
            "/etcdserverpb.Lease" => {
                queries.extend(lease(method, caller, round).into_iter().map(Query::Timed))
            }
            "/etcdserverpb.Cluster" => queries.push(Query::Timed(membership(method, caller))),
            "/etcdserverpb.Maintenance" => queries.push(maintenance(method, caller)),
            // The response to a wrong password is delayed by more than a short timeout.
            "/etcdserverpb.Auth" if method == "Authenticate" => {
                queries.push(Query::Blocking(auth(method, round)))
            }
            "/etcdserverpb.Auth" => queries.push(Query::Timed(auth(method, round))),
            "/v3lockpb.Lock" | "/v3electionpb.Election" => queries.push(queue(method, round)),
            // Health checks depend on neither the data nor the caller's permissions.
            "/grpc.health.v1.Health" => {}
            _ => unknown(path),
        }
    }

    caller.rng.shuffle(&mut queries);
    queries
}

fn unknown(rpc: &str) -> ! {
    panic!("the lagging-member workload has no request for {rpc}; add one to {}", file!())
}

/// Requests for one method of the KV service, about data that the lagging member has missed.
fn kv(method: &str, caller: &mut Caller, round: &Round) -> Vec<Request> {
    // To the lagging member, the newest revision is still in the future.
    let newest = caller.generator.revision;
    let range = RangeRequest {
        key: round.key(""),
        range_end: prefix_end(&round.key("")),
        revision: *caller.rng.pick(&[0, 0, newest]),
        limit: *caller.rng.pick(&[0, 0, 1]),
        keys_only: caller.rng.chance(200),
        count_only: caller.rng.chance(200),
        ..Default::default()
    };
    let put = PutRequest {
        key: round.key("put"),
        value: caller.generator.value(),
        lease: *caller.rng.pick(&[0, round.new_lease(), round.revoked_lease()]),
        ..Default::default()
    };

    match method {
        "Range" => vec![
            requests::get(round.key("new")),
            Request::Range(RangeRequest { serializable: true, ..range.clone() }),
            Request::Range(range),
        ],
        "RangeStream" => vec![Request::RangeStream(range)],
        "Put" => vec![Request::Put(put)],
        "DeleteRange" => vec![requests::delete(round.key("new"))],
        "Txn" => vec![
            if_unchanged(round, request_op::Request::RequestRange(range)),
            if_unchanged(round, request_op::Request::RequestPut(put)),
        ],
        "Compact" => vec![requests::compact(newest)],
        _ => unknown(method),
    }
}

/// A transaction whose condition holds only in the lagging member's stale state.
fn if_unchanged(round: &Round, op: request_op::Request) -> Request {
    let is_absent = Compare {
        key: round.key("new"),
        target_union: Some(compare::TargetUnion::Version(0)),
        ..Default::default()
    };
    let success = vec![RequestOp { request: Some(op) }];
    Request::Txn(TxnRequest { compare: vec![is_absent], success, failure: Vec::new() })
}

/// Requests for one method of the Lease service, about the leases that the round has changed.
fn lease(method: &str, caller: &mut Caller, round: &Round) -> Vec<Request> {
    let ids = [round.kept_lease(), round.revoked_lease(), round.new_lease()];

    // A write that undoes the missed change would justify stale responses to the other queries, so
    // most writes repeat the change instead.
    let undoes = caller.rng.chance(200);
    match method {
        "LeaseGrant" => {
            let id = if undoes { round.revoked_lease() } else { round.new_lease() };
            vec![grant(id, TTL_SECS)]
        }
        "LeaseRevoke" => {
            vec![requests::revoke(if undoes { round.new_lease() } else { round.revoked_lease() })]
        }
        "LeaseKeepAlive" => {
            ids.map(|id| Request::LeaseKeepAlive(LeaseKeepAliveRequest { id })).into()
        }
        "LeaseTimeToLive" => {
            let asked = ids.map(|id| LeaseTimeToLiveRequest { id, keys: caller.rng.chance(500) });
            asked.map(Request::LeaseTimeToLive).into()
        }
        "LeaseLeases" => vec![Request::LeaseLeases(LeaseLeasesRequest {})],
        _ => unknown(method),
    }
}

/// The changes name a URL that is in use or a member that does not exist, so they have no effect.
fn membership(method: &str, caller: &mut Caller) -> Request {
    let id = NO_MEMBER;
    let peer_ur_ls = vec![peer_url(0)];
    match method {
        "MemberAdd" => Request::MemberAdd(MemberAddRequest { peer_ur_ls, is_learner: true }),
        "MemberRemove" => Request::MemberRemove(MemberRemoveRequest { id }),
        "MemberUpdate" => Request::MemberUpdate(MemberUpdateRequest { id, peer_ur_ls }),
        "MemberPromote" => Request::MemberPromote(MemberPromoteRequest { id }),
        "MemberList" => {
            Request::MemberList(MemberListRequest { linearizable: caller.rng.chance(700) })
        }
        _ => unknown(method),
    }
}

/// A query for one method of the Maintenance service.
fn maintenance(method: &str, caller: &mut Caller) -> Query {
    match method {
        "Alarm" => {
            let action = *caller.rng.pick(&[AlarmAction::Get, AlarmAction::Deactivate]);
            Query::Timed(requests::space_alarm(action, NO_MEMBER))
        }
        "Status" => Query::Timed(Request::Status(StatusRequest {})),
        "Defragment" => Query::Blocking(Request::Defragment(DefragmentRequest {})),
        "Hash" => Query::Blocking(Request::Hash(HashRequest {})),
        "HashKV" => Query::Timed(Request::HashKV(HashKvRequest { revision: 0 })),
        "Snapshot" => Query::Snapshot,
        "MoveLeader" => {
            let target = *caller.rng.pick(&caller.cluster.endpoints());
            let target_id = caller.event_log().view().id_of(target).unwrap_or(NO_MEMBER);
            Query::Timed(Request::MoveLeader(MoveLeaderRequest { target_id }))
        }
        "Downgrade" => {
            let action = DowngradeAction::Cancel.into();
            Query::Timed(Request::Downgrade(DowngradeRequest { action, version: String::new() }))
        }
        _ => unknown(method),
    }
}

/// A request for one method of the Auth service. Changes to users and roles use the round's own
/// name, so they do not affect the credentials of the other queries.
fn auth(method: &str, round: &Round) -> Request {
    let name = round.name();
    let role = round.name();
    let key = round.key("new");
    let password = PASSWORDS[0].to_string();
    match method {
        "AuthEnable" => Request::AuthEnable(AuthEnableRequest {}),
        "AuthDisable" => Request::AuthDisable(AuthDisableRequest {}),
        "AuthStatus" => Request::AuthStatus(AuthStatusRequest {}),
        "Authenticate" => {
            Request::Authenticate(AuthenticateRequest { name: round.user.into(), password })
        }
        "UserAdd" => Request::UserAdd(AuthUserAddRequest { name, password, ..Default::default() }),
        "UserGet" => Request::UserGet(AuthUserGetRequest { name: round.user.into() }),
        "UserList" => Request::UserList(AuthUserListRequest {}),
        "UserDelete" => Request::UserDelete(AuthUserDeleteRequest { name }),
        "UserChangePassword" => Request::UserChangePassword(AuthUserChangePasswordRequest {
            name,
            password,
            ..Default::default()
        }),
        "UserGrantRole" => Request::UserGrantRole(AuthUserGrantRoleRequest { user: name, role }),
        "UserRevokeRole" => Request::UserRevokeRole(AuthUserRevokeRoleRequest { name, role }),
        "RoleAdd" => Request::RoleAdd(AuthRoleAddRequest { name }),
        "RoleGet" => Request::RoleGet(AuthRoleGetRequest { role }),
        "RoleList" => Request::RoleList(AuthRoleListRequest {}),
        "RoleDelete" => Request::RoleDelete(AuthRoleDeleteRequest { role }),
        "RoleGrantPermission" => {
            let perm = Some(Permission { key, ..Default::default() });
            Request::RoleGrantPermission(AuthRoleGrantPermissionRequest { name, perm })
        }
        "RoleRevokePermission" => Request::RoleRevokePermission(AuthRoleRevokePermissionRequest {
            role,
            key,
            ..Default::default()
        }),
        _ => unknown(method),
    }
}

/// A query for one method of the Lock or Election service, both of which queue their clients.
fn queue(method: &str, round: &Round) -> Query {
    let lease = round.new_lease();
    let leader = Some(round.leader.clone());
    let election = LeaderRequest { name: round.key("election") };
    match method {
        "Lock" => Query::Blocking(Request::Lock(LockRequest { name: round.key("lock"), lease })),
        "Unlock" => Query::Timed(Request::Unlock(UnlockRequest { key: round.key("new") })),
        "Campaign" => Query::Blocking(campaign(election.name, lease)),
        "Proclaim" => {
            Query::Timed(Request::Proclaim(ProclaimRequest { leader, value: "newest".into() }))
        }
        "Leader" => Query::Timed(Request::Leader(election)),
        "Observe" => Query::Blocking(Request::Observe(election)),
        "Resign" => Query::Timed(Request::Resign(ResignRequest { leader })),
        _ => unknown(method),
    }
}
