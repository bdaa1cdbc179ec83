//! The faults that hit an instance of a user's service, rather than a member.

use super::Fault;
use serde::{Deserialize, Serialize};

/// Which instance a fault hits, when, and for how long.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct InstanceFault {
    /// The name of the instance. Without one, the fault hits the instance that makes the next
    /// `rpc`, or all instances if it waits for no RPC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
    /// The fault begins at the next RPC of this kind. `delay-request` waits for its request, and
    /// the other faults for its successful response, which the instance has not yet received.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rpc: Option<Rpc>,
    /// Nothing happens if there is no such RPC within this time, by default 10 seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub within_ms: Option<u64>,
    pub for_ms: u64,
    /// Makes the instance's leases expire during the fault: its renewals are withheld, and `for_ms`
    /// is extended by the longest lease TTL in the cluster, among those of up to a minute.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub until_expiry: bool,
}

/// A kind of RPC. On a stream, each message counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Rpc {
    Any,
    /// `Range` and `RangeStream`.
    Read,
    /// `Put`, `DeleteRange`, `Txn`, `Unlock`, `Proclaim` and `Resign`.
    Write,
    /// `Watch` and `Observe`.
    Watch,
    /// `LeaseKeepAlive`.
    Renewal,
    /// `Lock` and `Campaign`.
    Lock,
}

impl Rpc {
    /// The kind of the RPC at a gRPC or JSON gateway path, or [`Rpc::Any`] if it has none.
    pub fn at(path: &str) -> Rpc {
        let name = path.split('?').next().and_then(|path| path.rsplit('/').next());
        match name.unwrap_or_default().to_ascii_lowercase().as_str() {
            "range" | "rangestream" => Rpc::Read,
            "put" | "deleterange" | "txn" | "unlock" | "proclaim" | "resign" => Rpc::Write,
            "watch" | "observe" => Rpc::Watch,
            "leasekeepalive" | "keepalive" => Rpc::Renewal,
            "lock" | "campaign" => Rpc::Lock,
            _ => Rpc::Any,
        }
    }
}

/// What an [`InstanceFault`] does. The [`Fault`] of the same name describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InstanceEffect {
    DelayRequest,
    DelayResponse,
    LoseResponse,
    BreakWatch,
    WithholdRenewals,
    Pause,
    Kill,
    Partition,
}

impl InstanceEffect {
    /// The fault with this effect.
    pub fn with(self, settings: InstanceFault) -> Fault {
        match self {
            InstanceEffect::DelayRequest => Fault::DelayRequest(settings),
            InstanceEffect::DelayResponse => Fault::DelayResponse(settings),
            InstanceEffect::LoseResponse => Fault::LoseResponse(settings),
            InstanceEffect::BreakWatch => Fault::BreakWatch(settings),
            InstanceEffect::WithholdRenewals => Fault::WithholdRenewals(settings),
            InstanceEffect::Pause => Fault::PauseInstance(settings),
            InstanceEffect::Kill => Fault::KillInstance(settings),
            InstanceEffect::Partition => Fault::PartitionInstance(settings),
        }
    }

    /// The RPC for which the fault waits if it names none.
    pub fn default_rpc(self) -> Option<Rpc> {
        match self {
            InstanceEffect::DelayRequest | InstanceEffect::DelayResponse => Some(Rpc::Any),
            InstanceEffect::LoseResponse => Some(Rpc::Write),
            InstanceEffect::BreakWatch
            | InstanceEffect::WithholdRenewals
            | InstanceEffect::Pause
            | InstanceEffect::Kill
            | InstanceEffect::Partition => None,
        }
    }
}

impl Fault {
    /// The effect and the settings of a fault that hits an instance.
    pub fn on_instance(&self) -> Option<(InstanceEffect, &InstanceFault)> {
        match self {
            Fault::DelayRequest(settings) => Some((InstanceEffect::DelayRequest, settings)),
            Fault::DelayResponse(settings) => Some((InstanceEffect::DelayResponse, settings)),
            Fault::LoseResponse(settings) => Some((InstanceEffect::LoseResponse, settings)),
            Fault::BreakWatch(settings) => Some((InstanceEffect::BreakWatch, settings)),
            Fault::WithholdRenewals(settings) => Some((InstanceEffect::WithholdRenewals, settings)),
            Fault::PauseInstance(settings) => Some((InstanceEffect::Pause, settings)),
            Fault::KillInstance(settings) => Some((InstanceEffect::Kill, settings)),
            Fault::PartitionInstance(settings) => Some((InstanceEffect::Partition, settings)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Plan;

    #[test]
    fn grpc_and_gateway_paths_have_the_same_kind() {
        for (grpc, gateway, kind) in [
            ("/etcdserverpb.KV/Range", "/v3/kv/range?pretty", Rpc::Read),
            ("/etcdserverpb.KV/DeleteRange", "/v3/kv/deleterange", Rpc::Write),
            ("/etcdserverpb.Lease/LeaseKeepAlive", "/v3/lease/keepalive", Rpc::Renewal),
            ("/v3electionpb.Election/Campaign", "/v3/election/campaign", Rpc::Lock),
            ("/etcdserverpb.Maintenance/Status", "/health", Rpc::Any),
        ] {
            assert_eq!([Rpc::at(grpc), Rpc::at(gateway)], [kind; 2]);
        }
    }

    #[test]
    fn plan_file_accepts_instance_faults_and_rejects_unknown_fields() {
        let text = "[[actions]]\nat_ms = 1\nfault = 'lose-response'\ninstance = 'trigger'\n";

        let plan = Plan::from_toml(text).unwrap();

        assert_eq!(Plan::from_toml(&plan.to_toml()), Ok(plan));
        assert!(Plan::from_toml(&format!("{text}target = 'leader'")).is_err());
    }
}
