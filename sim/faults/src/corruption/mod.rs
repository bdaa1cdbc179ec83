//! Faults that corrupt files or memory. `bit_rot` and `wal` know which places may be corrupted, and
//! `repairs` notices when a member has recovered.

pub mod bit_rot;
pub(crate) mod memory;
pub mod repairs;
pub mod wal;

use crate::{disks, ms, sleep_ms};
use bit_rot::MisdirectedWrite;
use detcd_proto::etcdserverpb::PutRequest;
use detcd_timeline::record::EventKind;
use sim_check::history::calls::Request;
use sim_check::observation::Observation;
use sim_cluster::members::cluster::Cluster;
use sim_cluster::members::waiting::wait_until;
use sim_cluster::probes::values;
use sim_machine::disk::errors::{Errno, ErrorRule, Syscall};
use sim_machine::random::SimRng;
use sim_plan::fault::{Action, Damage, Fault};
use sim_plan::faults_of;
use std::ops::Range;
use wal::Place;

/// Executes an action whose fault corrupts files or memory.
pub(crate) async fn execute(cluster: &Cluster, action: &Action) {
    match &action.fault {
        Fault::CorruptDataFile { target, damage } => {
            let member = cluster.resolve(*target);
            let place = bit_rot::corrupt_checkpoint(
                cluster,
                member,
                *damage,
                &mut corruption_rng(cluster, action),
            );
            trace_damage(cluster, member, place);
        }
        Fault::CorruptStoredValue { target, within_ms } => {
            damage_value(cluster, action, cluster.resolve(*target), *within_ms).await;
        }
        Fault::CorruptIncomingSnapshot { target, within_ms, down_ms } => {
            let member = cluster.resolve(*target);
            damage_incoming_snapshot(cluster, action, member, *within_ms, *down_ms).await;
        }
        Fault::CorruptOutgoingSnapshot { target, within_ms } => {
            let member = cluster.resolve(*target);
            let mut rng = corruption_rng(cluster, action);
            let place =
                bit_rot::corrupt_outgoing_snapshot(cluster, member, ms(*within_ms), &mut rng).await;
            if place.is_some() {
                cluster.event_log().reach("outgoing snapshot corrupted");
            }
            trace_damage(cluster, member, place);
        }
        Fault::CorruptCheckpoints { target, down_ms, .. } => {
            damage_checkpoints(cluster, action, cluster.resolve(*target), *down_ms).await;
        }
        Fault::CorruptAfterWalRelease { target, within_ms, down_ms } => {
            let member = cluster.resolve(*target);
            // Right after a release, the WAL can't replace the checkpoints. They are damaged even
            // if the wait times out.
            if bit_rot::wait_for_log_release(cluster, member, ms(*within_ms)).await {
                cluster.event_log().reach("checkpoints lost after WAL segment deletion");
            }
            damage_checkpoints(cluster, action, member, *down_ms).await;
        }
        Fault::MisdirectedWrite { target, down_ms } => {
            misdirect_write(cluster, action, cluster.resolve(*target), *down_ms).await;
        }
        Fault::BitRot { target, down_ms } => {
            flip_wal_bit(cluster, action, cluster.resolve(*target), *down_ms).await;
        }
        Fault::ReadError { target, per_mille, down_ms } => {
            fail_reads_at_start(cluster, cluster.resolve(*target), *per_mille, *down_ms).await;
        }
        Fault::FailingReads { target, path, skip, count, for_ms } => {
            let failing = *skip..skip.saturating_add(*count);
            fail_reads(cluster, cluster.resolve(*target), path, failing, *for_ms).await;
        }
        Fault::CorruptWal { target, down_ms } => {
            damage_log(cluster, action, cluster.resolve(*target), *down_ms).await;
        }
        Fault::CorruptMemory { .. } => memory::corrupt(cluster, &action.fault).await,
        Fault::Rollback { target } => copy_disk(cluster, cluster.resolve(*target)),
        faults_of!(
            Partition Network Crash Pause SlowSteps SlowDisk DiskError Clock Membership Operation
            Overload Instance DataLoss Kubernetes
        ) => unreachable!("{action:?} is of another kind"),
    }
}

/// Saves a copy of a member's disk, to which the rollback check goes back after healing. A member
/// that has not come up yet gets no copy.
fn copy_disk(cluster: &Cluster, member: usize) {
    let has_started = cluster.state(member).has_started;
    cluster.state(member).copy = has_started.then(|| cluster.disk(member).durable_image());
    cluster.event_log().observe(Observation::DiskCopied { member });
}

/// Flips a bit in the next snapshot that `member` receives.
async fn damage_incoming_snapshot(
    cluster: &Cluster,
    action: &Action,
    member: usize,
    within_ms: u64,
    down_ms: Option<u64>,
) {
    // Destroying the member's own checkpoints makes it likely to need a snapshot.
    if let Some(down_ms) = down_ms {
        damage_checkpoints(cluster, action, member, down_ms).await;
    }

    let mut rng = corruption_rng(cluster, action);
    let place = bit_rot::corrupt_incoming_snapshot(cluster, member, ms(within_ms), &mut rng).await;
    if place.is_some() {
        cluster.event_log().reach("incoming snapshot corrupted");
    }
    trace_damage(cluster, member, place);
}

/// Flips a bit in the log of `member`, and damages its hint files, during a power cut of `down_ms`.
async fn flip_wal_bit(cluster: &Cluster, action: &Action, member: usize, down_ms: u64) {
    let _down = cluster.hold_down(member, /* power_cut */ true);
    let mut rng = corruption_rng(cluster, action);
    let place =
        wal::damage_detectably(cluster, member, || wal::flip_wal_bit(cluster, member, &mut rng));
    trace_damage(cluster, member, place);
    bit_rot::corrupt_hint_files(cluster, member, &mut rng);
    sleep_ms(down_ms).await;
}

/// Cuts the power of `member`, and restarts it after `down_ms`. Some of its reads fail until that
/// start has succeeded or failed.
async fn fail_reads_at_start(cluster: &Cluster, member: usize, per_mille: u64, down_ms: u64) {
    let down = cluster.hold_down(member, /* power_cut */ true);
    sleep_ms(down_ms).await;

    let boots = cluster.boots(member);
    cluster.mark_damaged(member);
    let _failing = disks::set(cluster, member, |disk| &mut disk.read_error_per_mille, per_mille);
    drop(down);

    wait_until(cluster, cluster.phase_end(), ms(1), || {
        let has_ended =
            cluster.server(member).is_some() || cluster.machine(member).exit().is_some();
        cluster.boots(member) > boots && has_ended
    })
    .await;
}

/// Fails some reads of a running member, which may then repair files that are intact.
async fn fail_reads(
    cluster: &Cluster,
    member: usize,
    path: &str,
    failing: Range<u64>,
    for_ms: u64,
) {
    cluster.mark_damaged(member);
    let path_part = path.to_string();
    let rule = ErrorRule { syscall: Syscall::Read, errno: Errno::Eio, path_part, failing };
    let errors = cluster.disk(member).inject_errors(rule);

    sleep_ms(for_ms).await;
    if errors.has_fired() {
        cluster.event_log().reach("read failed on a running member");
    }
}

/// Cuts the power of `member`, moves some sectors on its disk, and restarts it after `down_ms`.
async fn misdirect_write(cluster: &Cluster, action: &Action, member: usize, down_ms: u64) {
    let _down = cluster.hold_down(member, /* power_cut */ true);

    let mut rng = corruption_rng(cluster, action);
    let moved =
        wal::damage_detectably(cluster, member, || bit_rot::misdirect(cluster, member, &mut rng));
    if let Some(MisdirectedWrite { from, to }) = moved {
        cluster.event_log().line(format_args!(
            "m{member}: {} of {} is at {} of {}",
            from.offset,
            from.path.display(),
            to.offset,
            to.path.display()
        ));
        cluster.event_log().reach("write misdirected");
    }

    sleep_ms(down_ms).await;
}

/// Damages the log of `member` during a power cut of `down_ms`, or with `None` while it runs.
async fn damage_log(cluster: &Cluster, action: &Action, member: usize, down_ms: Option<u64>) {
    let mut rng = corruption_rng(cluster, action);
    let is_down = down_ms.is_some();
    let _down = is_down.then(|| cluster.hold_down(member, /* power_cut */ true));
    let description = if is_down {
        wal::damage_detectably(cluster, member, || {
            wal::damage_log(cluster, member, is_down, &mut rng)
        })
    } else {
        wal::damage_log(cluster, member, is_down, &mut rng)
    };
    if let Some(description) = description {
        cluster.event_log().line(format_args!("m{member} has {description}"));
    }

    if let Some(down_ms) = down_ms {
        sleep_ms(down_ms).await;
    }
}

/// Flips a bit in a value that `member` has only on disk, and makes the member read that value.
async fn damage_value(cluster: &Cluster, action: &Action, member: usize, within_ms: u64) {
    let mut cold = values::cold_within(cluster, member, ms(within_ms)).await;
    let mut rng = corruption_rng(cluster, action);
    if cold.is_empty() {
        return;
    }
    let damaged = rng.pick(&cold).location;
    trace_damage(cluster, member, bit_rot::corrupt_value(cluster, member, damaged, &mut rng));

    // Overwrite the damaged value and its neighbors with `prev_kv`. The member then finds the
    // damage in the middle of applying a write, which it can't reject.
    cold.retain(|value| value.location.file == damaged.file);
    cold.sort_by_key(|value| value.location.offset.abs_diff(damaged.offset));
    cluster.spawn_client(|mut caller| async move {
        for value in cold.into_iter().take(6) {
            let key = value.key.into();
            let put = PutRequest {
                key,
                value: caller.generator.value(),
                prev_kv: true,
                ..Default::default()
            };
            drop(caller.call_any(Request::Put(put)).await);
        }
    });
}

/// Damages all manifests or all data files of `member` during a power cut of `down_ms`.
async fn damage_checkpoints(cluster: &Cluster, action: &Action, member: usize, down_ms: u64) {
    let _down = cluster.hold_down(member, /* power_cut */ true);
    let damage = match action.fault {
        Fault::CorruptCheckpoints { damage, .. } => damage,
        _ => Damage::FlippedBit,
    };
    for place in
        bit_rot::corrupt_checkpoints(cluster, member, damage, &mut corruption_rng(cluster, action))
    {
        trace_damage(cluster, member, Some(place));
    }
    sleep_ms(down_ms).await;
}

/// The random stream that chooses where and how `action` damages files.
pub(crate) fn corruption_rng(cluster: &Cluster, action: &Action) -> SimRng {
    SimRng::new(cluster.plan().seed, &format!("nemesis/rot at {}", action.at_ms))
}

/// Writes the damaged place into the trace. With `None`, notes in the timeline that nothing was
/// damaged.
fn trace_damage(cluster: &Cluster, member: usize, place: Option<Place>) {
    if let Some(Place { path, offset }) = place {
        let path = path.display();
        cluster.event_log().line(format_args!("m{member} has damage at {offset} of {path}"));
    } else {
        let note = "is not damaged: it has no file that this fault may corrupt now";
        cluster.event_log().add_to_timeline(Some(member), || EventKind::Note(note.into()));
    }
}
