//! Gateway paths, each consisting of a version prefix and a path from the RPC table.

use crate::api::table;

/// The accepted path prefixes. The last two are for old clients.
const PREFIXES: [&str; 3] = ["/v3/", "/v3beta/", "/v3alpha/"];

/// The path without its prefix; `None` if it does not belong to the gateway.
pub(crate) fn strip_gateway_prefix(path: &str) -> Option<&str> {
    PREFIXES.iter().find_map(|prefix| path.strip_prefix(prefix))
}

/// Returns an RPC's path relative to `/v3/`, such as `kv/put` for `etcdserverpb.KV` and `Put`, or
/// `None` if the gateway does not serve it.
pub fn gateway_path(service: &str, method: &str) -> Option<&'static str> {
    table::find(service, method)?.json_paths.first().copied()
}
