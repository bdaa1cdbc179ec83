//! The member behind one run: its initial data, and a summary of its final state.

use crate::support::settings;
use anyhow::Result;
use detcd_client::{Client, Config, Rpc, prefix_range};
use detcd_proto::authpb::Permission;
use detcd_proto::etcdserverpb as pb;
use harness::Cluster;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::runtime::Runtime;

/// The TTLs of the leases that `lock` and `elect` grant for themselves, and of `SHORT_LEASE`.
const SESSION_TTL_MAX: i64 = 60;
const LONG_LEASE: i64 = 0xa1;
const SHORT_LEASE: i64 = 0xa2;

pub(super) struct Store {
    pub(super) url: String,
    /// The IDs of the member and of a learner that was never started.
    pub(super) member_id: u64,
    pub(super) learner_id: u64,
    client: Client,
    runtime: Runtime,
    _cluster: Cluster,
}

impl Store {
    /// Starts a member with the data that `commands.txt` describes.
    pub(super) fn start(has_auth: bool) -> Result<Store> {
        let flags = [
            "--bcrypt-cost=4",
            "--auth-token-ttl=1",
            "--max-learners=2",
            "--strict-reconfig-check=false",
        ];
        let cluster = Cluster::start(&settings::server(), 1, &flags)?;
        let url = cluster.endpoints().remove(0);

        let config = Config {
            user: "root".into(),
            password: "pw".into(),
            command_timeout: Duration::from_secs(60),
            ..Config::default().with_endpoint(&url)
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let client = runtime.block_on(Client::connect(config))?;

        let mut store =
            Store { url, member_id: 0, learner_id: 0, client, runtime, _cluster: cluster };
        store.fill()?;
        if has_auth {
            store.call(pb::AuthEnableRequest {})?;
        }
        Ok(store)
    }

    fn fill(&mut self) -> Result<()> {
        for name in ["root", "u"] {
            let password = "pw".into();
            self.call(pb::AuthUserAddRequest {
                name: name.into(),
                password,
                ..Default::default()
            })?;
            self.call(pb::AuthRoleAddRequest { name: name.into() })?;
            self.call(pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() })?;
        }
        let perm = Some(Permission { key: "k".into(), ..Default::default() });
        self.call(pb::AuthRoleGrantPermissionRequest { name: "u".into(), perm })?;

        let peer_ur_ls = vec!["http://127.0.0.1:2".into()];
        let added = self.call(pb::MemberAddRequest { peer_ur_ls, is_learner: true })?;
        self.member_id = added.header.unwrap_or_default().member_id;
        self.learner_id = added.member.unwrap_or_default().id;

        self.call(pb::LeaseGrantRequest { id: LONG_LEASE, ttl: 600 })?;
        self.put("k", 0)?;
        self.put("leased", LONG_LEASE)
    }

    /// Grants the lease for `lease keep-alive`, whose key shows whether the lease is renewed.
    pub(super) fn grant_short_lease(&mut self) -> Result<()> {
        self.call(pb::LeaseGrantRequest { id: SHORT_LEASE, ttl: 10 })?;
        self.put("alive", SHORT_LEASE)
    }

    pub(super) fn put(&mut self, key: &'static str, lease: i64) -> Result<()> {
        let put =
            pb::PutRequest { key: key.into(), value: "v".into(), lease, ..Default::default() };
        self.call(put).map(drop)
    }

    fn call<R: Rpc>(&mut self, request: R) -> Result<R::Response> {
        Ok(self.runtime.block_on(self.client.call(request))?)
    }

    /// Describes everything that a command can change, one fact per element. A write that was
    /// applied twice shows in a key's version, the auth revision or the number of leases.
    pub(super) fn facts(&mut self) -> Result<BTreeSet<String>> {
        let mut facts = BTreeSet::new();
        let (key, range_end) = prefix_range(&"".into());
        for kv in self.call(pb::RangeRequest { key, range_end, ..Default::default() })?.kvs {
            facts.insert(format!("{:?}={:?} version {}", kv.key, kv.value, kv.version));
        }

        let oldest = pb::RangeRequest { key: "k".into(), revision: 1, ..Default::default() };
        facts.insert(format!("compacted {}", self.call(oldest).is_err()));

        let mut lease_count = 0;
        for pb::LeaseStatus { id } in self.call(pb::LeaseLeasesRequest {})?.leases {
            let lease = self.call(pb::LeaseTimeToLiveRequest { id, keys: false })?;
            lease_count += usize::from(lease.granted_ttl > SESSION_TTL_MAX);
        }
        facts.insert(format!("{lease_count} leases"));

        let auth = self.call(pb::AuthStatusRequest {})?;
        facts.insert(format!("auth {} revision {}", auth.enabled, auth.auth_revision));
        facts.insert(format!("users {:?}", self.call(pb::AuthUserListRequest {})?.users));
        facts.insert(format!("roles {:?}", self.call(pb::AuthRoleListRequest {})?.roles));

        let members = self.call(pb::MemberListRequest::default())?.members;
        let learners = members.into_iter().filter(|member| member.is_learner);
        facts.extend(learners.map(|learner| format!("learner {:?}", learner.peer_ur_ls)));
        Ok(facts)
    }
}
