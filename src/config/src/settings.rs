//! Builds the server configuration from raw flag values by applying defaults, parsing values and
//! rejecting conflicts.

use crate::auth_token::{self, AuthToken, AuthTokenError};
use crate::automation::AutomationError;
use crate::duration;
use crate::flags::{ExplicitFlags, Flags, Mention, Reason, Warning};
use crate::gates::{self, GateError};
use crate::log::{Log, LogError};
use crate::origins::Origins;
use crate::protections;
use crate::raw::{self, FlagError};
use crate::sources::{self, Action};
use crate::tls::{Tls, TlsError};
use crate::url::{self, Url, UrlError};
use crate::user_limits::{UserLimitError, UserLimits};
use crate::yaml;
use core::net::{IpAddr, SocketAddr};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub use crate::automation::Automation;
pub use crate::gates::GATES;
pub use crate::sources::ConfigError;

/// The longest election timeout. With a longer one, a lost leader would go unnoticed for minutes.
const ELECTION_MS_MAX: u64 = 50_000;
/// A `--max-request-bytes` above this causes a warning: a large request delays all later ones.
const REQUEST_BYTES_ADVISED: usize = 10 * 1024 * 1024;
/// The largest request that members can send each other. A higher limit is never needed.
pub const REQUEST_BYTES_MAX: usize = 256 << 20;
/// The client keepalive ping interval and timeout, used if either flag is 0.
const KEEPALIVE: (Duration, Duration) = (Duration::from_secs(2 * 3600), Duration::from_secs(20));
/// The shortest interval between pings to a client (grpc-go,
/// `internal.KeepaliveMinServerPingTime`).
const KEEPALIVE_MIN: Duration = Duration::from_secs(1);
/// The default cost factor for hashing passwords (Go, `bcrypt.DefaultCost`).
const BCRYPT_COST: u32 = 10;
/// The quota if the flag is 0, and the quota above which etcd prints a warning.
const QUOTA_BYTES_DEFAULT: i64 = 2 << 30;
const QUOTA_BYTES_ADVISED: i64 = 8 << 30;
/// The shortest interval between two progress notifications.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The default advertised URLs.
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

/// The minimum peer connection timeout. Lower values are raised to this, as in etcd.
const RAFT_TIMEOUT_MIN: Duration = Duration::from_secs(5);

/// The upper limit for `--connection-threads`. More threads would only contend with each other.
const CONNECTION_THREADS_MAX: usize = 64;
/// The minimum value of `--memory-limit-bytes`.
pub const MEMORY_BYTES_MIN: usize = 64 << 20;

/// The setting for automatic compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Keep all history.
    #[default]
    Off,
    /// Keep history for this duration.
    Periodic(Duration),
    /// Keep this number of revisions.
    Revisions(i64),
}

/// The server configuration, consisting of the flags and the values derived from them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // A field is the flag of its name; `flags::FLAGS` explains it.
pub struct Config {
    /// The flags that need no interpretation. The server passes them down to its tasks.
    pub flags: Arc<Flags>,
    pub name: String,
    pub data_dir: PathBuf,
    /// The dedicated WAL directory, unless the WAL is in the data directory.
    pub wal_dir: Option<PathBuf>,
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
    /// The maximum bytes of live data. A negative value means no quota.
    pub quota_backend_bytes: i64,
    pub auto_compaction: AutoCompaction,
    /// The minimum size of the disk reserve: `--disk-reserve-bytes` if given, otherwise 0.
    pub disk_reserve_bytes_min: u64,
    pub max_request_bytes: usize,
    pub max_concurrent_streams: u32,
    /// The number of threads that serve clients. With `None`, it depends on the number of cores.
    pub connection_threads: Option<usize>,
    /// The memory that the member may use. `None` means the limit of its cgroup or machine.
    pub memory_limit_bytes: Option<usize>,
    pub user_limits: UserLimits,
    pub cors: Origins,
    /// The host names that HTTP clients may use for this member; empty allows all.
    pub host_whitelist: Vec<String>,
    pub raft_read_timeout: Duration,
    pub raft_write_timeout: Duration,
    pub grpc_keepalive_interval: Duration,
    pub grpc_keepalive_timeout: Duration,
    pub watch_progress_notify_interval: Duration,
    pub tls: Tls,
    /// The kind of token issued to authenticated users.
    pub auth_token: AuthToken,
    /// The bcrypt cost, which is the base-2 logarithm of the number of hashing rounds.
    pub bcrypt_cost: u32,
    /// The feature gates that were set, by name.
    pub feature_gates: BTreeMap<String, bool>,
    pub log: Log,
    /// `--metrics` is `extensive`.
    pub has_extensive_metrics: bool,
    /// Warnings for the operator, which are logged once the log is set up.
    pub warnings: Vec<String>,
}

/// An invalid or conflicting setting.
#[derive(Debug, thiserror::Error)]
enum SettingError {
    #[error("cannot read {path}: {error}")]
    Unreadable { path: String, error: io::Error },
    #[error("--advertise-client-urls is required when --listen-client-urls is set explicitly")]
    NotAdvertised,
    #[error("unexpected empty host ({0}) in an advertised URL")]
    EmptyHost(String),
    #[error("--heartbeat-interval must be >0 (set to 0ms)")]
    ZeroHeartbeat,
    #[error("--election-timeout must be >0 (set to 0ms)")]
    ZeroElection,
    #[error(
        "--election-timeout[{election}ms] should be at least as 5 times as \
         --heartbeat-interval[{heartbeat}ms]"
    )]
    ElectionTooShort { election: u64, heartbeat: u64 },
    #[error(
        "--election-timeout[{0}ms] is too long, and should be set less than {ELECTION_MS_MAX}ms"
    )]
    ElectionTooLong(u64),
    #[error("--proxy is not supported: connect clients directly to the members")]
    Proxy,
    #[error("--memory-limit-bytes must be at least {MEMORY_BYTES_MIN} (set to {0})")]
    TooLittleMemory(usize),
    #[error("--connection-threads must be a number or auto (set to {0})")]
    ConnectionThreads(String),
    #[error("error parsing CompactionRetention: invalid {0:?}")]
    Retention(String),
    #[error(
        "--auto-compaction-retention must be a number of revisions in 'revision' mode (set to \
         {0}): pass a number, or use --auto-compaction-mode=periodic"
    )]
    RetentionIsDuration(String),
    #[error("undefined auto-compaction-mode")]
    NoCompactionMode,
    #[error("unknown auto-compaction-mode {0:?}")]
    UnknownCompactionMode(String),
    #[error(transparent)]
    AuthToken(#[from] AuthTokenError),
    #[error(transparent)]
    Automation(#[from] AutomationError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Flag(#[from] FlagError),
    #[error(transparent)]
    Gate(#[from] GateError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Url(#[from] UrlError),
    #[error(transparent)]
    UserLimit(#[from] UserLimitError),
}

impl From<SettingError> for ConfigError {
    fn from(error: SettingError) -> ConfigError {
        ConfigError::Invalid(error.to_string())
    }
}

/// What the command line asks the process to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// Run a server.
    Run(Box<Config>),
    /// Print the help.
    Help,
    /// Print the version.
    Version,
}

/// Reads the configuration from all three sources. `read_file` is called for each configuration
/// file that is given.
///
/// # Errors
///
/// Fails if a source can't be read or parsed, or the settings are invalid or conflicting.
pub fn load(
    args: &[String],
    variables: &[(String, String)],
    mut read_file: impl FnMut(&str) -> io::Result<String>,
) -> Result<Start, ConfigError> {
    let (action, file) = sources::parse_args(args)?;
    let mut given = match action {
        Action::Help => return Ok(Start::Help),
        Action::Version => return Ok(Start::Version),
        Action::Run(given) => given,
    };

    let mut load_file = |path: &str| -> Result<ExplicitFlags, ConfigError> {
        let text = read_file(path)
            .map_err(|error| SettingError::Unreadable { path: path.to_string(), error })?;
        parse_file(&text).map_err(|error| ConfigError::Invalid(format!("{path}: {error}")))
    };

    let mut ignored = std::mem::take(&mut given.ignored);
    for path in std::mem::take(&mut given.overridden_files) {
        ignored.extend(overridden_settings(&path, load_file(&path)?));
    }

    let variable = variables.iter().find(|(name, _)| name == "ETCD_CONFIG_FILE");
    let file = file.or_else(|| variable.map(|(_, path)| path.clone()));
    match file.filter(|path| !path.is_empty()) {
        Some(path) => {
            let flags = std::mem::take(&mut given.values);
            given = load_file(&path)?;
            ignore_other_sources(&mut given, &flags, variables);
        }
        None => {
            sources::add_environment(&mut given, variables)?;
            // As in etcd, this rule does not apply to a configuration file.
            if given.has("listen-client-urls") && !given.has("advertise-client-urls") {
                return Err(SettingError::NotAdvertised.into());
            }
        }
    }

    ignored.append(&mut given.ignored);
    let config = Config::new(given)?;
    protections::check(&config.flags, &config.tls, &ignored)
        .map_err(|error| ConfigError::Invalid(error.to_string()))?;
    Ok(Start::Run(Box::new(config)))
}

/// The settings of the `file` at `path`, which a later `--config-file` replaces.
fn overridden_settings(path: &str, file: ExplicitFlags) -> impl Iterator<Item = Mention> {
    let settings = file.values.into_iter().map(|(name, value)| Mention::of_flag(name, &value));
    settings.chain(file.ignored).map(move |mention| Mention {
        spelling: format!("{} in {path}", mention.name),
        reason: Reason::Repeated,
        ..mention
    })
}

/// Records the flags and environment variables that a configuration file replaces.
fn ignore_other_sources(
    given: &mut ExplicitFlags,
    flags: &BTreeMap<&'static str, String>,
    variables: &[(String, String)],
) {
    if !flags.is_empty() {
        let text = "using a configuration file: flags and environment are ignored";
        given.warnings.push(Warning::NoEffect(text.to_string()));
    }

    given.ignored.extend(flags.iter().map(|(name, value)| Mention::of_flag(name, value)));
    for (variable, value) in variables.iter().filter(|(name, _)| name.starts_with("ETCD_")) {
        given.ignored.push(Mention::of_variable(variable, value, Reason::BesideFile));
    }
}

/// Parses a configuration file. Value syntax is checked here, ahead of `Config::new`, so that the
/// caller can attribute errors to the file.
fn parse_file(text: &str) -> Result<ExplicitFlags, ConfigError> {
    let given = yaml::parse(text)?;
    raw::parse(given.values.clone()).map_err(SettingError::Flag)?;
    Ok(given)
}

impl Config {
    /// Applies defaults and validates all settings.
    ///
    /// # Errors
    ///
    /// Returns `ConfigError::Invalid` if a value is invalid or conflicts with another.
    pub fn new(given: ExplicitFlags) -> Result<Config, ConfigError> {
        let flags = raw::parse(given.values.clone()).map_err(SettingError::Flag)?;
        let mut config = flags.to_config(&given)?;
        config.log.has_explicit_format = given.values.contains_key("log-format");
        config.warnings.splice(0..0, given.warnings.iter().map(Warning::to_string));
        config.warn_about_plain_urls();
        config.check()?;
        Ok(config)
    }

    /// Whether a feature gate is set to true.
    pub fn has_gate(&self, name: &str) -> bool {
        self.feature_gates.get(name).copied().unwrap_or(false)
    }

    /// Advertises `host`, the default route's address, instead of `localhost` if the member listens
    /// on `0.0.0.0` (etcd, `UpdateDefaultClusterFromName`).
    pub fn advertise_host(&mut self, host: IpAddr) {
        if url::texts(&self.advertise_client_urls) == [CLIENT_URL]
            && let Some(url) = replace_wildcard(&self.listen_client_urls, host)
        {
            self.advertise_client_urls = vec![url];
        }

        if url::texts(&self.initial_advertise_peer_urls) != [PEER_URL] {
            return;
        }
        let Some(url) = replace_wildcard(&self.listen_peer_urls, host) else { return };
        let urls = vec![url];
        match &mut self.initial_cluster[..] {
            [(_, own)] if *own == [PEER_URL] => *own = url::texts(&urls),
            // The peers expect this member at `localhost`, so its URL must not change.
            all if all.iter().any(|(_, urls)| *urls == [PEER_URL]) => return,
            _ => {}
        }
        self.initial_advertise_peer_urls = urls;
    }

    /// Warns about listen URLs without TLS, on which the given TLS settings have no effect.
    fn warn_about_plain_urls(&mut self) {
        let clients = self.listen_client_urls.iter().chain(&self.listen_client_http_urls);
        self.warnings.extend(self.tls.clients.warnings(clients, "client"));
        self.warnings.extend(self.tls.members.warnings(self.listen_peer_urls.iter(), "peer"));
    }

    /// Rejects unusable URLs, invalid Raft timeouts, and conflicting membership or TLS settings.
    fn check(&self) -> Result<(), SettingError> {
        let bound = self.listen_peer_urls.iter().chain(&self.listen_client_urls);
        let more = self.listen_client_http_urls.iter().chain(&self.listen_metrics_urls);
        for url in bound.chain(more) {
            url.check_bindable()?;
        }
        let mut advertised =
            self.initial_advertise_peer_urls.iter().chain(&self.advertise_client_urls);
        if let Some(url) = advertised.find(|url| url.host.is_empty()) {
            return Err(SettingError::EmptyHost(url.text.clone()));
        }

        let heartbeat = self.heartbeat_ms;
        let election = self.election_ms;
        if heartbeat == 0 {
            return Err(SettingError::ZeroHeartbeat);
        }
        if election == 0 {
            return Err(SettingError::ZeroElection);
        }
        if heartbeat.saturating_mul(5) > election {
            return Err(SettingError::ElectionTooShort { election, heartbeat });
        }
        if election > ELECTION_MS_MAX {
            return Err(SettingError::ElectionTooLong(election));
        }

        self.automation.check(&self.flags, &self.initial_cluster)?;

        let clients = [&self.listen_client_urls[..], &self.listen_client_http_urls].concat();
        self.tls.check(&clients, &self.listen_peer_urls, &self.listen_metrics_urls)?;
        Ok(())
    }
}

/// If the first of `listen_urls` has the host `0.0.0.0`, returns it with `host` instead.
fn replace_wildcard(listen_urls: &[Url], host: IpAddr) -> Option<Url> {
    let first = listen_urls.first().filter(|url| url.host == "0.0.0.0")?;
    let scheme = if first.is_secure() { "https" } else { "http" };
    Url::parse(&format!("{scheme}://{}", SocketAddr::new(host, first.port))).ok()
}

impl Default for Config {
    /// The settings of a server that is started without any flags.
    fn default() -> Config {
        Config::new(ExplicitFlags::default()).expect("the defaults are valid")
    }
}

impl Flags {
    /// Interprets the flags whose values can't be used as they are.
    fn to_config(&self, given: &ExplicitFlags) -> Result<Config, SettingError> {
        self.check_no_proxy()?;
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
            cors: Origins::parse(&self.cors)?,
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
            tls,
            has_extensive_metrics: self.metrics == "extensive",
            data_dir: self.data_dir(),
            name: self.name.clone(),
            wal_dir: (!self.wal_dir.is_empty()).then(|| PathBuf::from(&self.wal_dir)),
            warnings,
        })
    }

    /// Returns the name of a discovery flag, if one is set. detcd does not support discovery, so
    /// such a member must not bootstrap a cluster. As in etcd, a member that already has data
    /// ignores the flag.
    pub fn discovery_flag(&self) -> Option<&'static str> {
        let discovery = [
            ("discovery", &self.discovery),
            ("discovery-srv", &self.discovery_srv),
            ("discovery-token", &self.discovery_token),
            ("discovery-endpoints", &self.discovery_endpoints),
        ];
        discovery.into_iter().find(|(_, value)| !value.is_empty()).map(|(flag, _)| flag)
    }

    fn check_no_proxy(&self) -> Result<(), SettingError> {
        // Ignoring the flag would turn a process intended as a proxy into a member.
        if ["on", "readonly"].contains(&self.proxy.as_str()) {
            return Err(SettingError::Proxy);
        }
        Ok(())
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        match self.data_dir.as_str() {
            "" => format!("{}.etcd", self.name.as_str()).into(),
            path => path.into(),
        }
    }

    fn initial_cluster(
        &self,
        advertised: &[Url],
    ) -> Result<Vec<(String, Vec<String>)>, ClusterError> {
        match self.initial_cluster.as_str() {
            // As in etcd, the default means a single-member cluster, whatever this member's name
            // and URLs.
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

    /// The minimum size of the disk reserve. Defaults to 0, so that the reserve can start small and
    /// grow with the data.
    fn reserve_bytes_min(&self, given: &ExplicitFlags) -> u64 {
        if given.has("disk-reserve-bytes") { self.disk_reserve_bytes } else { 0 }
    }

    fn max_concurrent_streams(&self) -> u32 {
        match self.max_concurrent_streams {
            0 => u32::MAX,
            streams => streams,
        }
    }

    fn memory_limit_bytes(&self) -> Result<Option<usize>, SettingError> {
        match self.memory_limit_bytes {
            0 => Ok(None),
            bytes @ MEMORY_BYTES_MIN.. => Ok(Some(bytes)),
            bytes => Err(SettingError::TooLittleMemory(bytes)),
        }
    }

    fn connection_threads(&self) -> Result<Option<usize>, SettingError> {
        let text = self.connection_threads.as_str();
        match text.parse::<usize>() {
            Ok(count) => Ok(Some(count.min(CONNECTION_THREADS_MAX))),
            Err(_) if text == "auto" => Ok(None),
            Err(_) => Err(SettingError::ConnectionThreads(text.to_string())),
        }
    }

    /// Warnings about settings that are allowed but not recommended.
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
        for (flag, list) in [
            ("client-cert-allowed-cn", &self.client_cert_allowed_cn),
            ("client-cert-allowed-hostname", &self.client_cert_allowed_hostname),
            ("peer-cert-allowed-cn", &self.peer_cert_allowed_cn),
            ("peer-cert-allowed-hostname", &self.peer_cert_allowed_hostname),
            ("host-whitelist", &self.host_whitelist),
        ] {
            if raw::is_blank(list) {
                let advice = "list the allowed names, or remove the setting";
                warnings.push(format!("--{flag} is empty, so it rejects every name: {advice}"));
            }
        }
        if self.unsafe_no_fsync {
            let text = "--unsafe-no-fsync is set: a power failure can lose or corrupt all data";
            warnings.push(text.to_string());
        }
        if let Some(flag) = self.discovery_flag() {
            warnings.push(format!("--{flag} is ignored, and can't bootstrap a new cluster"));
        }
        warnings
    }

    /// The keepalive ping interval and timeout. As in etcd, both revert to their defaults if either
    /// flag is 0 (`embed/etcd.go`).
    fn keepalive(&self) -> (Duration, Duration) {
        if self.grpc_keepalive_interval.is_zero() || self.grpc_keepalive_timeout.is_zero() {
            return KEEPALIVE;
        }
        (self.grpc_keepalive_interval.max(KEEPALIVE_MIN), self.grpc_keepalive_timeout)
    }

    /// As in etcd, a cost outside bcrypt's range means the default.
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

    /// Parses the auto-compaction settings. A bare number means hours, or revisions in `revision`
    /// mode. In that mode, a duration's nanosecond count is used as the number of revisions, as in
    /// etcd (`embed/etcd.go`, `parseCompactionRetention`).
    fn auto_compaction(&self) -> Result<AutoCompaction, SettingError> {
        let text = self.auto_compaction_retention.as_str();
        let number = if text.is_empty() { Some(0) } else { text.parse::<i64>().ok() };
        let number = number.filter(|number| *number >= 0);
        let duration =
            duration::parse(text).ok_or_else(|| SettingError::Retention(text.to_string()));

        match (self.auto_compaction_mode.as_str(), number) {
            ("periodic" | "revision", Some(0)) => Ok(AutoCompaction::Off),
            ("periodic", Some(hours)) => {
                let seconds = hours.unsigned_abs().saturating_mul(3600);
                Ok(AutoCompaction::Periodic(Duration::from_secs(seconds)))
            }
            ("revision", Some(revisions)) => Ok(AutoCompaction::Revisions(revisions)),
            ("periodic", None) => match duration? {
                Duration::ZERO => Ok(AutoCompaction::Off),
                period => Ok(AutoCompaction::Periodic(period)),
            },
            // etcd retains as many revisions as the duration has nanoseconds, so it never compacts.
            ("revision", None) => match duration? {
                Duration::ZERO => Ok(AutoCompaction::Off),
                _ => Err(SettingError::RetentionIsDuration(text.to_string())),
            },
            ("", _) => Err(SettingError::NoCompactionMode),
            (other, _) => Err(SettingError::UnknownCompactionMode(other.to_string())),
        }
    }
}

/// An invalid `--initial-cluster` value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClusterError {
    /// The peer URL of a member can't be parsed.
    #[error("--initial-cluster: {0}")]
    Url(UrlError),
    /// A peer URL is listed twice.
    #[error("--initial-cluster: {name} and {other} have the same URL, {url}")]
    SharedUrl {
        /// The name of one member with this URL.
        name: String,
        /// The name of the other member.
        other: String,
        /// The duplicated URL.
        url: String,
    },
}

/// Parses `name=url,name=url`. Repeating a name gives that member multiple URLs.
///
/// # Errors
///
/// Fails if a URL is invalid or is listed twice.
pub fn parse_cluster(text: &str) -> Result<Vec<(String, Vec<String>)>, ClusterError> {
    let mut members: BTreeMap<String, Vec<Url>> = BTreeMap::new();
    for part in text.split(',').filter(|part| !part.is_empty()) {
        let (name, url) = part.split_once('=').unwrap_or((part, ""));
        let url = Url::parse(url).map_err(ClusterError::Url)?;
        members.entry(name.trim().to_string()).or_default().push(url);
    }

    let mut owners: BTreeMap<String, String> = BTreeMap::new();
    for (name, urls) in &members {
        for url in urls {
            if let Some(other) = owners.insert(url.text.clone(), name.clone()) {
                return Err(ClusterError::SharedUrl {
                    name: name.clone(),
                    other,
                    url: url.text.clone(),
                });
            }
        }
    }

    for urls in members.values_mut() {
        urls.sort();
    }
    Ok(members.into_iter().map(|(name, urls)| (name, url::texts(&urls))).collect())
}

#[cfg(test)]
mod tests;
