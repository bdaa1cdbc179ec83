//! Checks changes of the version. A new operation may be logged only when every member supports
//! it, because an older member would have to stop at that entry.

use crate::checker::{Checked, Checker, Run};
use crate::guarantee::Guarantee;
use crate::history::calls::Request;
use crate::observation::Observation;
use detcd_proto::raftpb::request::Op;

/// A version to which no cluster can be downgraded.
pub const TOO_OLD_VERSION: &str = "3.4";

#[derive(Default)]
pub(super) struct Upgrade;

impl Checker for Upgrade {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        match *observation {
            Observation::Applying { index, request: Some(ref request), .. } => {
                check_entry(index, request.op.as_ref().map_or(1, version_of), run)
            }
            Observation::Returned { number, ref context, outcome: Ok(_) }
                if let Request::Downgrade(request) = &run.view.history.calls[number].request
                    && request.version == TOO_OLD_VERSION =>
            {
                let text = format!("m{} accepted a downgrade to {TOO_OLD_VERSION}", context.member);
                run.fail(Guarantee::SafeUpgrade, text)
            }
            _ => Ok(()),
        }
    }
}

/// Checks that all members support the feature version that the entry `index` needs.
fn check_entry(index: u64, needed: u32, run: &mut Run<'_>) -> Checked {
    // Every build supports version 1.
    if needed <= 1 {
        return Ok(());
    }

    run.coverage.mark_exercised(Guarantee::SafeUpgrade);
    let Some((older, _)) = run.view.feature_versions().find(|(_, version)| *version < needed)
    else {
        return Ok(());
    };
    let text = format!("entry {index} needs feature version {needed}, which m{older} lacks");
    run.fail(Guarantee::SafeUpgrade, text)
}

/// The first feature version that can apply an operation. This deliberately repeats the server's
/// table, so that a mistake in that table is found.
fn version_of(op: &Op) -> u32 {
    match op {
        Op::Put(_) | Op::DeleteRange(_) | Op::Txn(_) | Op::Compaction(_) | Op::Alarm(_) => 1,
        // Negative lease IDs were added in feature version 6.
        Op::LeaseGrant(grant) if grant.id < 0 => 6,
        Op::LeaseGrant(_) | Op::LeaseRevoke(_) | Op::LeaseExpire(_) | Op::LeaseCheckpoint(_) => 1,
        Op::MemberAttributes(_) | Op::Downgrade(_) | Op::MemberUpdate(_) => 1,
        Op::ClusterVersion(version) => version.feature_version,
        Op::AuthEnable(_)
        | Op::AuthDisable(_)
        | Op::AuthToken(_)
        | Op::AuthUserAdd(_)
        | Op::AuthUserDelete(_)
        | Op::AuthUserChangePassword(_)
        | Op::AuthUserGrantRole(_)
        | Op::AuthUserRevokeRole(_)
        | Op::AuthRoleAdd(_)
        | Op::AuthRoleDelete(_)
        | Op::AuthRoleGrantPermission(_)
        | Op::AuthRoleRevokePermission(_) => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::fixture::Fixture;
    use crate::history::calls::Response;
    use detcd_proto::etcdserverpb::{DowngradeRequest, LeaseGrantRequest};
    use detcd_proto::raftpb;

    #[test]
    fn operation_unsupported_by_a_member_is_reported() {
        let mut cluster = Fixture::healthy();
        let op = Some(Op::LeaseGrant(LeaseGrantRequest { id: -1, ttl: 5 }));
        let request = Some(raftpb::Request { op, ..Default::default() });
        let applying = || Observation::Applying {
            member: 0,
            index: 9,
            data_bytes: 1,
            request: request.clone(),
        };

        cluster.start(1, 6);
        cluster.accepts(applying());
        cluster.start(1, 5);
        cluster.rejects(Guarantee::SafeUpgrade, applying());
    }

    #[test]
    fn downgrade_to_an_unsupported_version_must_fail() {
        let mut cluster = Fixture::healthy();
        let request = DowngradeRequest { action: 1, version: TOO_OLD_VERSION.into() };
        let number = cluster.call(0, Request::Downgrade(request));

        let accepted = Ok(Response::Downgrade(Default::default()));
        cluster.rejects(Guarantee::SafeUpgrade, cluster.returned(number, &accepted));
    }
}
