//! The paths of the gateway. Each is a prefix, followed by a path from the table of RPCs.

use crate::api::table;

/// The prefixes of all paths. The last two are for old clients.
const PREFIXES: [&str; 3] = ["/v3/", "/v3beta/", "/v3alpha/"];

/// The path without its prefix; `None` if it does not belong to the gateway.
pub(crate) fn behind_prefix(path: &str) -> Option<&str> {
    PREFIXES.iter().find_map(|prefix| path.strip_prefix(prefix))
}

/// The path of an RPC after `/v3/`: `kv/put` for `etcdserverpb.KV` and `Put`. `None` if the gateway
/// does not serve it.
pub fn gateway_path(service: &str, method: &str) -> Option<&'static str> {
    table::find(service, method)?.json_paths.first().copied()
}
