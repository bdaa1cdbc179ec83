//! The rows of the benchmark. Each has a cell for every target and store size.

use super::drivers::Interface::{self, Ctl, Grpc, Http, Mtls, Token, Utl, WebSocket};
use super::drivers::Operation::{self as Op, Tool};
use super::drivers::{Admin, Bystander, Gateway, Lease, Output, Read, Watch, Write};
use super::store::Kind::{self, Aged, Cluster, Fresh, Jwt, Mixed, Secured};
use super::store::Shape;

type Targets = &'static [(Interface, Kind)];

const FRESH: Targets = &[(Grpc, Fresh)];
const AGES: Targets = &[(Grpc, Fresh), (Grpc, Aged)];
const SIZES: Targets = &[(Grpc, Fresh), (Grpc, Aged), (Grpc, Mixed)];
const CLUSTER: Targets = &[(Grpc, Cluster)];
const AGES_CLUSTER: Targets = &[(Grpc, Fresh), (Grpc, Aged), (Grpc, Cluster)];
const SECURED: Targets = &[(Mtls, Secured), (Token, Secured), (Token, Jwt)];
const TOKENS: Targets = &[(Token, Secured), (Token, Jwt)];
const HTTP: Targets = &[(Http, Fresh)];
const STREAMS: Targets = &[(Http, Fresh), (WebSocket, Fresh)];
const CTL: Targets = &[(Ctl("simple"), Fresh)];
const FORMATS: Targets = &[
    (Ctl("simple"), Fresh),
    (Ctl("json"), Fresh),
    (Ctl("fields"), Fresh),
    (Ctl("protobuf"), Fresh),
];
const TABLES: Targets = &[(Ctl("table"), Fresh), (Ctl("json"), Fresh)];
const UTL: Targets = &[(Utl, Fresh), (Utl, Aged)];

/// The name, targets and operation of each row, in the order in which they run on a store.
#[rustfmt::skip]
const ROWS: &[(&str, Targets, Op)] = &[
    // Reads come first, because they expect the store exactly as it was loaded.
    ("get", AGES_CLUSTER, Op::Read(Read::Get)),
    ("get", SECURED, Op::Read(Read::Get)),
    ("get", HTTP, Op::Gateway(Gateway::Get)),
    ("get", FORMATS, Tool("get {key}", Output::OneKey)),
    ("get-serializable", SIZES, Op::Read(Read::SerializableGet)),
    ("get-old", AGES, Op::Read(Read::OldGet)),
    ("txn-read", AGES, Op::Read(Read::Txn)),
    ("txn-read", CTL, Tool("txn < \nget {key}\n\n\n", Output::OneKey)),
    ("namespace", AGES, Op::Read(Read::Namespace)),
    ("count", AGES, Op::Read(Read::Count)),
    ("count-old", AGES, Op::Read(Read::OldCount)),
    ("page", SIZES, Op::Read(Read::Page)),
    ("page", SECURED, Op::Read(Read::Page)),
    ("page", HTTP, Op::Gateway(Gateway::Page)),
    ("page-old", AGES, Op::Read(Read::OldPage)),
    ("keys-only", AGES, Op::Read(Read::KeysOnly)),
    ("keys-only", CTL, Tool("get --prefix {all} --keys-only", Output::AllKeys)),
    ("status", FRESH, Op::Admin(Admin::Status)),
    ("status", TABLES, Tool("endpoint status", Output::Text("127.0.0.1"))),
    ("member-list", FRESH, Op::Admin(Admin::MemberList)),
    ("member-list", TABLES, Tool("member list", Output::Text("m0"))),
    ("alarm-list", FRESH, Op::Admin(Admin::AlarmList)),
    ("health", HTTP, Op::Gateway(Gateway::Probe("/health", "true"))),
    ("metrics", HTTP, Op::Gateway(Gateway::Probe("/metrics", "etcd_server_has_leader 1"))),
    ("authenticate", TOKENS, Op::Admin(Admin::Authenticate)),
    ("watch-create", FRESH, Op::Watch(Watch::CreateAndCancel)),
    ("watch-quiet-key", AGES, Op::Watch(Watch::QuietKey)),
    ("watch-prefix-history", AGES, Op::Watch(Watch::PrefixHistory)),
    ("watch-history", AGES, Op::Watch(Watch::History { prev_kv: false })),
    ("watch-history", STREAMS, Op::Gateway(Gateway::WatchHistory)),
    ("watch-history", FORMATS, Tool("watch --prefix {all} --rev={recent}", Output::RecentEvents)),
    ("watch-history-prev-kv", SIZES, Op::Watch(Watch::History { prev_kv: true })),
    ("range-stream", SIZES, Op::Read(Read::Stream)),
    ("range-descending", AGES, Op::Read(Read::Descending)),
    ("range-newest", AGES, Op::Read(Read::Newest)),
    ("range-modified", AGES, Op::Read(Read::Modified)),
    ("range", SIZES, Op::Read(Read::All)),
    ("range", HTTP, Op::Gateway(Gateway::Range)),
    ("range", FORMATS, Tool("get --prefix {tenth}", Output::TenthOfKeys)),
    ("hash", AGES, Op::Admin(Admin::Hash)),
    ("hash-kv", AGES, Op::Admin(Admin::HashKv)),
    ("snapshot", AGES, Op::Admin(Admin::Snapshot)),
    ("snapshot", CTL, Tool("snapshot save {new}", Output::Files)),
    ("snapshot-status", UTL, Tool("snapshot status {backup} -w json", Output::Text("totalKey"))),
    ("restore", UTL, Tool("snapshot restore {backup} --data-dir={new}", Output::Files)),
    ("hash-kv", UTL, Tool("hashkv {backup} -w json", Output::Text("hashRevision"))),

    // Writes that keep all the loaded keys.
    ("watch-delay-in-replay", SIZES, Op::Watch(Watch::Delay(Bystander::Replay))),
    ("watch-delay-in-scan", SIZES, Op::Watch(Watch::Delay(Bystander::Scan))),
    ("put", AGES_CLUSTER, Op::Write(Write::Put)),
    ("put", SECURED, Op::Write(Write::Put)),
    ("put", HTTP, Op::Gateway(Gateway::Put)),
    ("put", CTL, Tool("put {key} {value} --prev-kv", Output::ChangedKey)),
    ("put-one-client", FRESH, Op::Write(Write::SingleClientPut)),
    ("put-one-client", CLUSTER, Op::Write(Write::SingleClientPut)),
    ("put-prev-kv", SIZES, Op::Write(Write::PutWithPrevious)),
    ("txn", AGES_CLUSTER, Op::Write(Write::CompareAndSwap)),
    ("txn", SECURED, Op::Write(Write::CompareAndSwap)),
    ("txn", HTTP, Op::Gateway(Gateway::Txn)),
    ("txn-100-puts", AGES, Op::Write(Write::Batch)),
    ("watch-live", AGES_CLUSTER, Op::Watch(Watch::Live { watchers: 1 })),
    ("watch-live", SECURED, Op::Watch(Watch::Live { watchers: 1 })),
    ("watch-live", STREAMS, Op::Gateway(Gateway::WatchLive)),
    ("watch-live", FORMATS, Tool("watch --prefix {all} --rev={next}", Output::LiveEvents)),
    ("watch-100-watchers", FRESH, Op::Watch(Watch::Live { watchers: 100 })),
    ("lease-grant", FRESH, Op::Lease(Lease::Grant)),
    ("lease-keep-alive", FRESH, Op::Lease(Lease::KeepAlive)),
    ("lease-keep-alive", CLUSTER, Op::Lease(Lease::KeepAlive)),
    ("lease-keep-alive", &[(WebSocket, Fresh)], Op::Gateway(Gateway::KeepAlive)),
    ("lease-keys", FRESH, Op::Lease(Lease::TimeToLive)),
    ("lease-list", FRESH, Op::Lease(Lease::List)),
    ("lease-list", CTL, Tool("lease list", Output::Text("leases"))),
    ("lease-revoke", FRESH, Op::Lease(Lease::Revoke)),
    ("lease-expiry", FRESH, Op::Lease(Lease::Expiry)),
    ("lock", FRESH, Op::Lease(Lease::Lock)),
    ("election", FRESH, Op::Lease(Lease::Election)),
    ("user-add", &[(Mtls, Secured)], Op::Admin(Admin::AddUser)),
    ("put-100kb", FRESH, Op::Write(Write::LargePut(100_000))),
    ("put-1mb", FRESH, Op::Write(Write::LargePut(1_000_000))),

    // Maintenance, which discards the history and the caches.
    ("compact", AGES, Op::Admin(Admin::Compact)),
    ("defragment", AGES, Op::Admin(Admin::Defragment)),
    ("move-leader", CLUSTER, Op::Admin(Admin::MoveLeader)),
    ("restart", AGES_CLUSTER, Op::Admin(Admin::Restart)),
    ("join", CLUSTER, Op::Admin(Admin::Join)),

    // Deletions, each in namespaces of its own.
    ("delete", AGES, Op::Write(Write::Delete)),
    ("delete", CTL, Tool("del {key} --prev-kv", Output::ChangedKey)),
    ("delete-range", AGES, Op::Write(Write::DeleteRange { first: 100, prev_kv: false })),
    ("delete-range-prev-kv", AGES, Op::Write(Write::DeleteRange { first: 500, prev_kv: true })),
];

/// One row, through one interface, on one store.
pub(super) struct Cell {
    /// The interface and the row, such as `grpc/get`.
    pub(super) label: String,
    pub(super) shape: Shape,
    pub(super) interface: Interface,
    pub(super) operation: Op,
}

/// A cell's full name, such as `grpc/get/aged-100k`.
pub(super) fn cell_name(label: &str, shape: Shape) -> String {
    format!("{label}/{}", shape.name())
}

/// The cells whose names match any of the patterns, or all without a pattern. Cells on the same
/// store are adjacent, and in the order of the rows.
pub(super) fn cells(patterns: &[String], scale: f64, is_cold: bool) -> Vec<Cell> {
    let mut cells = Vec::new();
    for &(row, targets, operation) in ROWS {
        for &(interface, kind) in targets {
            // The other interfaces read the disk in the same way, and a delay has no CPU cost.
            let has_cold_cell = interface == Grpc && kind != Cluster;
            let has_warm_cell = !matches!(operation, Op::Watch(Watch::Delay(_)));
            if !(if is_cold { has_cold_cell } else { has_warm_cell }) {
                continue;
            }

            for shape in kind.shapes(scale) {
                let label = format!("{}/{row}", interface.name());
                let name = cell_name(&label, shape);
                if patterns.is_empty() || patterns.iter().any(|pattern| matches(pattern, &name)) {
                    cells.push(Cell { label, shape, interface, operation });
                }
            }
        }
    }
    cells.sort_by_key(|cell| cell.shape);
    cells
}

/// Whether `name` contains `pattern`, in which `*` stands for any text.
fn matches(pattern: &str, name: &str) -> bool {
    pattern.split('*').try_fold(name, |rest, part| Some(rest.split_once(part)?.1)).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn names(patterns: &[&str]) -> Vec<String> {
        let patterns: Vec<String> = patterns.iter().map(ToString::to_string).collect();
        cells(&patterns, 1.0, false).iter().map(|cell| cell_name(&cell.label, cell.shape)).collect()
    }

    #[test]
    fn every_cell_has_its_own_name() {
        let names = names(&[]);
        assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), names.len());
    }

    #[test]
    fn patterns_select_cells_in_store_and_row_order() {
        let expected = ["grpc/count/aged-10k", "grpc/count/aged-100k", "grpc/put/aged-100k"];
        assert_eq!(names(&["grpc/put/aged-100k", "/count/*aged"]), expected);
    }
}
