//! The data that a member has before it lags, and the changes that it misses.

use bytes::Bytes;
use detcd_proto::etcdserverpb::*;
use detcd_proto::v3electionpb::{CampaignRequest, LeaderKey, ProclaimRequest};
use sim_check::generator::{PASSWORDS, Revocation, set_up_root};
use sim_check::history::calls::{Request, Response};
use sim_check::history::rejections::rejection;
use sim_check::history::requests;
use sim_cluster::caller::{Caller, Login};
use sim_machine::timer;
use sim_plan::fault::Target;
use std::time::Duration;

/// Longer than a round usually lasts.
pub(super) const TTL_SECS: i64 = 4;
/// How often a change is attempted. If it fails, the round merely tests less.
const ATTEMPTS: usize = 5;
const RETRY_PAUSE: Duration = Duration::from_millis(50);

const ENABLE_AUTH: Request = Request::AuthEnable(AuthEnableRequest {});
const DISABLE_AUTH: Request = Request::AuthDisable(AuthDisableRequest {});

/// One round of the workload.
pub(super) struct Round {
    /// A number that makes the round's keys, names and lease IDs unique.
    number: i64,
    /// The winner of the round's election.
    pub(super) leader: LeaderKey,
    pub(super) user: &'static str,
    /// The credentials that the queries use.
    pub(super) login: Login,
    /// The changes to the user's access that the member will miss.
    access_changes: Vec<Request>,
    /// Whether the member will also miss the user's login.
    logs_in_late: bool,
}

impl Round {
    /// Creates a user, leases, keys and an election, and lets all members apply them.
    pub(super) async fn prepare(mut root: Caller) -> Round {
        let revocation = root.generator.revocation();
        let mut round = Round {
            number: root.client as i64 + 1,
            leader: LeaderKey::default(),
            user: revocation.user,
            login: Login::Own(None),
            access_changes: Vec::new(),
            logs_in_late: false,
        };
        let member = root.cluster.resolve(Target::Leader);
        if root.cluster.plan().workload.users {
            round.prepare_access(&mut root, member, revocation).await;
        }

        // With the shorter TTL, the lease may expire while the member lags.
        let kept = grant(round.kept_lease(), *root.rng.pick(&[1, TTL_SECS, TTL_SECS]));
        let revoked = grant(round.revoked_lease(), TTL_SECS);
        for request in [kept, revoked, put(round.key("old"), round.revoked_lease())] {
            commit(&mut root, member, request).await;
        }

        let campaign = campaign(round.key("election"), round.kept_lease());
        if let Some(Response::Campaign(won)) = commit(&mut root, member, campaign).await {
            round.leader = won.leader.unwrap_or_default();
        }

        // A linearizable read returns only once its member has applied all of the above.
        for member in root.cluster.endpoints() {
            commit(&mut root, member, requests::get(round.key("old"))).await;
        }
        round
    }

    /// Recreates the user, and picks how its access will change.
    async fn prepare_access(&mut self, root: &mut Caller, member: usize, revocation: Revocation) {
        let Revocation { user, mut grants, revoke, .. } = revocation;

        // `switch` enables or disables authentication before the lag. `access_changes` happen
        // during the lag. The last of `grants` gives the user its role.
        let mut switch = ENABLE_AUTH;
        match root.rng.weighted(&[5, 2, 1, 1, 2, 2, 2]) {
            0 => self.access_changes = vec![revoke],
            // The user gets its role only while the member lags.
            1 => self.access_changes.extend(grants.pop()),
            2 => self.access_changes = vec![DISABLE_AUTH],
            // This invalidates the token without changing any user.
            3 => self.access_changes = vec![DISABLE_AUTH, ENABLE_AUTH],
            4 => {
                switch = DISABLE_AUTH;
                self.access_changes = vec![ENABLE_AUTH];
                self.logs_in_late = root.rng.chance(300);
            }
            5 => self.logs_in_late = true,
            // The user never gets its role, so a skipped permission check shows as a success.
            _ => drop(grants.pop()),
        }

        let has_root = root.context(member).token.is_some();
        let mut requests = if has_root { Vec::new() } else { set_up_root() };
        requests.push(Request::UserDelete(AuthUserDeleteRequest { name: user.into() }));
        for request in requests.into_iter().chain(grants).chain([switch]) {
            commit(root, member, request).await;
        }

        let stays_anonymous = root.rng.chance(100);
        if !stays_anonymous {
            self.login = Login::Own(root.log_in(member, user, PASSWORDS[0]).await);
        }
    }

    /// Makes a random selection of changes through a member other than `lagging`.
    pub(super) async fn change(mut self, mut root: Caller, lagging: usize) -> Round {
        let proclaim = ProclaimRequest { leader: Some(self.leader.clone()), value: "new".into() };
        let mut changes = vec![
            requests::revoke(self.revoked_lease()),
            grant(self.new_lease(), TTL_SECS),
            put(self.key("new"), self.kept_lease()),
            Request::Proclaim(proclaim),
        ];
        changes.retain(|_| root.rng.chance(800));

        // These changes make many of the queries fail, so they are less frequent.
        let mut disruptive = vec![
            put("outside the user's range".into(), self.kept_lease()),
            requests::compact(root.generator.revision),
            Request::RoleAdd(AuthRoleAddRequest { name: self.name() }),
        ];
        disruptive.retain(|_| root.rng.chance(200));
        changes.append(&mut disruptive);
        changes.append(&mut self.access_changes);

        let member = root.other_member(lagging);
        for request in changes {
            commit(&mut root, member, request).await;
        }
        if self.logs_in_late {
            self.login = Login::Own(root.log_in(member, self.user, PASSWORDS[0]).await);
        }
        self
    }

    /// A key of this round, in the range that the user's role covers.
    pub(super) fn key(&self, name: &str) -> Bytes {
        format!("a/{}/{name}", self.name()).into()
    }

    /// The name of a user or role that the queries may change freely.
    pub(super) fn name(&self) -> String {
        format!("round-{}", self.number)
    }

    /// The lease that gets another key while the member lags.
    pub(super) fn kept_lease(&self) -> i64 {
        self.number * 10
    }

    /// The lease that is revoked while the member lags.
    pub(super) fn revoked_lease(&self) -> i64 {
        self.number * 10 + 1
    }

    /// The lease that is granted while the member lags.
    pub(super) fn new_lease(&self) -> i64 {
        self.number * 10 + 2
    }
}

/// Retries a request until it succeeds. Returns `None` if it is definitely rejected, or after
/// `ATTEMPTS` failures.
async fn commit(root: &mut Caller, member: usize, request: Request) -> Option<Response> {
    for _ in 0..ATTEMPTS {
        match root.call(member, request.clone()).await {
            Ok(response) => return Some(response),
            Err(status) if rejection(status.message()).is_some() => break,
            Err(_) => timer::sleep(RETRY_PAUSE).await,
        }
    }
    None
}

pub(super) fn grant(id: i64, ttl: i64) -> Request {
    Request::LeaseGrant(LeaseGrantRequest { id, ttl })
}

fn put(key: Bytes, lease: i64) -> Request {
    Request::Put(PutRequest { key, lease, value: "value".into(), ..Default::default() })
}

pub(super) fn campaign(name: Bytes, lease: i64) -> Request {
    Request::Campaign(CampaignRequest { name, lease, value: "old".into() })
}
