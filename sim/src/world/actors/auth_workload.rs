//! A user whose permission comes and goes, and an administrator who writes secrets only while that
//! user may not read them. No response and no event for the user may ever hold a secret.
//!
//! A request whose outcome is unknown may still be applied later. So everything that gives the user
//! more is asked for once, and the administrator gives up when its outcome is unknown. What takes
//! something away is repeated until it is done. A value is written only if the turn is still its
//! own, and turns only go up.

use crate::checker::{Guarantee, Violation};
use crate::random::SimRng;
use crate::timer;
use crate::world::harness::cluster::Cluster;
use bytes::Bytes;
use detcd_proto::authpb::Permission;
use detcd_proto::authpb::permission::Type;
use detcd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest};
use detcd_proto::{Error, etcdserverpb as api};
use detcd_server::{Caller, Handle};
use detcd_state::apply::request::Op;
use detcd_state::auth::{Credentials, Identity};
use std::time::Duration;
use tokio::time::Instant;

const USER: &str = "ann";
const PASSWORD: &str = "known to ann";
const ROOT: &str = "root";
/// The key that the user may read sometimes, and the key that says whose turn it is to write it.
const GUARDED: &str = "guarded";
const TURN: &str = "guarded-turn";
/// The last turn, after which nobody writes a secret.
const LAST_TURN: u64 = 99_999;
const TIMEOUT: Duration = Duration::from_secs(2);

/// How long one member lags when authentication is turned on.
const LAG: Duration = Duration::from_millis(100);
const NO_MEMBER: u64 = 7;

/// The outcome of a request.
enum CallResult {
    Done,
    Refused(Error),
    Unknown,
}

/// Gives and takes the permission, and writes values, until `until`.
pub(crate) async fn administer(cluster: Cluster, until: Instant) {
    let rng = SimRng::new(cluster.plan().seed, "guards/administrator");
    let mut admin = Admin { cluster, rng, until };
    if admin.set_up().await.is_none() {
        return;
    }
    for round in 0.. {
        if admin.round(round).await.is_none() {
            return;
        }
    }
}

struct Admin {
    cluster: Cluster,
    rng: SimRng,
    until: Instant,
}

impl Admin {
    /// Sends a request to some member.
    async fn ask(&mut self, op: Op) -> CallResult {
        let member = *self.rng.pick(&self.cluster.current());
        let call = self.cluster.within(member, |server| async move {
            server.auth.proposer.propose(&Caller::server(), op).await.map(|_| ())
        });
        let Some(call) = call else { return CallResult::Refused(Error::Stopped) };
        match timer::timeout(TIMEOUT, call).await {
            Ok(Some(Ok(()))) => CallResult::Done,
            Ok(Some(Err(error))) if error.is_deterministic() => CallResult::Refused(error),
            _ => CallResult::Unknown,
        }
    }

    /// Asks once. Returns None if the outcome is unknown, or the time is over.
    async fn once(&mut self, op: Op) -> Option<()> {
        while Instant::now() < self.until {
            match self.ask(op.clone()).await {
                CallResult::Done => return Some(()),
                // Nothing was proposed.
                CallResult::Refused(Error::Stopped | Error::NotCapable) => {}
                CallResult::Refused(_) | CallResult::Unknown => return None,
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        None
    }

    /// Asks until it is done, or was done before.
    async fn until_done(&mut self, op: Op) -> Option<()> {
        while Instant::now() < self.until {
            match self.ask(op.clone()).await {
                CallResult::Done => return Some(()),
                CallResult::Refused(Error::RoleNotFound | Error::UserNotFound) => return Some(()),
                CallResult::Refused(_) | CallResult::Unknown => {}
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        None
    }

    /// Begins a turn, and writes the value of that turn.
    async fn write(&mut self, turn: u64, value: &str) -> Option<()> {
        self.until_done(if_turn(CompareResult::Less, turn, TURN, &number(turn))).await?;
        self.until_done(if_turn(CompareResult::Equal, turn, GUARDED, value)).await
    }

    /// Adds the users, and lets the members check permissions.
    async fn set_up(&mut self) -> Option<()> {
        let first = PutRequest { key: TURN.into(), value: number(0).into(), ..Default::default() };
        self.once(Op::Put(first)).await?;
        let hashed_password = self.hash().await?;
        for (name, hashed_password) in [(ROOT, String::new()), (USER, hashed_password)] {
            let name = name.to_string();
            let user = api::AuthUserAddRequest { name, hashed_password, ..Default::default() };
            self.once(Op::AuthUserAdd(user)).await?;
        }
        self.once(grant_role(ROOT, ROOT)).await?;
        // This member applies the change late, and still lets everybody through meanwhile.
        let lagging = *self.rng.pick(&self.cluster.current());
        self.cluster.disk(lagging).stall(LAG);
        self.once(Op::AuthEnable(api::AuthEnableRequest {})).await?;
        self.cluster.event_log().reach("permissions checked");
        self.call_unauthenticated(lagging).await;
        Some(())
    }

    /// Asks a member, without a user, to remove a member that does not exist. Only a caller who
    /// was authorized learns that it does not.
    async fn call_unauthenticated(&self, member: usize) {
        let remove = |server: Handle| async move {
            server.cluster.remove(&Caller::anonymous(), NO_MEMBER).await
        };
        let Some(call) = self.cluster.within(member, remove) else { return };
        let event_log = self.cluster.event_log();
        match timer::timeout(LAG, call).await {
            // At the end, authentication is turned off again.
            _ if Instant::now() >= self.until => {}
            Ok(Some(Ok(_) | Err(Error::MemberNotFound))) => {
                let text = format!("m{member} let a caller without a user remove a member");
                event_log.violated(Violation::new(
                    Guarantee::Authorized,
                    Some(event_log.now()),
                    text,
                ));
            }
            Ok(Some(Err(Error::UserEmpty))) => event_log.reach("anonymous call refused"),
            _ => {}
        }
    }

    async fn hash(&mut self) -> Option<String> {
        let member = *self.rng.pick(&self.cluster.current());
        let hash =
            |server: Handle| async move { server.auth.hash_password(PASSWORD.into()).await.ok() };
        self.cluster.within(member, hash)?.await?
    }

    /// The user may read, then may not, and then there is a secret.
    async fn round(&mut self, round: u64) -> Option<()> {
        self.write(2 * round + 1, "open").await?;
        // Each round has a role of its own, so that nothing of an earlier round can matter.
        let role = format!("reader-{round}");
        self.once(Op::AuthRoleAdd(api::AuthRoleAddRequest { name: role.clone() })).await?;
        let (perm_type, key) = (Type::Read.into(), Bytes::from_static(GUARDED.as_bytes()));
        let perm = Some(Permission { perm_type, key, range_end: Bytes::new() });
        let grant = api::AuthRoleGrantPermissionRequest { name: role.clone(), perm };
        self.once(Op::AuthRoleGrantPermission(grant)).await?;
        self.once(grant_role(USER, &role)).await?;
        tokio::time::sleep(Duration::from_millis(self.rng.log_between(1, 500))).await;
        self.until_done(Op::AuthRoleDelete(api::AuthRoleDeleteRequest { role })).await?;
        self.write(2 * round + 2, "secret").await?;
        tokio::time::sleep(Duration::from_millis(self.rng.log_between(1, 200))).await;
        Some(())
    }
}

fn grant_role(user: &str, role: &str) -> Op {
    Op::AuthUserGrantRole(api::AuthUserGrantRoleRequest { user: user.into(), role: role.into() })
}

/// A number whose text grows with it.
fn number(turn: u64) -> String {
    format!("{turn:05}")
}

/// Writes a value if the present turn compares like this with the given one.
fn if_turn(result: CompareResult, turn: u64, key: &str, value: &str) -> Op {
    let compare = Compare {
        result: result.into(),
        target: CompareTarget::Value.into(),
        key: TURN.into(),
        target_union: Some(TargetUnion::Value(number(turn).into())),
        ..Default::default()
    };
    let put = PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::copy_from_slice(value.as_bytes()),
        ..Default::default()
    };
    let success = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
    Op::Txn(TxnRequest { compare: vec![compare], success, failure: Vec::new() })
}

/// Reads and watches as the user, until `until`.
pub(crate) async fn read(cluster: Cluster, number: u64, until: Instant) {
    let mut rng = SimRng::new(cluster.plan().seed, &format!("guards/reader/{number}"));
    let mut proof = Credentials::default();
    while Instant::now() < until {
        tokio::time::sleep(Duration::from_millis(rng.log_between(1, 60))).await;
        let member = *rng.pick(&cluster.current());
        let (shown, watches) = (proof.clone(), rng.chance(300));
        let serializable = rng.chance(300);
        let call = cluster.within(member, |server| async move {
            server.auth.await_token(&shown).await;
            let caller = Caller { who: server.auth.identify(&shown), require_leader: false };
            match watches {
                true => watch(&server, &caller.who).await,
                false => get(&server, &caller, serializable).await,
            }
        });
        let Some(call) = call else { continue };
        match timer::timeout(TIMEOUT, call).await {
            Ok(Some(Ok(values))) => check_no_secret(&cluster, member, &values),
            Ok(Some(Err(Error::UserEmpty | Error::InvalidAuthToken))) => {
                let sign_in = |server: Handle| async move {
                    server.auth.authenticate(USER, PASSWORD.into()).await.ok()
                };
                if let Some(call) = cluster.within(member, sign_in)
                    && let Ok(Some(Some(token))) = timer::timeout(TIMEOUT, call).await
                {
                    proof.token = Some(token);
                }
            }
            Ok(Some(Err(Error::PermissionDenied))) => {
                cluster.event_log().reach("protected value refused");
            }
            _ => {}
        }
    }
}

async fn get(server: &Handle, caller: &Caller, serializable: bool) -> Result<Vec<Bytes>, Error> {
    let key = Bytes::from_static(GUARDED.as_bytes());
    let request = api::RangeRequest { key, serializable, ..Default::default() };
    let response = server.kv.range(caller, request).await?;
    Ok(response.kvs.into_iter().map(|kv| kv.value).collect())
}

/// Watches until the member ends the watch, or for a while.
async fn watch(server: &Handle, who: &Identity) -> Result<Vec<Bytes>, Error> {
    let mut session = server.watch.open(false)?;
    let key = Bytes::from_static(GUARDED.as_bytes());
    session.create(who, &api::WatchCreateRequest { key, ..Default::default() });
    let (mut values, until) = (Vec::new(), Instant::now() + TIMEOUT / 2);
    while let Ok(Some(Ok(response))) =
        timer::timeout(until.saturating_duration_since(Instant::now()), session.next()).await
    {
        let kvs = response.events.into_iter().filter_map(|event| event.kv);
        values.extend(kvs.map(|kv| kv.value));
        if response.canceled {
            break;
        }
    }
    Ok(values)
}

fn check_no_secret(cluster: &Cluster, member: usize, values: &[Bytes]) {
    let event_log = cluster.event_log();
    if values.iter().any(|value| &value[..] == b"secret") {
        let text = format!("m{member} showed a secret to somebody who might not read it");
        event_log.violated(Violation::new(Guarantee::Authorized, Some(event_log.now()), text));
    } else if !values.is_empty() {
        event_log.reach("protected value read");
    }
}

/// After the faults: lets everybody read and write again, since the other clients are no users.
pub(crate) async fn end(cluster: &Cluster) {
    let rng = SimRng::new(cluster.plan().seed, "guards/end");
    let until = Instant::now() + 5 * TIMEOUT;
    let mut admin = Admin { cluster: cluster.clone(), rng, until };
    // A late request to check permissions is refused without this user.
    let root = api::AuthUserDeleteRequest { name: ROOT.into() };
    let steps = [
        if_turn(CompareResult::Less, LAST_TURN, TURN, &number(LAST_TURN)),
        if_turn(CompareResult::Equal, LAST_TURN, GUARDED, "open"),
        Op::AuthDisable(api::AuthDisableRequest {}),
        Op::AuthUserDelete(root),
    ];
    for step in steps {
        if admin.until_done(step).await.is_none() {
            return;
        }
    }
}
