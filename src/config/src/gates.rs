//! etcd's feature gates (`server/features/etcd_gate.go`), and the syntax of `--feature-gates`.

use crate::go_syntax::parse_bool;
use std::collections::BTreeMap;

/// etcd's feature gates and their maturity stages.
pub const GATES: [(&str, &str); 11] = [
    ("InitialCorruptCheck", "ALPHA"),
    ("CompactHashCheck", "ALPHA"),
    ("LeaseCheckpoint", "ALPHA"),
    ("LeaseCheckpointPersist", "ALPHA"),
    ("SetMemberLocalAddr", "ALPHA"),
    ("StopGRPCServiceOnDefrag", "ALPHA"),
    ("TxnModeWriteWithSharedBuffer", "BETA"),
    ("FastLeaseKeepAlive", "BETA"),
    ("PriorityRequest", "ALPHA"),
    ("AllAlpha", "ALPHA"),
    ("AllBeta", "BETA"),
];

/// An invalid `--feature-gates` value.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum GateError {
    #[error("invalid value of {name}: {value:?}")]
    NotBoolean { name: String, value: String },
    #[error("unrecognized feature gate: {0}")]
    Unknown(String),
}

/// Parses `name=true,name=false`. The last value for a gate wins. `AllAlpha` and `AllBeta` apply to
/// the gates in their stage that are not set explicitly.
pub(crate) fn parse(text: &str) -> Result<BTreeMap<String, bool>, GateError> {
    let mut gates = BTreeMap::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (name, value) = part.split_once('=').unwrap_or((part, ""));
        let name = name.trim();
        let Some(on) = parse_bool(value.trim()) else {
            return Err(GateError::NotBoolean { name: name.to_string(), value: value.to_string() });
        };
        if !GATES.iter().any(|(known, _)| *known == name) {
            return Err(GateError::Unknown(name.to_string()));
        }
        gates.insert(name.to_string(), on);
    }

    for (name, stage) in GATES {
        let whole_stage = if stage == "BETA" { "AllBeta" } else { "AllAlpha" };
        if let Some(&on) = gates.get(whole_stage) {
            gates.entry(name.to_string()).or_insert(on);
        }
    }
    Ok(gates)
}
