//! Faults on the instances of a user's service. They act on the members' side of each connection.
//!
//! They record no causes, because they affect none of the simulator's own clients.

use crate::{Effect, ms, sleep_ms};
use sim_cluster::members::cluster::Cluster;
use sim_cluster::network::instances::{Hit, Instance, Process, Side};
use sim_cluster::owned::Undo;
use sim_machine::timer;
use sim_plan::fault::Fault;
use sim_plan::fault::instance::{InstanceEffect, InstanceFault, Rpc};
use std::sync::Arc;

const DEFAULT_WITHIN_MS: u64 = 10_000;
/// A fault does not wait for leases with a longer TTL than this, in seconds.
const AWAITED_TTL_MAX: u64 = 60;

/// A fault has found nothing to hit.
pub(crate) struct Missed;

/// Waits for the RPC at which a fault begins, if it has one, and then fills in the fault's instance
/// and duration. Returns immediately for a fault on the members.
pub(crate) async fn aim(cluster: &Cluster, fault: &mut Fault) -> Result<Option<Hit>, Missed> {
    let Some((effect, settings)) = fault.on_instance() else { return Ok(None) };
    if let Err(error) = cluster.check_instance(fault) {
        cluster.event_log().note(&format!("a fault is skipped: {error}"));
        return Err(Missed);
    }

    let mut settings = settings.clone();
    let mut hit = None;
    settings.rpc = settings.rpc.or(effect.default_rpc());
    if let Some(rpc) = settings.rpc {
        let side =
            if effect == InstanceEffect::DelayRequest { Side::Request } else { Side::Response };
        let caught = cluster.instances().catch(settings.instance.clone(), side, rpc);
        let within_ms = settings.within_ms.take().unwrap_or(DEFAULT_WITHIN_MS);
        let Ok(Ok(caught)) = timer::timeout(ms(within_ms), caught).await else {
            cluster.event_log().line(format_args!("{} has found no RPC to hit", fault.class()));
            return Err(Missed);
        };
        settings.instance = Some(caught.instance.name.clone());
        hit = Some(caught);
    }

    if settings.until_expiry {
        let view = cluster.event_log().view();
        let ttls = view.leases.values().filter_map(|lease| lease.ttl);
        settings.for_ms += 1_000 * ttls.filter(|ttl| *ttl <= AWAITED_TTL_MAX).max().unwrap_or(0);
    }
    *fault = effect.with(settings);
    Ok(hit)
}

/// Starts a fault. `hit` is the result of [`aim`].
pub(crate) fn start<'a>(
    cluster: &Cluster,
    effect: InstanceEffect,
    settings: &InstanceFault,
    hit: Option<Hit>,
) -> Effect<'a> {
    let for_ms = settings.for_ms;
    if hit.is_none() && settings.rpc.or(effect.default_rpc()).is_some() {
        // A script wants to begin the fault now, but its RPC is still to come.
        return Effect::done();
    }

    let mut undo = Undo::new(|| {});
    for instance in cluster.instances().select(settings.instance.as_deref()) {
        if let Some(applied) = apply(cluster, effect, &instance) {
            undo = undo.and(applied);
        }
        if settings.until_expiry {
            undo = undo.and(instance.withhold(Rpc::Renewal));
        }
    }

    match (effect, hit) {
        (InstanceEffect::LoseResponse, Some(Hit { connection, hold, .. })) => {
            let undo = Undo::new(move || connection.reset()).and(hold).and(undo);
            Effect::steps(async move {
                if for_ms > 0 {
                    sleep_ms(for_ms).await;
                }
                drop(undo);
            })
        }
        // A response that is already in the network would otherwise get past a partition.
        (
            InstanceEffect::DelayRequest
            | InstanceEffect::DelayResponse
            | InstanceEffect::Partition,
            Some(hit),
        ) => Effect::reversible(hit.hold.and(undo), for_ms),
        _ => Effect::reversible(undo, for_ms),
    }
}

/// Applies the part of a fault that concerns a whole instance, rather than one connection.
fn apply(cluster: &Cluster, effect: InstanceEffect, instance: &Arc<Instance>) -> Option<Undo> {
    match effect {
        InstanceEffect::DelayRequest
        | InstanceEffect::DelayResponse
        | InstanceEffect::LoseResponse => None,
        InstanceEffect::BreakWatch => {
            instance.reset_streams(Rpc::Watch);
            Some(instance.withhold(Rpc::Watch))
        }
        InstanceEffect::WithholdRenewals => Some(instance.withhold(Rpc::Renewal)),
        InstanceEffect::Pause => on_process(cluster, instance, "paused", |it| Some(it.pause())),
        InstanceEffect::Kill => on_process(cluster, instance, "killed", Process::kill),
        InstanceEffect::Partition => {
            let members = 0..cluster.slot_count();
            let links = members.flat_map(|member| cluster.links_to_client(member, instance.node));
            Some(cluster.cut(links.collect()))
        }
    }
}

/// Applies a fault to the process of an instance, or notes that it cannot be done.
fn on_process(
    cluster: &Cluster,
    instance: &Instance,
    done: &str,
    fault: fn(Arc<dyn Process>) -> Option<Undo>,
) -> Option<Undo> {
    let undo = instance.process.clone().and_then(fault);
    if undo.is_none() {
        cluster.event_log().note(&format!("{} cannot be {done} in this run", instance.name));
    }
    undo
}
