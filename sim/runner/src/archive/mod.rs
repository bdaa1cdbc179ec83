//! Runs a continuous backup alongside the other clients, under the plan's faults and its own.
//!
//! The archiver is killed or duplicated, and the store fails and sometimes corrupts files.
//! Intervals are short enough to fit several base snapshots, merges and expirations into a few
//! seconds. These faults derive from the seed and are not in the plan. `restorer` reads the archive
//! concurrently.

mod restorer;
mod store;

use detcd_archive::{Archive, Archiver, Error, Event, Settings};
use detcd_client::Config;
use detcd_env::locks::Mutex;
use detcd_env::{Disk, MemDisk};
use futures::executor::block_on;
use sim_check::generator::PASSWORDS;
use sim_check::guarantee::Guarantee::ArchiveIsComplete;
use sim_cluster::members::cluster::Cluster;
use sim_cluster::network::addresses::client_address;
use sim_cluster::network::http;
use sim_cluster::owned::AbortOnDrop;
use sim_machine::clock::SimClock;
use sim_machine::random::SimRng;
use sim_machine::time::{Nanos, SECOND};
use sim_machine::timer::sleep;
use sim_scenario::internals::Assertions;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use store::SimStore;

/// The pause between two steps of the supervisor.
const STEP: Duration = Duration::from_millis(100);
/// The time limit for each call of the archiver.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(1);
/// The time in which an archiver must catch up once all faults are over.
const CATCH_UP_MAX: Nanos = 30 * SECOND;

/// An archiver's report that a revision can be restored.
#[derive(Clone, Copy, Debug)]
struct RestorableRevision {
    /// The archive generation. Other generations may also contain the revision.
    generation: i64,
    revision: i64,
    /// Until this time, retention must keep the revision.
    expires_at: Nanos,
}

/// A running archiver. Dropping it kills it.
struct Process {
    archiver: Archiver,
    task: AbortOnDrop,
}

/// What the tasks of a continuous backup share.
pub(super) struct Backup {
    cluster: Cluster,
    store: SimStore,
    settings: Settings,
    restorable_revisions: Mutex<Vec<RestorableRevision>>,
    has_faults: AtomicBool,
}

impl Backup {
    /// Starts the backup, if the plan has one. The run waits for its tasks as for other clients.
    pub(super) fn start(cluster: &Cluster) -> Option<Arc<Backup>> {
        // A value that is corrupted in a member's memory would be archived as it is.
        let plan = cluster.plan();
        if !plan.workload.archiver || plan.corrupts_memory() {
            return None;
        }

        let backup = Arc::new(Backup {
            cluster: cluster.clone(),
            store: SimStore::new(plan.seed),
            settings: generate_settings(plan.seed),
            restorable_revisions: Mutex::default(),
            has_faults: AtomicBool::new(true),
        });
        cluster.spawn_client(|caller| backup.clone().supervise(caller.rng));
        cluster.spawn_client(|caller| restorer::run(backup.clone(), caller.rng));
        Some(backup)
    }

    /// Ends the faults of the archiver and the store. The archive must then become complete.
    pub(super) fn end_faults(&self) {
        self.has_faults.store(false, Ordering::Relaxed);
        self.store.bucket().failures_per_mille = 0;
    }

    fn has_faults(&self) -> bool {
        self.has_faults.load(Ordering::Relaxed)
    }

    fn is_damaged(&self) -> bool {
        self.store.bucket().is_damaged
    }

    /// Keeps an archiver running and injects faults. Then waits until it has caught up.
    async fn supervise(self: Arc<Self>, mut rng: SimRng) {
        let event_log = self.cluster.event_log();
        let restarts_per_mille = *rng.pick(&[0, 30, 80]);
        let damages_per_mille = *rng.pick(&[0, 0, 0, 100]);
        let mut process = self.start_archiver(&mut rng);
        // Replaced archivers that keep running, and so compete with the current one for the
        // archive.
        let mut rivals = Vec::new();

        while self.has_faults() {
            if rng.chance(150) {
                self.store.bucket().failures_per_mille = *rng.pick(&[0, 0, 0, 30, 150, 1000]);
            }
            if rng.chance(damages_per_mille) {
                self.store.bucket().damage();
            }
            if rng.chance(restarts_per_mille) {
                let replaced = std::mem::replace(&mut process, self.start_archiver(&mut rng));
                if rng.chance(400) {
                    rivals.push(replaced);
                }
            }
            self.step(&mut process, &mut rng).await;
        }
        drop(rivals);

        // `None`, for an archive with nothing to restore yet, compares below any `Some`.
        let acknowledged = event_log.view().acknowledged_revision;
        let deadline = event_log.now() + CATCH_UP_MAX;
        while self.step(&mut process, &mut rng).await < Some(acknowledged) {
            if event_log.now() > deadline {
                let status = process.archiver.status();
                let text = format!("the archiver did not reach {acknowledged}: {status:?}");
                return event_log.fail(ArchiveIsComplete, text);
            }
        }
        drop(process);
        restorer::check_at_rest(&self).await;
    }

    /// Lets some time pass, and restarts an archiver that has exited, as systemd would. Records and
    /// returns the last revision that it reports as restorable, or `None` if it has no base
    /// snapshot.
    async fn step(&self, process: &mut Process, rng: &mut SimRng) -> Option<i64> {
        sleep(STEP).await;
        if process.task.0.is_finished() {
            *process = self.start_archiver(rng);
        }

        let status = process.archiver.status();
        status.base?;
        let generation = status.generation?.number;
        let revision = status.archived_revision;

        // A repeated report is not recorded again: the archiver may not know that it was replaced.
        let mut restorable_revisions = self.restorable_revisions.lock();
        if restorable_revisions
            .last()
            .is_none_or(|last| last.generation != generation || last.revision != revision)
        {
            // The revision may have been archived up to one step ago.
            let kept = self.settings.retention - STEP;
            let expires_at = self.cluster.event_log().now() + kept.as_nanos() as Nanos;
            restorable_revisions.push(RestorableRevision { generation, revision, expires_at });
        }
        Some(revision)
    }

    fn start_archiver(&self, rng: &mut SimRng) -> Process {
        let event_log = self.cluster.event_log().clone();
        event_log.line(format_args!("archiver starts"));

        let members = 0..self.cluster.slot_count();
        let mut endpoints: Vec<_> = members.map(|it| client_address(it).to_string()).collect();
        rng.shuffle(&mut endpoints);
        let config = Config {
            endpoints,
            user: "root".into(),
            password: PASSWORDS[0].into(),
            command_timeout: COMMAND_TIMEOUT,
            open_channel: Some(Arc::new(|address| {
                let channel = http::channel(address.parse().expect("an address"), None);
                Box::pin(async { Ok(channel) })
            })),
            ..Config::default()
        };

        // The archiver's wall clock shows the simulated time since the run began.
        let clock = Arc::new(SimClock::new(Duration::from_nanos(event_log.now())));
        let archive = self.archive(self.store.clone());
        let archiver = Archiver::new(archive, config, clock, self.settings.clone());

        let running = archiver.clone();
        let store = self.store.clone();
        let task = tokio::spawn(async move {
            match running.run().await {
                // An archiver may exit only if a rival has taken over, or the store was damaged.
                Err(Error::Superseded) => event_log.reach("archiver superseded"),
                Err(error) if error.is_corruption() && store.bucket().is_damaged => {}
                other => {
                    event_log.fail(ArchiveIsComplete, format!("the archiver exited: {other:?}"))
                }
            }
        });
        Process { archiver, task: AbortOnDrop(task) }
    }

    /// Opens the archive over this connection, with a private scratch disk.
    fn archive(&self, store: SimStore) -> Archive {
        let disk = Arc::new(MemDisk::new());
        let scratch_dir = PathBuf::from("/scratch");
        block_on(disk.create_dir_all(&scratch_dir)).expect("this disk has no faults");

        let cluster = self.cluster.clone();
        Archive {
            store: Arc::new(store),
            disk,
            scratch_dir,
            observer: Arc::new(move |event| observe(&cluster, &event)),
        }
    }
}

/// Puts an event into the trace, and checks that a new generation has a cause.
fn observe(cluster: &Cluster, event: &Event<'_>) {
    let event_log = cluster.event_log();
    match event {
        Event::Progress { .. } => return,
        Event::Expired(_) => event_log.reach("archive expired files"),
        Event::GenerationEnded(Error::Compacted(_)) => event_log.reach("archive has a gap"),
        Event::GenerationEnded(Error::Unverifiable(_)) => {}
        Event::GenerationEnded(error) if !error.is_corruption() => {
            event_log.fail(ArchiveIsComplete, format!("a generation ended unexpectedly: {error}"));
        }
        Event::Failed(error) => return event_log.line(format_args!("archiver fails: {error}")),
        _ => {}
    }
    event_log.line(format_args!("archiver: {event:?}"));
}

/// Random archiver settings, with intervals scaled down to a run of a few seconds.
fn generate_settings(seed: u64) -> Settings {
    let mut rng = SimRng::new(seed, "archive/settings");
    let poll_interval = Duration::from_millis(rng.between(60, 200));
    Settings {
        poll_interval,
        idle_interval: Duration::from_millis(400),
        maintenance_interval: Duration::from_millis(rng.between(100, 500)),
        base_interval: Duration::from_millis(rng.log_between(500, 8_000)),
        base_interval_min: Duration::from_millis(400),
        retention: Duration::from_millis(rng.log_between(700, 6_000)),
        hash_delay: Duration::from_millis(100),
        stall_timeout: Duration::from_secs(2),
        first_bytes_timeout: Duration::from_secs(2),
        retry_pause: Duration::from_millis(60),
        file_bytes: rng.log_between(8 << 10, 256 << 10) as usize,
        flush_interval: poll_interval * *rng.pick(&[1, 1, 1, 3]),
        merge_counts: [2, 8, 16],
        ..Settings::default()
    }
}
