//! The options of a simulated cluster. They are generated from a seed, printed with every plan, and
//! can be edited.

use SettingsSource::{File, Flags, Variables};
use serde::{Deserialize, Serialize};
use sim_machine::random::SimRng;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The clock rates, in thousandths of the true rate, that count as normal drift and not as a fault.
pub const NORMAL_CLOCK_RATES: RangeInclusive<u64> = 900..=1100;

/// The highest `pending_max` of a plan that lowers this limit.
const FEW_PENDING_MAX: u64 = 100;

/// The mode of a run: which faults are injected and what must hold at the end. See
/// `docs/internals/simulation-reference.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// Any faults, with any number of members down. No response may ever be wrong.
    Safety,
    /// At the end only a quorum is healed, and all other faults stay. The quorum must work.
    Liveness,
    /// Disks and links are persistently degraded. The cluster must serve whenever possible.
    Availability,
    /// Only crashes, and corrupted or rolled-back disks.
    CrashAndCorrupt,
}

/// The scale of a generated plan, which determines its cost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Size {
    /// A few seconds, few clients and faults, and one post-heal check. Cluster sizes are realistic:
    /// mostly three members, often one, sometimes five. Most bugs show in the first few runs that
    /// reach them, so many small runs find more than few large ones.
    #[default]
    Small,
    /// Up to twenty seconds, often five members, dozens of faults, and several checks. The deep
    /// search runs these.
    Large,
}

impl Mode {
    pub const ALL: [Mode; 4] =
        [Mode::Safety, Mode::Liveness, Mode::Availability, Mode::CrashAndCorrupt];

    pub fn name(self) -> &'static str {
        match self {
            Mode::Safety => "safety",
            Mode::Liveness => "liveness",
            Mode::Availability => "availability",
            Mode::CrashAndCorrupt => "crash-and-corrupt",
        }
    }

    /// The smallest cluster for which this mode can generate a plan.
    pub fn members_min(self) -> usize {
        match self {
            Mode::Safety | Mode::CrashAndCorrupt => 1,
            Mode::Availability => 2,
            Mode::Liveness => 3,
        }
    }

    /// Picks the mode of a seed, if the caller did not choose one.
    pub fn generate(seed: u64, size: Size) -> Mode {
        // The weights are in the order of `Mode::ALL`.
        let weights = match size {
            Size::Small => [445, 65, 415, 75],
            Size::Large => [500, 150, 150, 200],
        };
        Mode::ALL[SimRng::new(seed, "mode").weighted(&weights)]
    }
}

/// The cluster configuration and environment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    pub members: usize,
    pub heartbeat_ms: u64,
    pub election_ms: u64,
    pub wal_segment_bytes: u64,
    /// Whether the log has its own directory, outside of the data directory.
    pub separate_wal_dir: bool,
    /// Whether members start as kubeadm starts them: with `InitialCorruptCheck`.
    pub kubeadm: bool,
    /// The number of entries that are applied between two checkpoints.
    pub checkpoint_entries: u64,
    pub checkpoints: Checkpoints,
    /// Minimum and maximum one-way message latency.
    pub latency_us: (u64, u64),
    /// Minimum and maximum fsync latency.
    pub fsync_us: (u64, u64),
    /// Probability that a read misses the page cache.
    pub cold_reads_per_mille: u64,
    pub disks: Disks,
    /// The capacity of a watch stream's queue, in revisions.
    pub watch_queue: usize,
    /// Maximum number of changes per batch for lagging watchers.
    pub catch_up_changes: usize,
    /// Maximum number of keys that a member accesses before releasing the state lock.
    pub apply_step_keys: usize,
    /// The simulated time that a member needs to visit one record of its state, in nanoseconds. The
    /// release build needs about 100 ns. Higher values make the small state of a run as slow as a
    /// large one.
    pub record_ns: u64,
    /// How many members begin with an older build, and the feature version of that build.
    pub old_members: usize,
    pub old_feature_version: u32,
    /// Maximum number of pending requests per member.
    pub pending_max: usize,
    pub backups: Backups,
    /// The rate of each member's clock, in thousandths of the true rate.
    pub clock_rates: Vec<u64>,
    /// The quota of each member in bytes. If the list is empty, no member has a quota.
    pub quotas: Vec<i64>,
    /// How long automatic compaction keeps history; 0 means forever.
    pub auto_compaction_ms: u64,
    /// How often a leader saves the remaining time of long leases.
    pub lease_checkpoint_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_names: Option<HostNames>,
    pub transport: Transport,
    /// Whether the initial members open their peer ports at the same instant. Each then waits an
    /// election timeout for the others, which do not serve yet, to say whether a cluster exists.
    /// Otherwise a member refuses connections until it first serves, as if it were started later.
    pub starts_together: bool,
    pub wire: Wire,
    pub source: SettingsSource,
    /// Additional flags for all members, by name.
    pub flags: BTreeMap<String, String>,
    /// Further limits that have no flag, by name (`settings.rs`).
    pub limits: BTreeMap<String, u64>,
    pub thresholds: Thresholds,
}

impl Default for Options {
    /// The defaults of a plan file: three members with the production settings, on a fast LAN.
    fn default() -> Options {
        Options {
            latency_us: (200, 900),
            fsync_us: (300, 2_000),
            starts_together: false,
            ..Options::production(3)
        }
    }
}

/// What kind of disks and file systems the members have. `DiskFaults` explains the fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Disks {
    pub sector_bytes: u64,
    pub copy_on_write: bool,
    pub writes_whole_blocks: bool,
    pub reclaim_delay_ms: u64,
    pub metadata_latency_us: u64,
}

impl Default for Disks {
    fn default() -> Disks {
        Disks {
            sector_bytes: detcd_env::SECTOR_BYTES,
            copy_on_write: false,
            writes_whole_blocks: false,
            reclaim_delay_ms: 0,
            metadata_latency_us: 0,
        }
    }
}

impl Disks {
    /// Generates the properties of the members' disks. Probabilities are per mille.
    fn generate(seed: u64) -> Disks {
        let mut rng = SimRng::new(seed, "options/disks");
        Disks {
            sector_bytes: *rng.pick(&[detcd_env::SECTOR_BYTES, 4096]),
            copy_on_write: rng.chance(400),
            writes_whole_blocks: rng.chance(700),
            reclaim_delay_ms: if rng.chance(500) { rng.log_between(1, 2_000) } else { 0 },
            metadata_latency_us: if rng.chance(300) { rng.log_between(10, 1_000) } else { 0 },
        }
    }
}

/// How members exchange messages. Clients always use simulated TCP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Transport {
    /// HTTP/2 over simulated TCP, as in production.
    #[default]
    Http2,
    /// madsim's version of tonic passes messages as values. It has no backpressure, cannot delay a
    /// single link, and lets a handler run on after its caller has gone.
    MadsimTonic,
}

impl Transport {
    fn generate(seed: u64) -> Transport {
        let is_tonic = SimRng::new(seed, "options/transport").chance(60);
        if is_tonic { Transport::MadsimTonic } else { Transport::Http2 }
    }
}

/// How sockets behave.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Wire {
    /// The size of a socket's buffer. When it is full, a write is short or waits.
    pub buffer_bytes: usize,
    /// The share of reads that return only a part of the available bytes.
    pub short_reads_per_mille: u64,
    /// The share of reads that are delayed by some milliseconds.
    pub stalls_per_mille: u64,
    /// The share of clients that use the JSON gateway.
    pub json_per_mille: u64,
}

impl Default for Wire {
    fn default() -> Wire {
        Wire {
            buffer_bytes: 1 << 20,
            short_reads_per_mille: 0,
            stalls_per_mille: 0,
            json_per_mille: 0,
        }
    }
}

impl Wire {
    /// Picks small buffers, short reads and stalls for 30% of the seeds.
    fn generate(seed: u64) -> Wire {
        let mut rng = SimRng::new(seed, "options/wire");
        if !rng.chance(300) {
            return Wire::default();
        }

        Wire {
            buffer_bytes: rng.log_between(4 << 10, 1 << 20) as usize,
            short_reads_per_mille: *rng.pick(&[0, 20, 300]),
            stalls_per_mille: *rng.pick(&[0, 0, 5, 50]),
            json_per_mille: *rng.pick(&[0, 200, 500]),
        }
    }
}

/// Where a member finds its settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SettingsSource {
    #[default]
    Flags,
    Variables,
    File,
}

/// Which of the server's thresholds are lowered, and how far. The trace ends with their values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Thresholds {
    pub seed: u64,
    pub lowered_per_mille: u64,
    /// A lowered threshold is at most `spread` times its minimum.
    pub spread: u64,
    /// Whether thresholds that delay or reject requests may also be lowered. This slows a healthy
    /// cluster, so it only suits plans without latency checks.
    pub may_throttle: bool,
    /// Whether timeouts (thresholds named `*-ms`) are lowered, so that short faults outlast them.
    pub short_timeouts: bool,
}

/// The last version without negative lease IDs, which are the newest operation.
fn default_old_feature_version() -> u32 {
    5
}

/// DNS and address faults, for runs in which each initial member has two peer URLs with host names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HostNames {
    /// The time that each lookup takes.
    pub lookup_ms: u64,
    /// The start and the end of a period in which lookups fail.
    pub outage_ms: (u64, u64),
    /// The time from which one of each member's two URLs drops all data.
    pub blackhole_at_ms: u64,
}

impl HostNames {
    /// Decides whether a run uses host names, and their faults. Most lookups take longer than an
    /// election timeout.
    pub fn generate(seed: u64, mode: Mode, election_ms: u64, run_ms: u64) -> Option<HostNames> {
        let mut rng = SimRng::new(seed, "options/host-names");
        if !matches!(mode, Mode::Safety | Mode::Liveness) || !rng.chance(150) {
            return None;
        }

        let outage_at_ms = rng.below(run_ms / 2);
        Some(HostNames {
            lookup_ms: rng.between(election_ms / 2, 2 * election_ms),
            outage_ms: (outage_at_ms, outage_at_ms + rng.below(run_ms * 3 / 10)),
            blackhole_at_ms: rng.below(run_ms * 3 / 5),
        })
    }
}

/// How a member reads its state for a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Backups {
    /// The number of records read per step. Other tasks run between steps.
    pub chunk_records: usize,
    pub piece_bytes: usize,
}

impl Default for Backups {
    /// The production defaults.
    fn default() -> Backups {
        Backups { chunk_records: 512, piece_bytes: 32 << 10 }
    }
}

impl Backups {
    /// Picks small chunks, because the state of a run is small.
    fn generate(seed: u64) -> Backups {
        let mut rng = SimRng::new(seed, "options/backups");
        Backups {
            chunk_records: rng.log_between(1, 128) as usize,
            piece_bytes: rng.log_between(512, 32 << 10) as usize,
        }
    }
}

/// Settings for checkpoint frequency, retention of log entries and values, and snapshot transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Checkpoints {
    /// A checkpoint is due after this many bytes of entries, even if there are few entries.
    pub log_bytes: u64,
    /// How many log entries from before a checkpoint stay in memory for lagging followers.
    /// `keep_bytes` limits their total size.
    pub keep_entries: u64,
    pub keep_bytes: u64,
    /// The memory limit for resident values that are also stored on disk.
    pub resident_bytes: u64,
    /// The size of one piece when a checkpoint is sent to another member.
    pub piece_bytes: usize,
    /// The speed of the scrub, and the shortest time from the start of one scrub to the next.
    pub scrub_bytes_per_second: u64,
    pub scrub_interval_ms: u64,
}

impl Default for Checkpoints {
    /// The production defaults.
    fn default() -> Checkpoints {
        let flags = detcd_config::flags::Flags::default();
        Checkpoints {
            log_bytes: 64 << 20,
            keep_entries: flags.snapshot_catchup_entries,
            keep_bytes: 32 << 20,
            resident_bytes: flags.resident_bytes,
            piece_bytes: 512 << 10,
            scrub_bytes_per_second: flags.scrub_bytes_per_second,
            scrub_interval_ms: 60_000,
        }
    }
}

impl Checkpoints {
    /// Generates the checkpoint settings from wide ranges, in which small values are common.
    fn generate(seed: u64) -> Checkpoints {
        let mut rng = SimRng::new(seed, "options/checkpoints");
        let mut scrub = SimRng::new(seed, "options/scrub");
        Checkpoints {
            log_bytes: rng.log_between(1 << 10, 64 << 20),
            // Subtracting 1 makes 0 possible on a logarithmic scale.
            keep_entries: rng.log_between(1, 10_000) - 1,
            keep_bytes: rng.log_between(256, 32 << 20),
            resident_bytes: if rng.chance(300) { 0 } else { rng.log_between(64, 1 << 20) },
            piece_bytes: rng.log_between(128, 128 << 10) as usize,
            scrub_bytes_per_second: scrub.log_between(1 << 10, 1 << 20),
            scrub_interval_ms: scrub.log_between(200, 60_000),
        }
    }
}

/// The server's default. It is repeated here so that plans do not depend on the server's crates,
/// and a test in `sim/settings` compares the two.
fn default_lease_checkpoints() -> u64 {
    300_000
}

fn default_pending_max() -> usize {
    20_000
}

impl Options {
    /// Whether the members have a memory limit so low that one greedy client can reach it.
    pub fn has_low_memory_limit(&self) -> bool {
        self.limits.contains_key("memory_bytes") || self.flags.contains_key("memory-limit-bytes")
    }

    /// Whether members communicate over TCP.
    pub fn uses_tcp(&self) -> bool {
        self.transport == Transport::Http2
    }

    /// The value of a numeric flag.
    pub fn number(&self, flag: &str, default: u64) -> u64 {
        self.flags.get(flag).and_then(|text| text.parse().ok()).unwrap_or(default)
    }

    /// A member's clock rate, in thousandths of the true rate. Members added later have no drift.
    pub fn clock_rate(&self, member: usize) -> u64 {
        self.clock_rates.get(member).copied().unwrap_or(1000)
    }

    /// Changes the number of initial members. All of them then run the current build.
    pub fn set_members(&mut self, members: usize) {
        self.members = members;
        self.old_members = 0;
        self.clock_rates.resize(members, 1000);
        if let Some(&quota) = self.quotas.first() {
            self.quotas.resize(members, quota);
        }
    }

    /// Replaces the generated cluster size with the user's choice, if there is one.
    pub(crate) fn choose_members(&mut self, members: Option<usize>) {
        let Some(members) = members else { return };
        let begins_old = self.old_members > 0;
        self.set_members(members);
        if begins_old {
            self.old_members = members;
        }
    }

    /// Sets extreme values that make rare code paths common: frequent checkpoints, no log kept for
    /// lagging followers, no values in memory, and the smallest batches.
    pub(crate) fn use_extreme_values(&mut self) {
        self.checkpoint_entries = 10;
        self.checkpoints.keep_entries = 0;
        self.checkpoints.resident_bytes = 0;
        self.apply_step_keys = 1;
        self.catch_up_changes = 1;
        self.backups.chunk_records = 1;
        self.wal_segment_bytes = self.wal_segment_bytes.min(4 << 10);
        self.thresholds = Thresholds { lowered_per_mille: 1000, spread: 1, ..self.thresholds };
    }

    /// Applies the settings from kubeadm's manifest, with production defaults for the rest.
    pub(crate) fn use_kubeadm_settings(&mut self) {
        let flags = [("listen-metrics-urls", "http://0.0.0.0:2384"), ("max-learners", "1")];
        *self = Options {
            kubeadm: true,
            flags: flags.map(|(name, value)| (name.into(), value.into())).into(),
            wire: self.wire,
            starts_together: self.starts_together,
            // Keep the short timeouts: with the production ones, a run has time for few elections.
            heartbeat_ms: self.heartbeat_ms,
            election_ms: self.election_ms,
            clock_rates: self.clock_rates.clone(),
            disks: self.disks,
            ..Options::production(self.members)
        };
    }

    /// Production defaults, with typical disks and network. A test in `sim/settings` compares them
    /// with the server's.
    pub fn production(members: usize) -> Options {
        Options {
            members,
            heartbeat_ms: 100,
            election_ms: 1_000,
            wal_segment_bytes: 1 << 20,
            separate_wal_dir: false,
            kubeadm: false,
            checkpoint_entries: 10_000,
            checkpoints: Checkpoints::default(),
            latency_us: (200, 2_000),
            fsync_us: (100, 3_000),
            cold_reads_per_mille: 0,
            disks: Disks::default(),
            watch_queue: 1_024,
            catch_up_changes: 250,
            apply_step_keys: 4_096,
            record_ns: 0,
            old_members: 0,
            pending_max: default_pending_max(),
            backups: Backups::default(),
            clock_rates: Vec::new(),
            quotas: Vec::new(),
            auto_compaction_ms: 0,
            lease_checkpoint_ms: default_lease_checkpoints(),
            host_names: None,
            old_feature_version: default_old_feature_version(),
            transport: Transport::Http2,
            starts_together: true,
            wire: Wire::default(),
            source: SettingsSource::Flags,
            flags: BTreeMap::new(),
            limits: BTreeMap::new(),
            thresholds: Thresholds::default(),
        }
    }

    /// Generates the cluster's size, timing and limits from a seed. Probabilities are per mille.
    pub fn generate(seed: u64, mode: Mode, size: Size) -> Options {
        let mut rng = SimRng::new(seed, "options");
        let members = generate_members(&mut rng, mode, size);

        // A run of a few seconds needs short elections.
        let is_short = size == Size::Small || mode == Mode::CrashAndCorrupt;
        let heartbeat_ms = rng.log_between(20, if is_short { 50 } else { 150 });
        let election_ms = heartbeat_ms * rng.between(5, 12);

        let segment_pages = rng.log_between(4 << 10, 1 << 20) / 4096;
        let wal_segment_bytes = generate_small_segments(seed).unwrap_or(segment_pages * 4096);
        let checkpoint_entries = rng.log_between(5, 10_000);

        let latency_us_max = if rng.chance(200) { 20_000 } else { 3_000 };
        let latency_us = (rng.between(50, 500), rng.between(600, latency_us_max));
        let fsync_us = (rng.log_between(50, 1_000), rng.log_between(1_001, 8_000));
        let skewed = rng.chance(500);
        let clock_rates =
            (0..members).map(|_| if skewed { rng.between(900, 1100) } else { 1000 }).collect();

        // Each remaining option has its own random stream, so a new one does not change the others.
        let watch_queue = SimRng::new(seed, "options/watch").log_between(1, 1_024) as usize;
        Options {
            watch_queue,
            catch_up_changes: SimRng::new(seed, "options/catch-up").log_between(1, 1_000) as usize,
            apply_step_keys: SimRng::new(seed, "options/apply-step").log_between(1, 4_096) as usize,
            record_ns: generate_record_ns(seed),
            old_members: generate_old_members(seed, mode, members),
            pending_max: generate_pending_max(seed, mode),
            members,
            heartbeat_ms,
            election_ms,
            wal_segment_bytes,
            separate_wal_dir: SimRng::new(seed, "options/wal-dir").chance(250),
            kubeadm: SimRng::new(seed, "options/kubeadm").chance(300),
            checkpoint_entries,
            checkpoints: Checkpoints::generate(seed),
            backups: Backups::generate(seed),
            latency_us,
            fsync_us,
            cold_reads_per_mille: generate_cold_reads(seed),
            disks: Disks::generate(seed),
            clock_rates,
            quotas: generate_quotas(seed, members),
            auto_compaction_ms: generate_auto_compaction(seed),
            lease_checkpoint_ms: generate_lease_checkpoints(seed),
            transport: Transport::generate(seed),
            starts_together: SimRng::new(seed, "options/start").chance(150),
            wire: Wire::generate(seed),
            source: *SimRng::new(seed, "options/source").pick(&[Flags, Flags, Variables, File]),
            thresholds: Thresholds {
                seed,
                lowered_per_mille: *SimRng::new(seed, "options/thresholds").pick(&[0, 100, 500]),
                spread: 32,
                may_throttle: false,
                short_timeouts: false,
            },
            ..Options::production(members)
        }
    }
}

/// Picks the number of initial members: 1, 3 or 5, and even sizes too in `availability` mode.
fn generate_members(rng: &mut SimRng, mode: Mode, size: Size) -> usize {
    // The modes that keep a quorum healthy while other members fail need at least three.
    let weights = match (size, mode) {
        (Size::Small, Mode::Safety | Mode::CrashAndCorrupt) => [24, 66, 10],
        (Size::Small, Mode::Liveness) => [0, 85, 15],
        // These weights are for 2, 3, 4 and 5 members. All others are for 1, 3 and 5.
        (_, Mode::Availability) => return 2 + rng.weighted(&[4, 61, 18, 17]),
        (Size::Large, Mode::Safety) => [1, 4, 5],
        (Size::Large, Mode::CrashAndCorrupt) => [0, 1, 0],
        (Size::Large, Mode::Liveness) => [0, 1, 1],
    };
    [1, 3, 5][rng.weighted(&weights)]
}

/// In some runs the members have quotas, and in half of these runs the quotas differ. The smallest
/// quota has space for the tombstones of all keys, so deletes can help.
pub(crate) fn generate_quotas(seed: u64, members: usize) -> Vec<i64> {
    let mut rng = SimRng::new(seed, "options/quotas");
    if !rng.chance(250) {
        return Vec::new();
    }

    let common_quota = generate_quota(&mut rng);
    if SimRng::new(seed, "options/quotas differ").chance(500) {
        (0..members).map(|_| generate_quota(&mut rng)).collect()
    } else {
        vec![common_quota; members]
    }
}

fn generate_quota(rng: &mut SimRng) -> i64 {
    rng.log_between(16 << 10, 200 << 10) as i64
}

/// In some runs a WAL segment holds only a few batches. Then segments are deleted often, and little
/// of the log remains after a checkpoint.
fn generate_small_segments(seed: u64) -> Option<u64> {
    let mut rng = SimRng::new(seed, "options/small-segments");
    if rng.chance(150) { Some(rng.log_between(1 << 10, 4 << 10)) } else { None }
}

/// In half of the runs some reads miss the page cache.
fn generate_cold_reads(seed: u64) -> u64 {
    let mut rng = SimRng::new(seed, "options/cold-reads");
    if rng.chance(500) { rng.log_between(10, 1_000) } else { 0 }
}

/// In half of the runs, visiting a record in memory costs simulated time.
fn generate_record_ns(seed: u64) -> u64 {
    let mut rng = SimRng::new(seed, "options/record-ns");
    if rng.chance(500) { rng.log_between(100, 10_000) } else { 0 }
}

/// In some runs the limit of pending requests is so low that a burst exceeds it.
fn generate_pending_max(seed: u64, mode: Mode) -> usize {
    let mut rng = SimRng::new(seed, "options/pending-max");
    let has_bursts = matches!(mode, Mode::Safety | Mode::Liveness);
    if has_bursts && rng.chance(500) {
        rng.log_between(16, FEW_PENDING_MAX) as usize
    } else {
        default_pending_max()
    }
}

/// Picks the retention of automatic compaction in milliseconds. It is 0 (off) in 75% of the runs.
fn generate_auto_compaction(seed: u64) -> u64 {
    let mut rng = SimRng::new(seed, "options/auto-compaction");
    if rng.chance(250) { rng.log_between(500, 8_000) } else { 0 }
}

/// Picks the lease checkpoint interval. In most runs, it is short enough for the workload's leases
/// to be checkpointed.
fn generate_lease_checkpoints(seed: u64) -> u64 {
    let mut rng = SimRng::new(seed, "options/lease-checkpoints");
    if rng.chance(700) { rng.log_between(100, 2_000) } else { default_lease_checkpoints() }
}

/// Picks how many members begin with an older build: all in 10% of the runs whose mode has
/// upgrades, and otherwise none.
fn generate_old_members(seed: u64, mode: Mode, members: usize) -> usize {
    let mut rng = SimRng::new(seed, "options/old-members");
    let has_upgrades = matches!(mode, Mode::Safety | Mode::Liveness | Mode::CrashAndCorrupt);
    if has_upgrades && rng.chance(100) { members } else { 0 }
}
