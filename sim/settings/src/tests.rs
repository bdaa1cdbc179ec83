//! Tests that plans vary every flag, limit and size, and that the daemon accepts the values.

use super::*;
use detcd_config::flags::Status;
use detcd_config::settings::{self, Config};
use serde::Deserialize;
use sim_plan::Plan;
use sim_plan::options::Checkpoints;
use sim_plan::settings::{REQUEST_TIMEOUT_BASE_MS, THROTTLES, TOKEN};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const PLANS: u64 = 400;
/// The folders below `src/` whose constants count.
const FOLDERS: &[&str] = &[
    "raft/src",
    "state/src",
    "storage/src",
    "server/src",
    "rpc/src",
    "daemon/src",
    "net/src/http2",
];

/// The contents of `sim/settings/fixed.toml`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fixed {
    group: Vec<Group>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Group {
    reason: String,
    flags: Vec<String>,
    fields: Vec<String>,
    constants: Vec<String>,
}

/// Asserts that the listed names of one kind are exactly the fixed ones.
fn assert_listed(fixed: BTreeSet<String>, kind: fn(Group) -> Vec<String>) {
    let list: Fixed = toml::from_str(include_str!("../fixed.toml")).unwrap();
    assert!(list.group.iter().all(|group| !group.reason.is_empty()), "a group has no reason");
    let mut listed = BTreeSet::new();
    for name in list.group.into_iter().flat_map(kind) {
        assert!(listed.insert(name.clone()), "{name} is listed twice");
    }
    let missing: Vec<_> = fixed.difference(&listed).collect();
    let stale: Vec<_> = listed.difference(&fixed).collect();
    assert!(
        missing.is_empty() && stale.is_empty(),
        "No plan varies {missing:#?}: generate them, or give a reason in sim/settings/fixed.toml.\n\
         These vary or are gone, so remove them there: {stale:#?}"
    );
}

/// Startup settings for the last initial member, an added member, a forced start and a process
/// with a wrong token.
fn starts(plan: &Plan) -> Vec<Start> {
    let options = &plan.options;
    let urls = |member: usize| match options.host_names.is_some() && member < options.members {
        true => [2382, 2383].map(|port| format!("http://m{member}:{port}")).to_vec(),
        false => vec![format!("http://10.0.0.{}:2380", member + 1)],
    };
    let named_ports = [2382, 2383].into_iter().filter(|_| options.host_names.is_some());
    let start = |member: usize| Start {
        name: format!("m{member}"),
        client_url: format!("http://10.0.0.{}:2379", member + 1),
        peer_urls: urls(member),
        peer_ports: named_ports.clone().chain([2380]).collect(),
        cluster: (0..=member).map(|other| (format!("m{other}"), urls(other))).collect(),
        token: TOKEN,
        joins: member >= options.members,
        forces_new_cluster: false,
        names_wal_dir: options.separate_wal_dir,
        quota_bytes: options.quotas.get(member).copied().unwrap_or(0),
        checks_values: plan.hides_corruption(),
    };
    let first = start(options.members - 1);
    let has_impostor = plan.actions.iter().any(|action| action.fault.class() == "wrong-token");
    let is_forced = plan.actions.iter().any(|action| action.fault.class() == "force-new-cluster");
    let others = [
        (plan.slots() > options.members).then(|| start(options.members)),
        is_forced.then(|| Start { forces_new_cluster: true, ..first.clone() }),
        has_impostor.then(|| Start { token: "another", ..first.clone() }),
    ];
    others.into_iter().flatten().chain([first]).collect()
}

/// The options and flags of all those starts in all plans.
fn generated_settings() -> Vec<(Options, Flags)> {
    let of_plan = |plan: Plan| {
        let starts = starts(&plan).into_iter();
        starts.map(move |start| (plan.options.clone(), flags(&plan.options, &start)))
    };
    let plans = (0..PLANS).map(|seed| Plan::generate(seed, None));
    let plans = plans.chain((0..20).map(Plan::majority_data_loss));
    plans.chain([Plan::statefulset(0)]).flat_map(of_plan).collect()
}

fn parse(source: SettingsSource, flags: &Flags) -> Config {
    let CommandLine { args, variables, file } = CommandLine::new(source, flags.clone());
    match settings::load(&args, &variables, |_| Ok(file.clone())) {
        Ok(settings::Start::Run(config)) => *config,
        other => panic!("{other:?} for {flags:?} from {source:?}"),
    }
}

#[test]
fn all_sources_give_the_same_settings() {
    for (_, flags) in generated_settings() {
        // Only the warnings name the source.
        let parse = |source| Config { warnings: Vec::new(), ..parse(source, &flags) };
        let expected = parse(SettingsSource::Flags);
        assert_eq!(parse(SettingsSource::Variables), expected, "{flags:?}");
        assert_eq!(parse(SettingsSource::File), expected, "{flags:?}");
    }
}

#[test]
fn every_flag_varies_or_is_listed() {
    let samples = generated_settings();
    let honoured = detcd_config::flags::FLAGS.iter().filter(|flag| flag.status == Status::Honored);
    let is_fixed =
        |name: &String| samples.iter().all(|one| one.1.get(name) == samples[0].1.get(name));
    let names = honoured.map(|flag| flag.name.to_string());
    assert_listed(names.filter(is_fixed).collect(), |group| group.flags);
}

/// Returns all field values, including nested ones, keyed by paths like `limits.name`.
fn fields(config: &ServerConfig) -> BTreeMap<String, String> {
    let mut fields = BTreeMap::<_, String>::new();
    let mut outer = None;
    let mut name = String::new();
    // Parse the pretty `Debug` output, in which the indentation gives the nesting depth.
    let text = format!("{config:#?}");
    for line in text.lines().skip(1) {
        let depth = (line.len() - line.trim_start().len()) / 4;
        match (depth, line.trim().split_once(": "), outer) {
            (1, Some((field, value)), _) if value.ends_with('{') => outer = Some(field),
            (1, Some((field, _)), _) => (outer, name) = (None, field.to_string()),
            (2, Some((field, _)), Some(outer)) => name = format!("{outer}.{field}"),
            _ => {}
        }
        if depth > 1 || depth == 1 && outer.is_none() {
            fields.entry(name.clone()).or_default().push_str(line);
        }
    }
    // `base` holds the flags, which have a test of their own.
    fields.retain(|name, _| !name.starts_with("base."));
    fields
}

#[test]
fn every_field_varies_or_is_listed() {
    let fields_of = |(options, flags): (Options, Flags)| {
        let config = ServerConfig::new(&parse(SettingsSource::Flags, &flags));
        fields(&adjust_config(&options, options.old_members > 0, config))
    };
    let all: Vec<_> = generated_settings().into_iter().map(fields_of).collect();
    assert!(
        all[0].contains_key("segment_bytes") && all[0].contains_key("limits.max_request_bytes")
    );
    let is_fixed = |name: &&String| all.iter().all(|one| one.get(*name) == all[0].get(*name));
    assert_listed(all[0].keys().filter(is_fixed).cloned().collect(), |group| group.fields);
}

#[test]
fn plans_have_the_defaults_of_the_server() {
    let Options { checkpoints, backups, .. } = Options::default();
    let Checkpoints { log_bytes, keep_entries, keep_bytes, resident_bytes, .. } = checkpoints;
    let server = CheckpointOptions::default();
    assert_eq!(
        [log_bytes, keep_entries, keep_bytes, resident_bytes],
        [server.log_bytes, server.keep_entries, server.keep_bytes, server.resident_bytes]
    );
    assert_eq!(checkpoints.piece_bytes, server.piece_bytes);
    assert_eq!(checkpoints.scrub_bytes_per_second, server.scrub_bytes_per_second);
    assert_eq!(Duration::from_millis(checkpoints.scrub_interval_ms), server.scrub_interval);

    let Options { watch_queue, catch_up_changes, apply_step_keys, pending_max, .. } =
        Options::default();
    let server = Limits::default();
    assert_eq!([watch_queue, pending_max], [server.watch_queue_items, server.max_pending_requests]);
    assert_eq!(catch_up_changes, server.catch_up_changes);
    assert_eq!(apply_step_keys, server.apply_step_keys);
    assert_eq!(backups.chunk_records, server.backup_chunk_records);
    assert_eq!(backups.piece_bytes, server.backup_chunk_bytes);

    let [plan, server] = [REQUEST_TIMEOUT_BASE_MS, detcd_server::REQUEST_TIMEOUT_BASE_MS];
    assert_eq!(
        (plan.name, plan.production, plan.min),
        (server.name, server.production, server.min)
    );
}

/// Adds the non-test code of each file under `path`, keyed by names like `raft/leader`.
fn read_code(path: &str, files: &mut Vec<(String, String)>) {
    let full = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../src").join(path);
    if path.trim_end_matches(".rs").ends_with("tests") || path.ends_with("/thread_orders.rs") {
        return;
    }
    if let Some(name) = path.strip_suffix(".rs") {
        let text = std::fs::read_to_string(full).unwrap();
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        files.push((name.replace("/src/", "/").trim_end_matches("/mod").into(), code.into()));
    } else if full.is_dir() {
        for entry in full.read_dir().unwrap() {
            read_code(&format!("{path}/{}", entry.unwrap().file_name().display()), files);
        }
    }
}

fn code() -> Vec<(String, String)> {
    let mut files = Vec::new();
    FOLDERS.iter().for_each(|folder| read_code(folder, &mut files));
    files
}

#[test]
fn every_constant_is_a_threshold_or_is_listed() {
    let mut fixed = BTreeSet::new();
    for (file, code) in code() {
        for line in code.lines().filter(|line| !line.trim_start().starts_with("//")) {
            let declared = line.split_once("const ").and_then(|(_, rest)| rest.split_once(" ="));
            let declared = declared.and_then(|(declared, _)| declared.split_once(": "));
            if let Some((name, "usize" | "u64" | "u32" | "i64")) = declared {
                fixed.insert(format!("{file}:{name}"));
            }
        }
    }
    assert_listed(fixed, |group| group.constants);
}

#[test]
fn threshold_names_are_unique() {
    let mut files = BTreeMap::new();
    for (file, code) in code() {
        for arguments in code.split("Threshold::new(").skip(1) {
            let name = arguments.split('"').nth(1).unwrap().to_string();
            let other = files.insert(name.clone(), file.clone());
            assert_eq!(other, None, "{name} is also in {file}");
        }
    }
    assert!(files.len() > 20, "only {files:?} were found");
    for name in THROTTLES {
        assert!(files.contains_key(name), "there is no threshold {name}");
    }
}

#[test]
fn plans_default_to_the_lease_checkpoint_interval_of_the_server() {
    let planned = Duration::from_millis(Options::production(3).lease_checkpoint_ms);

    assert_eq!(planned, detcd_state::lease::CHECKPOINT_INTERVAL);
}
