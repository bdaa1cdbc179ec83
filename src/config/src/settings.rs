//! Turns the texts of all flags into settings: fills in defaults, parses values and refuses
//! contradictions.

use crate::auth_token::{self, AuthToken};
use crate::duration;
use crate::flags::{Flags, Given};
use crate::follow::Follow;
use crate::gates;
use crate::log::Log;
use crate::raw;
use crate::sources::{self, Action};
use crate::tls::Tls;
use crate::url::{self, Url};
use crate::user_limits::UserLimits;
use crate::yaml;
use core::net::{IpAddr, SocketAddr};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub use crate::automation::Automation;
pub use crate::gates::GATES;
pub use crate::sources::ConfigError;

/// The longest election timeout. With a longer one, a lost leader would go unnoticed for minutes.
const ELECTION_MS_MAX: u64 = 50_000;
/// A longer request delays all requests after it, so a higher limit causes a warning.
const REQUEST_BYTES_ADVISED: usize = 10 * 1024 * 1024;
/// The longest request that members can send each other. No one needs a higher limit.
pub const REQUEST_BYTES_MAX: usize = 256 << 20;
/// The interval between pings to a client, and the timeout for a response, if one of the flags is
/// 0.
const KEEPALIVE: (Duration, Duration) = (Duration::from_secs(2 * 3600), Duration::from_secs(20));
/// The shortest interval between pings to a client (grpc-go,
/// `internal.KeepaliveMinServerPingTime`).
const KEEPALIVE_MIN: Duration = Duration::from_secs(1);
/// The usual cost of a password (Go, `bcrypt.DefaultCost`).
const BCRYPT_COST: u32 = 10;
/// The quota if the flag is 0, and the quota above which etcd prints a warning.
const QUOTA_BYTES_DEFAULT: i64 = 2 << 30;
const QUOTA_BYTES_ADVISED: i64 = 8 << 30;
/// The shortest interval between two progress notifications.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The defaults of the advertised URLs.
const PEER_URL: &str = "http://localhost:2380";
const CLIENT_URL: &str = "http://localhost:2379";

/// Whether the member bootstraps a new cluster or joins an existing one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    /// Bootstrap a cluster.
    New,
    /// Join a cluster.
    Existing,
}

/// Shorter timeouts for the connections of members are raised to this, as in etcd.
const RAFT_TIMEOUT_MIN: Duration = Duration::from_secs(5);

/// More threads than this would only get in each other's way.
const CONNECTION_THREADS_MAX: usize = 64;
/// The least value of `--memory-limit-bytes`.
pub const MEMORY_BYTES_MIN: usize = 64 << 20;

/// The setting for automatic compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Keep all history.
    #[default]
    Off,
    /// Keep the history of this period.
    Periodic(Duration),
    /// Keep this number of revisions.
    Revisions(i64),
}

/// The settings of a server: its flags, and what is derived from them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // A field is the flag of its name; `flags::FLAGS` explains it.
pub struct Config {
    /// The flags that need no interpretation. The server passes them down to its tasks.
    pub flags: Arc<Flags>,
    pub name: String,
    pub data_dir: String,
    /// Empty if the log is in the data directory.
    pub wal_dir: String,
    pub listen_peer_urls: Vec<Url>,
    pub listen_client_urls: Vec<Url>,
    pub listen_client_http_urls: Vec<Url>,
    pub listen_metrics_urls: Vec<Url>,
    pub initial_advertise_peer_urls: Vec<Url>,
    pub advertise_client_urls: Vec<Url>,
    /// The members of the new cluster, sorted by name, each with its peer URLs. This member must be
    /// among them when it bootstraps the cluster, but not when it restarts.
    pub initial_cluster: Vec<(String, Vec<String>)>,
    pub initial_cluster_state: ClusterState,
    pub force_new_cluster: bool,
    pub max_learners: usize,
    pub automation: Automation,
    pub heartbeat_ms: u64,
    pub election_ms: u64,
    /// The quota: the most bytes of live data. A negative value means no quota.
    pub quota_backend_bytes: i64,
    pub auto_compaction: AutoCompaction,
    /// The least size of the disk reserve: `--disk-reserve-bytes` if it was given, otherwise 0.
    pub disk_reserve_bytes_min: u64,
    pub max_request_bytes: usize,
    pub max_concurrent_streams: u32,
    /// Threads that serve clients; `None` leaves it to the number of cores.
    pub connection_threads: Option<usize>,
    /// The memory that the member may use; `None` leaves it to the machine.
    pub memory_limit_bytes: Option<usize>,
    pub user_limits: UserLimits,
    /// The origins whose web pages may make requests; empty allows all.
    pub cors: Vec<Url>,
    /// The host names that HTTP clients may use for this member; empty allows all.
    pub host_whitelist: Vec<String>,
    pub raft_read_timeout: Duration,
    pub raft_write_timeout: Duration,
    pub grpc_keepalive_interval: Duration,
    pub grpc_keepalive_timeout: Duration,
    pub watch_progress_notify_interval: Duration,
    pub tls: Tls,
    /// How users prove who they are after they have signed in.
    pub auth_token: AuthToken,
    /// The binary logarithm of the rounds in which passwords are hashed.
    pub bcrypt_cost: u32,
    /// The feature gates that were set, by name.
    pub feature_gates: BTreeMap<String, bool>,
    pub log: Log,
    /// `None` without `--follow`.
    pub follow: Option<Follow>,
    /// `--metrics` is `extensive`.
    pub has_extensive_metrics: bool,
    /// Warnings for the operator, which are logged once the log is set up.
    pub warnings: Vec<String>,
}

/// The task of the server process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// Run a server.
    Run(Box<Config>),
    /// Print the help.
    Help,
    /// Print the version.
    Version,
}

/// Reads the configuration from all three sources. `read_file` is called if a configuration file is
/// given.
///
/// # Errors
/// The text to print, and the exit code.
pub fn load(
    args: &[String],
    variables: &[(String, String)],
    read_file: impl FnOnce(&str) -> Result<String, String>,
) -> Result<Start, ConfigError> {
    let (action, file) = sources::parse_args(args)?;
    let mut given = match action {
        Action::Help => return Ok(Start::Help),
        Action::Version => return Ok(Start::Version),
        Action::Run(given) => given,
    };
    let named = variables.iter().find(|(name, _)| name == "ETCD_CONFIG_FILE");
    match file.or_else(|| named.map(|(_, path)| path.clone())).filter(|path| !path.is_empty()) {
        Some(path) => {
            let text = read_file(&path).map_err(ConfigError::Invalid)?;
            let ignored = !given.values.is_empty();
            given = yaml::parse(&text).map_err(ConfigError::Invalid)?;
            if ignored {
                let text = "a configuration file is given: flags and environment are ignored";
                given.warnings.push(text.to_string());
            }
        }
        None => {
            sources::add_environment(&mut given, variables).map_err(ConfigError::Invalid)?;
            // As in etcd, a file may leave it out.
            let has = |name| given.values.contains_key(name);
            if has("listen-client-urls") && !has("advertise-client-urls") {
                let text = "--advertise-client-urls is required when --listen-client-urls is set \
                            explicitly";
                return Err(ConfigError::Invalid(text.to_string()));
            }
        }
    }
    Config::new(given).map(|config| Start::Run(Box::new(config)))
}

impl Config {
    /// Fills in the defaults and checks all settings.
    pub fn new(given: Given) -> Result<Config, ConfigError> {
        let flags = raw::parse(given.values.clone()).map_err(ConfigError::Invalid)?;
        let mut config = flags.to_config(&given).map_err(ConfigError::Invalid)?;
        config.warnings.splice(0..0, given.warnings);
        config.warn_about_plain_urls();
        config.check().map_err(ConfigError::Invalid)?;
        Ok(config)
    }

    /// Whether a feature gate is set to true.
    pub fn has_gate(&self, name: &str) -> bool {
        self.feature_gates.get(name).copied().unwrap_or(false)
    }

    /// A member that listens on `0.0.0.0` and would advertise `localhost` advertises the address of
    /// the default route (etcd, `UpdateDefaultClusterFromName`).
    pub fn advertise_host(&mut self, host: IpAddr) {
        let derived = |listen: &[Url], advertised: &[Url], default: &str| {
            let first = listen.first().filter(|url| url.host == "0.0.0.0")?;
            let scheme = if first.is_secure() { "https" } else { "http" };
            let url = Url::parse(&format!("{scheme}://{}", SocketAddr::new(host, first.port)));
            url.ok().filter(|_| url::texts(advertised) == [default]).map(|url| vec![url])
        };
        if let Some(urls) =
            derived(&self.listen_client_urls, &self.advertise_client_urls, CLIENT_URL)
        {
            self.advertise_client_urls = urls;
        }
        let urls = derived(&self.listen_peer_urls, &self.initial_advertise_peer_urls, PEER_URL);
        let Some(urls) = urls else { return };
        match &mut self.initial_cluster[..] {
            [(_, own)] if *own == [PEER_URL] => *own = url::texts(&urls),
            // The other members were told `localhost`.
            all if all.iter().any(|(_, urls)| *urls == [PEER_URL]) => return,
            _ => {}
        }
        self.initial_advertise_peer_urls = urls;
    }

    fn warn_about_plain_urls(&mut self) {
        let clients = self.listen_client_urls.iter().chain(&self.listen_client_http_urls);
        let clients = clients.chain(self.follow.iter().flat_map(|follow| &follow.front_urls));
        self.warnings.extend(self.tls.clients.warnings(clients, "client"));
        self.warnings.extend(self.tls.members.warnings(self.listen_peer_urls.iter(), "peer"));
    }

    fn check(&self) -> Result<(), String> {
        let bound = self.listen_peer_urls.iter().chain(&self.listen_client_urls);
        let more = self.listen_client_http_urls.iter().chain(&self.listen_metrics_urls);
        for url in bound.chain(more) {
            url.check_bindable()?;
        }
        let mut advertised =
            self.initial_advertise_peer_urls.iter().chain(&self.advertise_client_urls);
        if let Some(url) = advertised.find(|url| url.host.is_empty()) {
            return Err(format!("unexpected empty host ({}) in a URL to advertise", url.text));
        }
        let (heartbeat, election) = (self.heartbeat_ms, self.election_ms);
        if heartbeat == 0 {
            return Err(format!("--heartbeat-interval must be >0 (set to {heartbeat}ms)"));
        }
        if election == 0 {
            return Err(format!("--election-timeout must be >0 (set to {election}ms)"));
        }
        if heartbeat.saturating_mul(5) > election {
            return Err(format!(
                "--election-timeout[{election}ms] should be at least as 5 times as \
                 --heartbeat-interval[{heartbeat}ms]"
            ));
        }
        if election > ELECTION_MS_MAX {
            return Err(format!(
                "--election-timeout[{election}ms] is too long, and should be set less than \
                 {ELECTION_MS_MAX}ms"
            ));
        }
        let own = (self.name.as_str(), url::texts(&self.initial_advertise_peer_urls));
        let cluster = (&self.initial_cluster[..], &self.flags.initial_cluster_token[..]);
        self.automation.check(own, cluster, (&self.wal_dir, self.force_new_cluster))?;
        let fronts = self.follow.as_ref().map_or(&[][..], |follow| &follow.front_urls);
        let clients = [&self.listen_client_urls, &self.listen_client_http_urls, fronts].concat();
        self.tls.check(&clients, &self.listen_peer_urls, &self.listen_metrics_urls)
    }
}

impl Default for Config {
    /// The settings of a server that is started without any flags.
    fn default() -> Config {
        Config::new(Given::default()).expect("the defaults are valid")
    }
}

impl Flags {
    /// Interprets the flags whose values can't be used as they are.
    fn to_config(&self, given: &Given) -> Result<Config, String> {
        self.check_cluster_flags()?;
        let advertised = self.initial_advertise_peer_urls.clone();
        let initial_cluster = self.initial_cluster(&advertised)?;
        let mut warnings = self.warnings(self.quota_bytes());
        let tls = Tls::read(self, &mut warnings)?;
        let (grpc_keepalive_interval, grpc_keepalive_timeout) = self.keepalive();
        let progress_interval = self.watch_progress_notify_interval;
        Ok(Config {
            flags: Arc::new(self.clone()),
            listen_peer_urls: self.listen_peer_urls.clone(),
            listen_client_urls: self.listen_client_urls.clone(),
            listen_client_http_urls: self.listen_client_http_urls.clone(),
            listen_metrics_urls: self.listen_metrics_urls.clone(),
            initial_advertise_peer_urls: advertised,
            advertise_client_urls: self.advertise_client_urls.clone(),
            initial_cluster,
            initial_cluster_state: self.cluster_state(),
            force_new_cluster: self.force_new_cluster,
            max_learners: Automation::max_learners(self, given)?,
            automation: Automation::read(self),
            heartbeat_ms: self.heartbeat_interval,
            election_ms: self.election_timeout,
            quota_backend_bytes: self.quota_bytes(),
            auto_compaction: self.auto_compaction()?,
            disk_reserve_bytes_min: self.reserve_bytes_min(given),
            max_request_bytes: self.max_request_bytes.min(REQUEST_BYTES_MAX),
            max_concurrent_streams: self.max_concurrent_streams(),
            connection_threads: self.connection_threads()?,
            memory_limit_bytes: self.memory_limit_bytes()?,
            user_limits: UserLimits::parse(&self.user_limits)?,
            cors: if self.cors == "*" { Vec::new() } else { raw::urls("cors", &self.cors)? },
            host_whitelist: self.allowed_hosts(),
            raft_read_timeout: self.raft_read_timeout.max(RAFT_TIMEOUT_MIN),
            raft_write_timeout: self.raft_write_timeout.max(RAFT_TIMEOUT_MIN),
            grpc_keepalive_interval,
            grpc_keepalive_timeout,
            watch_progress_notify_interval: progress_interval.max(PROGRESS_INTERVAL_MIN),
            auth_token: auth_token::parse(&self.auth_token, &mut warnings)?,
            bcrypt_cost: self.bcrypt_cost(),
            feature_gates: gates::parse(&self.feature_gates)?,
            log: Log::read(self)?,
            follow: Follow::read(self, &tls.clients)?,
            tls,
            has_extensive_metrics: self.metrics == "extensive",
            data_dir: self.data_dir(),
            name: self.name.clone(),
            wal_dir: self.wal_dir.clone(),
            warnings,
        })
    }

    fn check_cluster_flags(&self) -> Result<(), String> {
        // Without it, each member would found a cluster of its own.
        let discovery = [
            ("discovery", &self.discovery),
            ("discovery-srv", &self.discovery_srv),
            ("discovery-token", &self.discovery_token),
            ("discovery-endpoints", &self.discovery_endpoints),
        ];
        if let Some((flag, _)) = discovery.iter().find(|(_, value)| !value.is_empty()) {
            return Err(format!(
                "--{flag} is not supported: list the members in --initial-cluster"
            ));
        }
        // It would become a member.
        if ["on", "readonly"].contains(&self.proxy.as_str()) {
            return Err("--proxy is not supported: let the clients call the members".to_string());
        }
        Ok(())
    }

    fn data_dir(&self) -> String {
        match self.data_dir.as_str() {
            "" => format!("{}.etcd", self.name.as_str()),
            path => path.to_string(),
        }
    }

    fn initial_cluster(&self, advertised: &[Url]) -> Result<Vec<(String, Vec<String>)>, String> {
        match self.initial_cluster.as_str() {
            // etcd's default, which follows the name even if it is written out.
            "" | "default=http://localhost:2380" => {
                Ok(vec![(self.name.clone(), url::texts(advertised))])
            }
            text => parse_cluster(text),
        }
    }

    /// The hosts of `--host-whitelist`; empty if all are allowed.
    fn allowed_hosts(&self) -> Vec<String> {
        let allows_all = self.host_whitelist.iter().any(|host| host == "*");
        if allows_all { Vec::new() } else { self.host_whitelist.clone() }
    }

    fn quota_bytes(&self) -> i64 {
        match self.quota_backend_bytes {
            0 => QUOTA_BYTES_DEFAULT,
            bytes => bytes,
        }
    }

    fn reserve_bytes_min(&self, given: &Given) -> u64 {
        if given.has("disk-reserve-bytes") { self.disk_reserve_bytes } else { 0 }
    }

    fn max_concurrent_streams(&self) -> u32 {
        match self.max_concurrent_streams {
            0 => u32::MAX,
            streams => streams,
        }
    }

    fn memory_limit_bytes(&self) -> Result<Option<usize>, String> {
        match self.memory_limit_bytes {
            0 => Ok(None),
            bytes @ MEMORY_BYTES_MIN.. => Ok(Some(bytes)),
            bytes => Err(format!(
                "--memory-limit-bytes must be at least {MEMORY_BYTES_MIN} (set to {bytes})"
            )),
        }
    }

    fn connection_threads(&self) -> Result<Option<usize>, String> {
        let text = self.connection_threads.as_str();
        match text.parse::<usize>() {
            Ok(count) => Ok(Some(count.min(CONNECTION_THREADS_MAX))),
            Err(_) if text == "auto" => Ok(None),
            Err(_) => Err(format!("--connection-threads must be a number or auto (set to {text})")),
        }
    }

    /// Warnings about settings that are allowed but not advised.
    fn warnings(&self, quota_bytes: i64) -> Vec<String> {
        let mut warnings = Vec::new();
        let request_bytes = self.max_request_bytes;
        if request_bytes > REQUEST_BYTES_MAX {
            warnings.push(format!("--max-request-bytes is lowered to {REQUEST_BYTES_MAX}"));
        } else if request_bytes > REQUEST_BYTES_ADVISED {
            warnings.push(format!(
                "--max-request-bytes is above the recommended {REQUEST_BYTES_ADVISED}"
            ));
        }
        if quota_bytes > QUOTA_BYTES_ADVISED {
            let text = "--quota-backend-bytes is above the recommended";
            warnings.push(format!("{text} {QUOTA_BYTES_ADVISED}"));
        }
        if self.watch_progress_notify_interval < PROGRESS_INTERVAL_MIN {
            let text = "--watch-progress-notify-interval is raised to";
            warnings.push(format!("{text} {PROGRESS_INTERVAL_MIN:?}"));
        }
        warnings
    }

    /// As in etcd, both flags count or neither (`embed/etcd.go`).
    fn keepalive(&self) -> (Duration, Duration) {
        let interval = self.grpc_keepalive_interval;
        let timeout = self.grpc_keepalive_timeout;
        match interval.is_zero() || timeout.is_zero() {
            true => KEEPALIVE,
            false => (interval.max(KEEPALIVE_MIN), timeout),
        }
    }

    /// As in etcd, a cost that bcrypt does not have means the default.
    fn bcrypt_cost(&self) -> u32 {
        let cost = u32::try_from(self.bcrypt_cost).ok();
        cost.filter(|cost| (4..=31).contains(cost)).unwrap_or(BCRYPT_COST)
    }

    fn cluster_state(&self) -> ClusterState {
        match self.initial_cluster_state.as_str() {
            "existing" => ClusterState::Existing,
            _ => ClusterState::New,
        }
    }

    /// A number without a unit means hours, or revisions in the mode `revision`. In that mode a
    /// duration means revisions too: the number of its nanoseconds, as in etcd (`embed/etcd.go`,
    /// `parseCompactionRetention`).
    fn auto_compaction(&self) -> Result<AutoCompaction, String> {
        let text = self.auto_compaction_retention.as_str();
        let number = if text.is_empty() { Some(0) } else { text.parse::<i64>().ok() };
        let number = number.filter(|number| *number >= 0);
        let duration = || {
            let read = duration::parse(text).filter(|_| number.is_none());
            read.ok_or_else(|| format!("error parsing CompactionRetention: invalid {text:?}"))
        };
        match (self.auto_compaction_mode.as_str(), number) {
            ("periodic" | "revision", Some(0)) => Ok(AutoCompaction::Off),
            ("periodic", Some(hours)) => {
                let seconds = hours.unsigned_abs().saturating_mul(3600);
                Ok(AutoCompaction::Periodic(Duration::from_secs(seconds)))
            }
            ("revision", Some(revisions)) => Ok(AutoCompaction::Revisions(revisions)),
            ("periodic", None) => match duration()? {
                Duration::ZERO => Ok(AutoCompaction::Off),
                period => Ok(AutoCompaction::Periodic(period)),
            },
            ("revision", None) => match i64::try_from(duration()?.as_nanos()) {
                Ok(0) => Ok(AutoCompaction::Off),
                Ok(revisions) => Ok(AutoCompaction::Revisions(revisions)),
                Err(_) => Ok(AutoCompaction::Revisions(i64::MAX)),
            },
            ("", _) => Err("undefined auto-compaction-mode".to_string()),
            (other, _) => Err(format!("unknown auto-compaction-mode {other:?}")),
        }
    }
}

/// Parses `name=url,name=url`. A name that occurs several times has several URLs.
pub fn parse_cluster(text: &str) -> Result<Vec<(String, Vec<String>)>, String> {
    let mut members: BTreeMap<String, Vec<Url>> = BTreeMap::new();
    for part in text.split(',').filter(|part| !part.is_empty()) {
        let (name, url) = part.split_once('=').unwrap_or((part, ""));
        let url = Url::parse(url).map_err(|error| format!("--initial-cluster: {error}"))?;
        members.entry(name.trim().to_string()).or_default().push(url);
    }
    let mut taken: BTreeMap<String, String> = BTreeMap::new();
    for (name, urls) in &members {
        for url in urls {
            if let Some(other) = taken.insert(url.text.clone(), name.clone()) {
                return Err(format!(
                    "--initial-cluster: {name} and {other} have the same URL, {}",
                    url.text
                ));
            }
        }
    }
    let sorted = |mut urls: Vec<Url>| {
        urls.sort();
        url::texts(&urls)
    };
    Ok(members.into_iter().map(|(name, urls)| (name, sorted(urls))).collect())
}

#[cfg(test)]
mod tests {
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

    fn refusal(args: &[&str]) -> String {
        match start(args, &[], "") {
            Err(ConfigError::Invalid(text)) => text,
            other => panic!("{args:?} gives {other:?}"),
        }
    }

    #[test]
    fn a_member_that_adds_itself_must_be_listed_at_its_own_url() {
        let other = "--initial-cluster=a=http://10.0.0.1:2380";
        assert!(refusal(&["--auto-join", other]).contains("needs default in --initial-cluster"));
        assert!(refusal(&["--auto-join", "--name=a", other]).contains("http://localhost:2380"));
        assert!(refusal(&["--statefulset", "--wal-dir=a"]).contains("remove --wal-dir"));
        assert!(refusal(&["--auto-join"]).contains("needs an --initial-cluster-token"));
        assert!(refusal(&["--statefulset", "--force-new-cluster"]).contains("in one pod"));
        assert_eq!(config(&["--auto-promote", other]).automation, Automation::Promote);
    }

    #[test]
    fn without_a_word_it_is_a_member_of_its_own() {
        let config = config(&[]);
        assert_eq!((config.name.as_str(), config.data_dir.as_str()), ("default", "default.etcd"));
        let initial_members = [("default".to_string(), vec!["http://localhost:2380".to_string()])];
        assert_eq!(config.initial_cluster, initial_members);
        assert_eq!((config.heartbeat_ms, config.election_ms), (100, 1000));
        assert_eq!((config.flags.max_txn_ops, config.max_request_bytes), (128, 1_572_864));
        assert_eq!(
            (config.flags.snapshot_count, config.flags.snapshot_catchup_entries),
            (10_000, 5_000)
        );
        assert_eq!(config.flags.resident_bytes, 16 << 20);
        assert_eq!(config.listen_client_urls[0].text, "http://localhost:2379");
        assert!(config.flags.pre_vote && config.log.is_json && config.warnings.is_empty());
    }

    #[test]
    fn a_name_names_the_data_and_the_initial_member() {
        let config =
            config(&["--name", "m1", "--initial-advertise-peer-urls", "http://10.0.0.1:1"]);
        assert_eq!(config.data_dir, "m1.etcd");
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
    fn contradictions_are_refused_in_the_words_of_etcd() {
        assert_eq!(
            refusal(&["--listen-client-urls=http://127.0.0.1:1"]),
            "--advertise-client-urls is required when --listen-client-urls is set explicitly"
        );
        assert_eq!(
            refusal(&["--heartbeat-interval=300"]),
            "--election-timeout[1000ms] should be at least as 5 times as \
             --heartbeat-interval[300ms]"
        );
        assert_eq!(
            refusal(&["--election-timeout=50001"]),
            "--election-timeout[50001ms] is too long, and should be set less than 50000ms"
        );
        assert_eq!(
            refusal(&["--heartbeat-interval=0"]),
            "--heartbeat-interval must be >0 (set to 0ms)"
        );
        assert_eq!(
            refusal(&["--listen-peer-urls=http://example.com:2380"]),
            "expected IP in URL for binding (http://example.com:2380)"
        );
        assert!(
            refusal(&["--discovery-token=x"]).contains("list the members in --initial-cluster")
        );
        let twice = "--initial-cluster=default=http://a:1,b=http://a:1";
        assert!(refusal(&[twice]).contains("have the same URL"));
    }

    #[test]
    fn retention_is_hours_a_duration_or_revisions() {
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
        assert_eq!(
            refusal(&["--auto-compaction-mode=daily"]),
            "unknown auto-compaction-mode \"daily\""
        );
        assert_eq!(refusal(&["--auto-compaction-mode="]), "undefined auto-compaction-mode");
        let refused = refusal(&["--auto-compaction-retention=soon"]);
        assert_eq!(refused, "error parsing CompactionRetention: invalid \"soon\"");
        assert!(refusal(&["--auto-compaction-retention=-1"]).contains("CompactionRetention"));
    }

    #[test]
    fn a_quota_of_nothing_is_the_default_and_one_below_is_none() {
        let read = |bytes: &str| config(&[&format!("--quota-backend-bytes={bytes}")]);
        assert_eq!(config(&[]).quota_backend_bytes, 2 << 30);
        assert_eq!(read("0").quota_backend_bytes, 2 << 30);
        assert_eq!(read("-1").quota_backend_bytes, -1);
        let huge = read("8589934593");
        assert_eq!((huge.quota_backend_bytes, huge.warnings.len()), (8_589_934_593, 1));
    }

    #[test]
    fn numbers_at_the_edge_mean_what_they_mean_to_etcd() {
        let threads = |n: &str| config(&[&format!("--connection-threads={n}")]).connection_threads;
        assert_eq!([threads("auto"), threads("0"), threads("9999")], [None, Some(0), Some(64)]);
        assert!(refusal(&["--connection-threads=-1"]).contains("a number or auto"));
        assert!(refusal(&["--memory-limit-bytes=512"]).contains("at least 67108864"));
        let streams = |n: &str| config(&[&format!("--max-concurrent-streams={n}")]);
        assert_eq!(streams("0").max_concurrent_streams, u32::MAX, "0 is no limit");
        assert_eq!(streams("7").max_concurrent_streams, 7);
        let refused = start(&["--max-concurrent-streams=4294967296"], &[], "");
        assert!(matches!(refused, Err(ConfigError::Usage(_))), "{refused:?}");
        let pings = |args: &[&str]| {
            let config = config(args);
            (config.grpc_keepalive_interval, config.grpc_keepalive_timeout)
        };
        assert_eq!(pings(&[]), KEEPALIVE);
        assert_eq!(pings(&["--grpc-keepalive-interval=0"]), KEEPALIVE);
        assert_eq!(
            pings(&["--grpc-keepalive-timeout=0", "--grpc-keepalive-interval=5s"]),
            KEEPALIVE
        );
        assert_eq!(pings(&["--grpc-keepalive-interval=1ns"]).0, Duration::from_secs(1));
        let huge = config(&["--max-request-bytes=18446744073709551615"]);
        assert_eq!((huge.max_request_bytes, huge.warnings.len()), (REQUEST_BYTES_MAX, 1));
    }

    #[test]
    fn the_file_of_the_guide_is_read() {
        let file = "heartbeat-interval: 100\nelection-timeout: 1000\n\
                    auto-compaction-mode: periodic\nauto-compaction-retention: \"1h\"\n\
                    # the default is 2 GiB\nquota-backend-bytes: 8589934592 # 8GB\n";
        let Ok(Start::Run(config)) = start(&["--config-file=etcd.yaml"], &[], file) else {
            panic!("it does not start");
        };
        assert_eq!(config.quota_backend_bytes, 8 << 30);
        assert_eq!(config.auto_compaction, AutoCompaction::Periodic(Duration::from_secs(3600)));
        assert_eq!(config.warnings, [""; 0]);
    }

    #[test]
    fn a_text_of_the_wrong_kind_is_a_usage_error() {
        let usage = |text: &str| Err(ConfigError::Usage(text.to_string()));
        assert_eq!(
            start(&["--election-timeout=1s"], &[], ""),
            usage("invalid value \"1s\" for flag -election-timeout: parse error")
        );
        assert_eq!(
            start(&["--pre-vote=maybe"], &[], ""),
            usage("invalid value \"maybe\" for flag -pre-vote: parse error")
        );
        assert_eq!(
            start(&["--nonsense"], &[], ""),
            usage("flag provided but not defined: -nonsense")
        );
    }

    #[test]
    fn a_file_stands_in_for_flags_and_environment() {
        let file = "name: f\nelection-timeout: 2000\n";
        let variables = [("ETCD_NAME", "e"), ("ETCD_CONFIG_FILE", "x.yml")];
        let Ok(Start::Run(config)) = start(&["--name=a"], &variables, file) else {
            panic!("it does not start");
        };
        assert_eq!((config.name.as_str(), config.election_ms), ("f", 2000));
        assert_eq!(config.warnings.len(), 1);
        let Ok(Start::Run(config)) = start(&[], &[("ETCD_NAME", "e")], "") else {
            panic!("it does not start");
        };
        assert_eq!(config.name, "e");
    }

    proptest! {
        #[test]
        fn any_value_is_taken_or_refused(
            at in 0..flags::FLAGS.len(),
            value in prop_oneof![".{0,12}", "[0-9]{1,25}", "[a-z]{0,3}=?https?://[a-z0-9:./]{0,9}"],
        ) {
            let flag = flags::FLAGS[at];
            let mut given = Given::default();
            prop_assert!(given.set(flag.name, &value));
            // This only checks that there is no panic.
            let read = Config::new(given);
            prop_assert!(read.is_ok() || flag.name != "name" || value.is_empty());
        }
    }
}
