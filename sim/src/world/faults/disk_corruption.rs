//! Carries out the faults that corrupt files on a disk. `super::bit_rot` knows which places may be
//! corrupted.

use crate::api::calls::Request;
use crate::fault::{Action, Damage, Fault};
use crate::random::SimRng;
use crate::world::harness::cluster::Cluster;
use crate::world::probes::values;
use detcd_proto::etcdserverpb::PutRequest;
use std::path::PathBuf;
use std::time::Duration;

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Carries out one such fault.
pub(crate) async fn execute(cluster: &Cluster, action: &Action) {
    match &action.fault {
        Fault::DataFileRot { target, damage } => {
            let member = cluster.resolve(*target);
            let place = cluster.rot_checkpoint(member, *damage, &mut rot_rng(cluster, action));
            rots(cluster, member, place);
        }
        Fault::ValueRot { target, within_ms } => {
            value_rots(cluster, action, cluster.resolve(*target), *within_ms).await;
        }
        Fault::InstallRot { target, within_ms, down_ms } => {
            let member = cluster.resolve(*target);
            if let Some(down_ms) = *down_ms {
                checkpoints_rot(cluster, action, member, down_ms).await;
            }
            let mut rng = rot_rng(cluster, action);
            let place = cluster.rot_received(member, ms(*within_ms), &mut rng).await;
            if place.is_some() {
                cluster.event_log().reach("data file corrupt before it was loaded");
            }
            rots(cluster, member, place);
        }
        Fault::OfferRot { target, within_ms } => {
            let member = cluster.resolve(*target);
            let mut rng = rot_rng(cluster, action);
            let place = cluster.rot_asked_for(member, ms(*within_ms), &mut rng).await;
            if place.is_some() {
                cluster.event_log().reach("data file corrupt as it was asked for");
            }
            rots(cluster, member, place);
        }
        Fault::CheckpointRot { target, down_ms, .. } => {
            checkpoints_rot(cluster, action, cluster.resolve(*target), *down_ms).await;
        }
        Fault::ReleasedRot { target, within_ms, down_ms } => {
            let member = cluster.resolve(*target);
            if cluster.log_released(member, ms(*within_ms)).await {
                cluster.event_log().reach("checkpoints lost behind a release");
            }
            checkpoints_rot(cluster, action, member, *down_ms).await;
        }
        Fault::MisdirectedWrite { target, down_ms } => {
            let member = cluster.resolve(*target);
            cluster.hold_down(member, true);
            let mut rng = rot_rng(cluster, action);
            let moved = cluster.unless_silent(member, || cluster.misdirect(member, &mut rng));
            if let Some(((from, source), (to, target))) = moved {
                let (from, to) = (from.display(), to.display());
                let text = format_args!("m{member}: {source} of {from} is at {target} of {to}");
                cluster.event_log().line(text);
                cluster.event_log().reach("write misdirected");
            }
            tokio::time::sleep(ms(*down_ms)).await;
            cluster.release(member);
        }
        Fault::BitRot { target, down_ms } => {
            let member = cluster.resolve(*target);
            cluster.hold_down(member, true);
            let mut rng = rot_rng(cluster, action);
            rots(cluster, member, cluster.unless_silent(member, || cluster.rot(member, &mut rng)));
            cluster.rot_hint_files(member, &mut rng);
            tokio::time::sleep(ms(*down_ms)).await;
            cluster.release(member);
        }
        Fault::LogDamage { target, down_ms } => {
            damage_log(cluster, action, cluster.resolve(*target), *down_ms).await;
        }
        other => unreachable!("{other:?} corrupts no file"),
    }
}

async fn damage_log(cluster: &Cluster, action: &Action, member: usize, down_ms: Option<u64>) {
    let mut rng = rot_rng(cluster, action);
    let mut damage = || cluster.damage_log(member, down_ms.is_some(), &mut rng);
    let done = match down_ms {
        Some(_) => {
            cluster.hold_down(member, true);
            cluster.unless_silent(member, damage)
        }
        None => damage(),
    };
    if let Some(how) = done {
        cluster.event_log().line(format_args!("m{member} has {how}"));
    }
    if let Some(down_ms) = down_ms {
        tokio::time::sleep(ms(down_ms)).await;
        cluster.release(member);
    }
}

async fn value_rots(cluster: &Cluster, action: &Action, member: usize, within_ms: u64) {
    let mut cold = values::cold_within(cluster, member, ms(within_ms)).await;
    let mut rng = rot_rng(cluster, action);
    let Some(struck) = cold.get(rng.below(cold.len().max(1) as u64) as usize) else { return };
    let struck = struck.location;
    rots(cluster, member, cluster.rot_value(member, struck, &mut rng));
    cold.retain(|value| value.location.file == struck.file);
    cold.sort_by_key(|value| value.location.offset.abs_diff(struck.offset));

    // So the member finds the damage while it applies a write, which it must apply all the same.
    cluster.spawn_client(|mut caller| async move {
        for value in cold.into_iter().take(6) {
            let key = value.key.into();
            let put = PutRequest {
                key,
                value: caller.generator.value(),
                prev_kv: true,
                ..Default::default()
            };
            drop(caller.ask_any(Request::Put(put)).await);
        }
    });
}

async fn checkpoints_rot(cluster: &Cluster, action: &Action, member: usize, down_ms: u64) {
    cluster.hold_down(member, true);
    let damage = match action.fault {
        Fault::CheckpointRot { damage, .. } => damage,
        _ => Damage::FlippedBit,
    };
    for place in cluster.rot_checkpoints(member, damage, &mut rot_rng(cluster, action)) {
        rots(cluster, member, Some(place));
    }
    tokio::time::sleep(ms(down_ms)).await;
    cluster.release(member);
}

fn rot_rng(cluster: &Cluster, action: &Action) -> SimRng {
    SimRng::new(cluster.plan().seed, &format!("nemesis/rot at {}", action.at_ms))
}

fn rots(cluster: &Cluster, member: usize, place: Option<(PathBuf, u64)>) {
    if let Some((path, offset)) = place {
        let path = path.display();
        cluster.event_log().line(format_args!("m{member} has damage at {offset} of {path}"));
    }
}
