//! Checks that no stable flag, metric or plan field disappears (`docs/reference/stability.md`).
//! `src/ctl/tests/ctl/help.rs` checks the commands.

use detcd_config::flags::{FLAGS, RENAMED};
use detcd_server::METRIC_NAMES;
use detcd_server::metrics::{CallLabels, Metrics};
use harness::assert_stable;
use harness::metrics::MetricsPage;
use sim_plan::Plan;

/// This is a single test because `REWRITE=1` updates one file.
#[test]
fn stable_flags_and_metrics_still_exist() {
    let deprecated = RENAMED.iter().map(|(old, _)| *old);
    assert_stable("flag", FLAGS.iter().map(|flag| flag.name).chain(deprecated));
    assert_stable("metric", metric_names());
}

/// A plan rejects unknown fields, so this fails if a stable field is removed or changes its type.
#[test]
fn stable_plan_fields_still_exist() {
    let plan = Plan::from_toml(include_str!("stable-plan.toml"));

    assert_eq!(plan.err(), None, "docs/reference/stability.md forbids breaking this plan");
}

/// The names of all metrics, including `grpc_server_*`, which exist only once an RPC has a series.
fn metric_names() -> Vec<String> {
    let metrics = Metrics::new();
    metrics.time_calls();
    metrics.create_series(CallLabels { service: "etcdserverpb.KV", method: "Put", kind: "unary" });

    let page = MetricsPage::parse(200, &metrics.render()).unwrap();
    let rendered = page.types.into_iter().map(|(name, _)| name);
    rendered.chain(METRIC_NAMES.iter().map(|name| name.to_string())).collect()
}
