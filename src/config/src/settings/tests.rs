//! Tests for configuration defaults and validation.

use super::*;
use crate::flags;
use proptest::prelude::*;

fn start(args: &[&str], variables: &[(&str, &str)], file: &str) -> Result<Start, ConfigError> {
    let args: Vec<String> = args.iter().map(|arg| arg.to_string()).collect();
    let variables = variables.iter().map(|(name, value)| (name.to_string(), value.to_string()));
    load(&args, &variables.collect::<Vec<_>>(), |_| Ok(file.to_string()))
}

fn config(args: &[&str]) -> Config {
    match start(args, &[], "") {
        Ok(Start::Run(config)) => *config,
        other => panic!("{args:?} gives {other:?}"),
    }
}

fn rejection(args: &[&str]) -> String {
    match start(args, &[], "") {
        Err(ConfigError::Invalid(text)) => text,
        other => panic!("{args:?} gives {other:?}"),
    }
}

#[test]
fn auto_join_requires_own_url_in_initial_cluster() {
    let cluster = "--initial-cluster=a=http://10.0.0.1:2380";

    let unlisted_name = rejection(&["--auto-join", cluster]);
    assert!(unlisted_name.contains("needs default in --initial-cluster"));
    let unlisted_url = rejection(&["--auto-join", "--name=a", cluster]);
    assert!(unlisted_url.contains("http://localhost:2380"));

    // The rule does not apply to `--auto-promote`.
    assert_eq!(config(&["--auto-promote", cluster]).automation, Automation::Promote);
}

#[test]
fn auto_join_requires_a_cluster_token() {
    assert!(rejection(&["--auto-join"]).contains("requires an --initial-cluster-token"));
}

#[test]
fn statefulset_rejects_wal_dir_and_force_new_cluster() {
    assert!(rejection(&["--statefulset", "--wal-dir=a"]).contains("remove --wal-dir"));
    assert!(rejection(&["--statefulset", "--force-new-cluster"]).contains("in one pod"));
}

#[test]
fn defaults_to_single_member_cluster() {
    let config = config(&[]);
    assert_eq!(config.name, "default");
    assert_eq!(config.data_dir, PathBuf::from("default.etcd"));

    let initial_members = [("default".to_string(), vec!["http://localhost:2380".to_string()])];
    assert_eq!(config.initial_cluster, initial_members);
    assert_eq!((config.heartbeat_ms, config.election_ms), (100, 1000));
    assert_eq!((config.flags.max_txn_ops, config.max_request_bytes), (128, 1_572_864));
    assert_eq!(
        (config.flags.snapshot_count, config.flags.snapshot_catchup_entries),
        (10_000, 5_000)
    );
    assert_eq!(config.flags.resident_bytes, 4 << 20);
    assert_eq!(config.listen_client_urls[0].text, "http://localhost:2379");
    assert!(config.flags.pre_vote && config.log.is_json && config.warnings.is_empty());
}

#[test]
fn name_sets_default_data_dir_and_initial_cluster() {
    let config = config(&["--name", "m1", "--initial-advertise-peer-urls", "http://10.0.0.1:1"]);
    assert_eq!(config.data_dir, PathBuf::from("m1.etcd"));
    let initial_members = [("m1".to_string(), vec!["http://10.0.0.1:1".to_string()])];
    assert_eq!(config.initial_cluster, initial_members);
}

#[test]
fn initial_members_may_have_several_urls() {
    let cluster = "b=http://b:1,a=http://a:2,a=http://a:1";
    let config = config(&["--name=a", "--initial-cluster", cluster]);
    let urls = |list: &[&str]| list.iter().map(|url| url.to_string()).collect::<Vec<_>>();
    let a = ("a".to_string(), urls(&["http://a:1", "http://a:2"]));
    let b = ("b".to_string(), urls(&["http://b:1"]));
    assert_eq!(config.initial_cluster, [a, b]);
}

#[test]
fn conflicts_are_rejected_with_etcd_messages() {
    assert_eq!(
        rejection(&["--listen-client-urls=http://127.0.0.1:1"]),
        "--advertise-client-urls is required when --listen-client-urls is set explicitly"
    );
    assert_eq!(
        rejection(&["--heartbeat-interval=300"]),
        "--election-timeout[1000ms] should be at least as 5 times as \
         --heartbeat-interval[300ms]"
    );
    assert_eq!(
        rejection(&["--election-timeout=50001"]),
        "--election-timeout[50001ms] is too long, and should be set less than 50000ms"
    );
    assert_eq!(
        rejection(&["--heartbeat-interval=0"]),
        "--heartbeat-interval must be >0 (set to 0ms)"
    );
    assert_eq!(
        rejection(&["--listen-peer-urls=http://example.com:2380"]),
        "expected IP in URL for binding (http://example.com:2380)"
    );

    let twice = "--initial-cluster=default=http://a:1,b=http://a:1";
    assert!(rejection(&[twice]).contains("have the same URL"));
}

#[test]
fn retention_accepts_hours_durations_and_revision_counts() {
    let read = |mode: &str, retention: &str| {
        let mode = format!("--auto-compaction-mode={mode}");
        config(&[&mode, &format!("--auto-compaction-retention={retention}")]).auto_compaction
    };
    let seconds = |seconds| AutoCompaction::Periodic(Duration::from_secs(seconds));

    assert_eq!(config(&[]).auto_compaction, AutoCompaction::Off);
    assert_eq!(read("periodic", "0"), AutoCompaction::Off);
    assert_eq!(read("periodic", "0s"), AutoCompaction::Off);
    assert_eq!(read("periodic", "2"), seconds(7200));
    assert_eq!(read("periodic", "1h30m"), seconds(5400));
    assert_eq!(read("periodic", "1.5h"), seconds(5400));
    assert_eq!(read("revision", "1000"), AutoCompaction::Revisions(1000));
    assert_eq!(read("revision", "0"), AutoCompaction::Off);
    assert_eq!(read("revision", "0s"), AutoCompaction::Off);
}

#[test]
fn invalid_auto_compaction_settings_are_rejected() {
    assert_eq!(
        rejection(&["--auto-compaction-mode=daily"]),
        "unknown auto-compaction-mode \"daily\""
    );
    assert_eq!(rejection(&["--auto-compaction-mode="]), "undefined auto-compaction-mode");
    let rejected =
        rejection(&["--auto-compaction-mode=revision", "--auto-compaction-retention=5m"]);
    assert!(rejected.contains("must be a number of revisions"), "{rejected}");
    let rejected = rejection(&["--auto-compaction-retention=soon"]);
    assert_eq!(rejected, "error parsing CompactionRetention: invalid \"soon\"");
    assert!(rejection(&["--auto-compaction-retention=-1"]).contains("CompactionRetention"));
}

#[test]
fn zero_quota_means_default_and_negative_means_unlimited() {
    let read = |bytes: &str| config(&[&format!("--quota-backend-bytes={bytes}")]);
    assert_eq!(config(&[]).quota_backend_bytes, 2 << 30);
    assert_eq!(read("0").quota_backend_bytes, 2 << 30);
    assert_eq!(read("-1").quota_backend_bytes, -1);
    let huge = read("8589934593");
    assert_eq!((huge.quota_backend_bytes, huge.warnings.len()), (8_589_934_593, 1));
}

#[test]
fn max_concurrent_streams_is_a_u32_and_zero_means_unlimited() {
    let streams = |n: &str| config(&[&format!("--max-concurrent-streams={n}")]);
    assert_eq!(streams("0").max_concurrent_streams, u32::MAX);
    assert_eq!(streams("7").max_concurrent_streams, 7);

    let too_large = start(&["--max-concurrent-streams=4294967296"], &[], "");
    assert!(matches!(too_large, Err(ConfigError::Usage(_))), "{too_large:?}");
}

#[test]
fn connection_threads_is_auto_or_a_capped_number() {
    let threads = |n: &str| config(&[&format!("--connection-threads={n}")]).connection_threads;
    assert_eq!(threads("auto"), None);
    assert_eq!(threads("0"), Some(0));
    assert_eq!(threads("9999"), Some(64));
    assert!(rejection(&["--connection-threads=-1"]).contains("a number or auto"));
}

#[test]
fn tiny_memory_limit_is_rejected() {
    assert!(rejection(&["--memory-limit-bytes=512"]).contains("at least 67108864"));
}

#[test]
fn zero_keepalive_settings_select_the_defaults() {
    let keepalive = |args: &[&str]| {
        let config = config(args);
        (config.grpc_keepalive_interval, config.grpc_keepalive_timeout)
    };

    assert_eq!(keepalive(&[]), KEEPALIVE);
    assert_eq!(keepalive(&["--grpc-keepalive-interval=0"]), KEEPALIVE);
    let zero_timeout = ["--grpc-keepalive-timeout=0", "--grpc-keepalive-interval=5s"];
    assert_eq!(keepalive(&zero_timeout), KEEPALIVE);
}

#[test]
fn keepalive_interval_is_at_least_one_second() {
    let config = config(&["--grpc-keepalive-interval=1ns"]);
    assert_eq!(config.grpc_keepalive_interval, Duration::from_secs(1));
}

#[test]
fn huge_request_limit_is_lowered_with_a_warning() {
    let config = config(&["--max-request-bytes=18446744073709551615"]);
    assert_eq!(config.max_request_bytes, REQUEST_BYTES_MAX);
    assert_eq!(config.warnings.len(), 1);
}

#[test]
fn parses_config_file_from_guide() {
    let file = "heartbeat-interval: 100\nelection-timeout: 1000\n\
                auto-compaction-mode: periodic\nauto-compaction-retention: \"1h\"\n\
                # the default is 2 GiB\nquota-backend-bytes: 8589934592 # 8GB\n";
    let Ok(Start::Run(config)) = start(&["--config-file=etcd.yaml"], &[], file) else {
        panic!("the configuration should be valid");
    };

    assert_eq!(config.quota_backend_bytes, 8 << 30);
    assert_eq!(config.auto_compaction, AutoCompaction::Periodic(Duration::from_secs(3600)));
    assert_eq!(config.warnings, [""; 0]);
}

#[test]
fn wrong_value_type_is_a_usage_error() {
    let usage = |text: &str| Err(ConfigError::Usage(text.to_string()));
    assert_eq!(
        start(&["--election-timeout=1s"], &[], ""),
        usage("invalid value \"1s\" for flag -election-timeout: parse error")
    );
    assert_eq!(
        start(&["--pre-vote=maybe"], &[], ""),
        usage("invalid value \"maybe\" for flag -pre-vote: parse error")
    );
    assert_eq!(start(&["--nonsense"], &[], ""), usage("flag provided but not defined: -nonsense"));
}

#[test]
fn config_file_replaces_flags_and_environment() {
    let file = "name: f\nelection-timeout: 2000\n";
    let variables = [("ETCD_NAME", "e"), ("ETCD_CONFIG_FILE", "x.yml")];
    let Ok(Start::Run(config)) = start(&["--name=a"], &variables, file) else {
        panic!("the configuration should be valid");
    };

    assert_eq!((config.name.as_str(), config.election_ms), ("f", 2000));
    assert_eq!(config.warnings.len(), 1);
    let Ok(Start::Run(config)) = start(&[], &[("ETCD_NAME", "e")], "") else {
        panic!("the configuration should be valid");
    };
    assert_eq!(config.name, "e");
}

proptest! {
    #[test]
    fn malformed_value_is_rejected_with_its_flag(
        at in 0..flags::FLAGS.len(),
        value in prop_oneof![".{0,12}", "[0-9]{1,25}", "[a-z]{0,3}=?https?://[a-z0-9:./]{0,9}"],
    ) {
        let flag = flags::FLAGS[at];
        let mut given = ExplicitFlags::default();
        prop_assert!(given.set(flag.name, &value));

        let read = Config::new(given);
        if let Err(cause) = raw::check(&flag, &value) {
            let expected = format!("invalid value {value:?} for {}: {cause}", flag.name);
            prop_assert_eq!(read.err(), Some(ConfigError::Invalid(expected)));
        }
    }
}

#[test]
fn invalid_choice_error_quotes_value_once() {
    let error = start(&["--initial-cluster-state=x"], &[], "").unwrap_err();
    let expected = "invalid value \"x\" for flag -initial-cluster-state: choose from new, existing";
    assert_eq!(error.to_string(), expected);
}

#[test]
fn config_file_errors_include_the_path() {
    for file in ["a: [", "name: {a: 1}", "heartbeat-interval: x"] {
        let error = start(&["--config-file=a.yml"], &[], file).unwrap_err();
        assert!(error.to_string().starts_with("a.yml: "), "{error}");
    }
}
