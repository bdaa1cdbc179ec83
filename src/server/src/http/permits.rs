//! Limits the number of connections, so that file descriptors are always left for the disk and for
//! the other members.
//!
//! Clients may use the descriptors of the process except `RESERVED` and one for each data file of
//! the checkpoint. The other ports have their own limits within the reserve, so that clients never
//! use up the connections of members and probes.

use crate::metrics::Metrics;
use prometheus::IntGauge;

/// Descriptors that clients may not use: 150 for files and for connections to members, as in etcd,
/// and the connections below.
const RESERVED: u64 = 150 + (MEMBERS_MAX + PROBES_MAX + LATE_MAX).unsigned_abs();
/// Connections from other members. Each has a few, and those of a lost process remain for a while.
pub(crate) const MEMBERS_MAX: i64 = 128;
/// Connections to the ports of `--listen-metrics-urls`.
pub(crate) const PROBES_MAX: i64 = 16;
/// Connections beyond the limit for clients. Each may make one plain HTTP request.
const LATE_MAX: i64 = 16;
/// Peer calls whose first message has not arrived yet.
const PEER_CALLS_MAX: i64 = 1000;
/// The least limit for clients, if the process has hardly more descriptors than the reserve.
const CLIENTS_MIN: u64 = 16;

/// One connection that counts towards a limit, until this is dropped.
pub(crate) struct ConnectionPermit(IntGauge);

impl ConnectionPermit {
    fn take(taken: IntGauge, most: i64) -> Option<ConnectionPermit> {
        if taken.get() >= most {
            return None;
        }
        taken.inc();
        Some(ConnectionPermit(taken))
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Counts a new connection to the port `port`; `None` if there are `most` already.
pub(crate) fn connection(metrics: &Metrics, port: &str, most: i64) -> Option<ConnectionPermit> {
    let permit = ConnectionPermit::take(metrics.connections.with_label_values(&[port]), most);
    if permit.is_none() {
        metrics.refused_connections_total.with_label_values(&[port]).inc();
    }
    permit
}

/// Counts a client connection beyond the limit: an operator can still read health and metrics then.
pub(crate) fn late(metrics: &Metrics) -> Option<ConnectionPermit> {
    ConnectionPermit::take(metrics.connections.with_label_values(&["late"]), LATE_MAX)
}

/// Counts a call on the peer port that has not identified its caller yet.
pub(crate) fn peer_call(metrics: &Metrics) -> Option<ConnectionPermit> {
    ConnectionPermit::take(metrics.opening_peer_calls.clone(), PEER_CALLS_MAX)
}

/// Counts a TLS handshake that begins on the port `port`, and tells whether half of the permits are
/// taken; `None` if all are.
pub(crate) fn handshake(
    metrics: &Metrics,
    port: &str,
    most: i64,
) -> Option<(ConnectionPermit, bool)> {
    let taken = metrics.handshakes.with_label_values(&[port]);
    let is_busy = taken.get() >= most / 2;
    ConnectionPermit::take(taken, most).map(|permit| (permit, is_busy))
}

/// The most client connections, given the descriptors of the process and the number of open data
/// files.
pub(crate) fn clients_max(descriptors: u64, files: usize) -> i64 {
    let left = descriptors.saturating_sub(RESERVED + files as u64);
    i64::try_from(left.max(CLIENTS_MIN)).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_taken_once_and_given_back() {
        let taken = IntGauge::new("taken", "Taken.").expect("a good name");
        let first = ConnectionPermit::take(taken.clone(), 1).expect("all are free");
        assert!(ConnectionPermit::take(taken.clone(), 1).is_none());
        drop(first);
        assert!(ConnectionPermit::take(taken, 1).is_some());
    }

    #[test]
    fn clients_leave_descriptors_for_everybody_else() {
        assert_eq!(clients_max(1024, 4), 1024 - 150 - 128 - 16 - 16 - 4);
        assert_eq!(clients_max(256, 4), 16);
        assert_eq!(clients_max(u64::MAX, 0), i64::MAX);
    }
}
