//! Generates requests of the Lease service.

use super::Generator;
use super::edge_cases::{EDGE_CASE_LEASES, EXCESSIVE_TTL_S};
use crate::calls::Request;
use detcd_proto::etcdserverpb::*;

/// An ID always gets the same TTL. A response to TimeToLive is put together from two reads, and the
/// ID may be granted again between them.
pub(super) fn grant_lease(id: i64) -> Request {
    Request::LeaseGrant(LeaseGrantRequest { id, ttl: id.abs() - 1 })
}

impl Generator {
    /// One of four lease IDs. With `has_negative_leases`, -3 replaces 3.
    pub(super) fn lease(&mut self) -> i64 {
        if self.has_edge_cases {
            return *self.rng.pick(&EDGE_CASE_LEASES);
        }

        let id = self.rng.between(1, 4) as i64;
        if id == 3 && self.has_negative_leases { -id } else { id }
    }

    /// A random request of the Lease service.
    pub(super) fn lease_request(&mut self) -> Request {
        let id = self.lease();
        match self.rng.below(10) {
            0..=3 if self.has_edge_cases => self.lasting_grant(id),
            0..=2 => grant_lease(id),
            3 => {
                let ttl = if self.rng.chance(100) { EXCESSIVE_TTL_S } else { 1 };
                Request::LeaseGrant(LeaseGrantRequest { id: 0, ttl })
            }
            4 => Request::LeaseRevoke(LeaseRevokeRequest { id }),
            5 | 6 => Request::LeaseKeepAlive(LeaseKeepAliveRequest { id }),
            7 | 8 => {
                Request::LeaseTimeToLive(LeaseTimeToLiveRequest { id, keys: self.rng.chance(600) })
            }
            _ => Request::LeaseLeases(LeaseLeasesRequest {}),
        }
    }
}
