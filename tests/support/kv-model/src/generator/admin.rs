//! Generates requests of the Cluster and Maintenance services.

use super::Generator;
use crate::calls::Request;
use detcd_proto::etcdserverpb::*;

/// The ID of a member that never exists.
pub const NO_MEMBER: u64 = 7;

impl Generator {
    /// A random Alarm request, for a member ID that does not exist.
    pub(super) fn alarm(&mut self) -> AlarmRequest {
        // 0 lists, 1 activates and 2 deactivates. Most deactivate, since an alarm blocks writes.
        let action = *self.rng.pick(&[0, 0, 1, 2, 2, 2, 2, 2]);
        // 0 is NONE, 1 is NOSPACE, and 7 is invalid.
        let alarm = *self.rng.pick(&[7, 0, 0, 0, 1, 1, 1, 1]);
        AlarmRequest { action, member_id: NO_MEMBER, alarm }
    }

    /// A harmless request of the Cluster or the Maintenance service.
    pub(super) fn admin_request(&mut self) -> Request {
        match self.rng.below(7) {
            0 => Request::MemberList(MemberListRequest { linearizable: self.rng.chance(500) }),
            1 => Request::MemberRemove(MemberRemoveRequest { id: NO_MEMBER }),
            2 => Request::Status(StatusRequest {}),
            3 => Request::Defragment(DefragmentRequest {}),
            // Rounding makes several members hash the same revision, so that they can be compared.
            _ => Request::HashKV(HashKvRequest { revision: self.revision / 8 * 8 }),
        }
    }
}
