//! Injects the faults that corrupt files on a disk. `crate::bit_rot` knows which places may be
//! corrupted.

use crate::bit_rot::{self, MisdirectedWrite};
use crate::wal_corruption::{self, Place};
use detcd_proto::etcdserverpb::PutRequest;
use detcd_timeline::record::EventKind;
use sim_check::history::calls::Request;
use sim_cluster::members::cluster::Cluster;
use sim_cluster::members::waiting::wait_until;
use sim_cluster::probes::values;
use sim_machine::random::SimRng;
use sim_plan::fault::{Action, Damage, Fault};
use std::time::Duration;

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Executes an action whose fault corrupts files.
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
            // Destroying the member's own checkpoints makes it likely to need a snapshot.
            if let Some(down_ms) = *down_ms {
                damage_checkpoints(cluster, action, member, down_ms).await;
            }
            let mut rng = corruption_rng(cluster, action);
            let place =
                bit_rot::corrupt_incoming_snapshot(cluster, member, ms(*within_ms), &mut rng).await;
            if place.is_some() {
                cluster.event_log().reach("incoming snapshot corrupted");
            }
            trace_damage(cluster, member, place);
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
            let member = cluster.resolve(*target);
            cluster.kill_and_hold(member, /* power_cut */ true);
            let mut rng = corruption_rng(cluster, action);
            let place = wal_corruption::damage_detectably(cluster, member, || {
                wal_corruption::flip_wal_bit(cluster, member, &mut rng)
            });
            trace_damage(cluster, member, place);
            bit_rot::corrupt_hint_files(cluster, member, &mut rng);
            tokio::time::sleep(ms(*down_ms)).await;
            cluster.release(member);
        }
        Fault::ReadError { target, per_mille, down_ms } => {
            fail_reads_at_start(cluster, cluster.resolve(*target), *per_mille, *down_ms).await;
        }
        Fault::CorruptWal { target, down_ms } => {
            damage_log(cluster, action, cluster.resolve(*target), *down_ms).await;
        }
        other => unreachable!("{other:?} corrupts no file"),
    }
}

/// Cuts the power of `member`, and restarts it after `down_ms`. Some of its reads fail until that
/// start has succeeded or failed.
async fn fail_reads_at_start(cluster: &Cluster, member: usize, per_mille: u64, down_ms: u64) {
    cluster.kill_and_hold(member, /* power_cut */ true);
    tokio::time::sleep(ms(down_ms)).await;

    let disk = cluster.disk(member);
    let boots = cluster.boots(member);
    cluster.mark_damaged(member);
    disk.set_faults(|faults| faults.read_error_per_mille = per_mille);
    cluster.release(member);

    wait_until(cluster, cluster.phase_end(), ms(1), || {
        let has_ended = cluster.server(member).is_some() || cluster.state(member).has_exited;
        cluster.boots(member) > boots && has_ended
    })
    .await;
    disk.set_faults(|faults| faults.read_error_per_mille = 0);
}

/// Cuts the power of `member`, moves some sectors on its disk, and restarts it after `down_ms`.
async fn misdirect_write(cluster: &Cluster, action: &Action, member: usize, down_ms: u64) {
    cluster.kill_and_hold(member, /* power_cut */ true);

    let mut rng = corruption_rng(cluster, action);
    let moved = wal_corruption::damage_detectably(cluster, member, || {
        bit_rot::misdirect(cluster, member, &mut rng)
    });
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

    tokio::time::sleep(ms(down_ms)).await;
    cluster.release(member);
}

/// Damages the log of `member` during a power cut of `down_ms`, or with `None` while it runs.
async fn damage_log(cluster: &Cluster, action: &Action, member: usize, down_ms: Option<u64>) {
    let mut rng = corruption_rng(cluster, action);
    let is_down = down_ms.is_some();
    let description = if is_down {
        cluster.kill_and_hold(member, /* power_cut */ true);
        wal_corruption::damage_detectably(cluster, member, || {
            wal_corruption::damage_log(cluster, member, is_down, &mut rng)
        })
    } else {
        wal_corruption::damage_log(cluster, member, is_down, &mut rng)
    };
    if let Some(description) = description {
        cluster.event_log().line(format_args!("m{member} has {description}"));
    }

    if let Some(down_ms) = down_ms {
        tokio::time::sleep(ms(down_ms)).await;
        cluster.release(member);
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
    cluster.kill_and_hold(member, /* power_cut */ true);
    let damage = match action.fault {
        Fault::CorruptCheckpoints { damage, .. } => damage,
        _ => Damage::FlippedBit,
    };
    for place in
        bit_rot::corrupt_checkpoints(cluster, member, damage, &mut corruption_rng(cluster, action))
    {
        trace_damage(cluster, member, Some(place));
    }
    tokio::time::sleep(ms(down_ms)).await;
    cluster.release(member);
}

/// The random stream that chooses where and how `action` damages files.
fn corruption_rng(cluster: &Cluster, action: &Action) -> SimRng {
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
