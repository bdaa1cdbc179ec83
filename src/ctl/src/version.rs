//! The output of the tools' `version` commands.

use detcd_proto::ETCD_VERSION;

/// Prints the version in the format of the corresponding etcd tool, such as `etcdctl`.
pub(crate) fn print_compatible(tool: &str) {
    let api = ETCD_VERSION.rsplit_once('.').map_or(ETCD_VERSION, |(api, _)| api);
    println!("{tool} version: {ETCD_VERSION}\nAPI version: {api}");
}

/// Prints detcd's own version. The label avoids the word "version", which scripts search for.
pub(crate) fn print_release() {
    println!("detcd release: {}", env!("DETCD_VERSION"));
}
