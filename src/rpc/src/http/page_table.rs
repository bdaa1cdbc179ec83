//! The table of plain HTTP endpoints and the ports that serve them.
//!
//! Anyone can request these endpoints, so a flood of requests must be cheap even if the responses
//! are never read. Large responses share their buffers. A test floods every endpoint.

use crate::api::table::RPCS;
use crate::http::health::Check::{
    self, DataCorruption, LinearizableRead, NonLearner, SerializableRead,
};
use detcd_server::admission::Port;

/// A plain HTTP endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Page {
    Welcome,
    Version,
    Metrics,
    /// The per-client metrics with names, which require authentication.
    ClientMetrics,
    Status,
    Variables,
    Health,
    /// A probe's name and the checks to run.
    Probe(&'static str, &'static [Check]),
    Members,
    DowngradeEnabled,
    Flight(Flight),
}

/// A part of the flight recording.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flight {
    Recent,
    Files,
    Piece,
}

const CLIENTS: &[Port] = &[Port::Clients];
const MEMBERS: &[Port] = &[Port::Members];
const CLIENTS_AND_PROBES: &[Port] = &[Port::Clients, Port::Probes];

const READYZ: &[Check] = &[DataCorruption, SerializableRead, LinearizableRead, NonLearner];

/// In a path, `*` matches any single segment.
const PAGES: &[(&str, &[Port], Page)] = &[
    ("/", CLIENTS_AND_PROBES, Page::Welcome),
    ("/version", &Port::ALL, Page::Version),
    ("/metrics", CLIENTS_AND_PROBES, Page::Metrics),
    ("/metrics/clients", CLIENTS, Page::ClientMetrics),
    ("/status", CLIENTS_AND_PROBES, Page::Status),
    ("/debug/vars", CLIENTS_AND_PROBES, Page::Variables),
    ("/health", CLIENTS_AND_PROBES, Page::Health),
    ("/livez", CLIENTS_AND_PROBES, Page::Probe("livez", &[SerializableRead])),
    ("/livez/serializable_read", CLIENTS_AND_PROBES, Page::Probe("livez", &[SerializableRead])),
    ("/readyz", CLIENTS_AND_PROBES, Page::Probe("readyz", READYZ)),
    ("/readyz/data_corruption", CLIENTS_AND_PROBES, Page::Probe("readyz", &[DataCorruption])),
    ("/readyz/serializable_read", CLIENTS_AND_PROBES, Page::Probe("readyz", &[SerializableRead])),
    ("/readyz/linearizable_read", CLIENTS_AND_PROBES, Page::Probe("readyz", &[LinearizableRead])),
    ("/readyz/non_learner", CLIENTS_AND_PROBES, Page::Probe("readyz", &[NonLearner])),
    ("/members", MEMBERS, Page::Members),
    ("/downgrade/enabled", MEMBERS, Page::DowngradeEnabled),
    ("/flight", CLIENTS, Page::Flight(Flight::Recent)),
    ("/flight/files", CLIENTS, Page::Flight(Flight::Files)),
    ("/flight/files/*/*", CLIENTS, Page::Flight(Flight::Piece)),
];

/// Returns the endpoint that `port` serves at `path`.
pub(crate) fn find(port: Port, path: &str) -> Option<Page> {
    let row = PAGES.iter().find(|(known, ports, _)| ports.contains(&port) && matches(known, path));
    row.map(|(_, _, page)| *page)
}

/// Whether `path` has exactly the segments of `pattern`, in which `*` matches any one segment.
fn matches(pattern: &str, path: &str) -> bool {
    let mut segments = path.split('/');
    let begins_alike = pattern.split('/').all(|expected| {
        segments.next().is_some_and(|segment| expected == "*" || expected == segment)
    });
    begins_alike && segments.next().is_none()
}

/// The paths of a port's plain HTTP endpoints, such as `/metrics` or `/flight/files/*/*`.
pub fn page_paths(port: Port) -> impl Iterator<Item = &'static str> {
    PAGES.iter().filter(move |(_, ports, _)| ports.contains(&port)).map(|(path, _, _)| *path)
}

/// Returns each client RPC's gRPC path and its JSON gateway paths relative to `/v3/`.
pub fn rpc_paths() -> impl Iterator<Item = (&'static str, &'static [&'static str])> {
    RPCS.iter().map(|rpc| (rpc.path, rpc.json_paths))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_requires_exact_path_and_port() {
        assert_eq!(find(Port::Probes, "/readyz"), Some(Page::Probe("readyz", READYZ)));
        assert_eq!(find(Port::Clients, "/flight/files/3/0"), Some(Page::Flight(Flight::Piece)));

        for path in ["/livez/non_learner", "/livez/", "", "/flight/files/3", "/members"] {
            assert_eq!(find(Port::Clients, path), None, "{path:?}");
        }
    }

    #[test]
    fn each_probe_check_has_its_own_path() {
        for (_, _, page) in PAGES {
            let Page::Probe(probe, checks) = *page else { continue };
            for (at, check) in checks.iter().enumerate() {
                let found = find(Port::Probes, &format!("/{probe}/{}", check.name()));
                assert_eq!(found, Some(Page::Probe(probe, &checks[at..=at])));
            }
        }
    }
}
