//! Checks that no stable flag, metric or plan field disappears (`docs/reference/stability.md`).
//! `src/ctl/tests/ctl/help.rs` checks the commands against the same list.

use detcd_config::flags::{FLAGS, RENAMED};
use detcd_server::METRIC_NAMES;
use detcd_server::metrics::{CallLabels, Metrics};
use harness::assert_stable;
use sim_plan::Plan;
use std::collections::BTreeSet;

/// Marks the position in a JSON plan whose fields are to be listed.
const HOLE: char = '@';

/// This is a single test because `REWRITE=1` updates one file.
#[test]
fn stable_flags_metrics_and_plan_fields_still_exist() {
    let deprecated = RENAMED.iter().map(|(old, _)| *old);
    assert_stable("flag", FLAGS.iter().map(|flag| flag.name).chain(deprecated));
    assert_stable("metric", metric_names());
    assert_stable("plan", plan_names());
}

/// The names of all metrics, including `grpc_server_*`, which exist only once an RPC has a series.
fn metric_names() -> Vec<String> {
    let metrics = Metrics::new();
    metrics.time_calls();
    metrics.create_series(CallLabels { service: "etcdserverpb.KV", method: "Put", kind: "unary" });

    let page = metrics.render();
    let rendered = page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    rendered.chain(METRIC_NAMES.iter().copied()).map(String::from).collect()
}

/// The paths of all fields and enum values that a plan accepts, such as `options.members`.
fn plan_names() -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    collect_nested("", "@", &mut names);

    // An action flattens its fault, so serde does not report the fields of the action itself.
    let action = |fields: &str| format!(r#"{{"actions": [{{"at_ms": 0, {fields}}}]}}"#);
    collect_nested("actions.after.", &action(r#""after": @"#), &mut names);

    for fault in expected_names(&action(r#""fault": "?""#)) {
        let with_field = |field: &str| action(&format!(r#""fault": "{fault}", "{field}": @"#));
        for field in expected_names(&with_field("?").replace(HOLE, "0")) {
            // Many faults share types such as `target`, so list their values only once.
            collect_nested(&format!("actions.{field}."), &with_field(&field), &mut names);
            names.insert(format!("actions.fault.{fault}.{field}"));
        }
        names.insert(format!("actions.fault.{fault}"));
    }
    names
}

/// Adds the names that are accepted at the hole in `template`, and recursively those below them.
fn collect_nested(prefix: &str, template: &str, names: &mut BTreeSet<String>) {
    // The hole holds either a single value or a list of values.
    for template in [template.to_string(), template.replace(HOLE, "[@]")] {
        let found = expected_names(&template.replace(HOLE, r#"{"?": 0}"#));
        for name in &found {
            let nested = template.replace(HOLE, &format!(r#"{{"{name}": @}}"#));
            collect_nested(&format!("{prefix}{name}."), &nested, names);
            names.insert(format!("{prefix}{name}"));
        }
        if !found.is_empty() {
            return;
        }
    }
}

/// Parses a plan that contains the invalid name `?`, and returns the valid names from serde's
/// error: "unknown field `?`, expected one of `a`, `b`".
fn expected_names(plan: &str) -> Vec<String> {
    let error = serde_json::from_str::<Plan>(plan).err().map(|error| error.to_string());
    let error = error.unwrap_or_default();
    let expected = error.split_once("`?`, expected ").map_or("", |(_, names)| names);
    expected.split('`').skip(1).step_by(2).map(String::from).collect()
}
