//! Registers the instances of a user's service, so that faults can hit them.

use super::{Cluster, client_ip};
use crate::network::instances::{Instances, Process};
use crate::network::interceptor::Interceptor;
use crate::network::sockets;
use detcd_timeline::service::BarKind;
use madsim::task::NodeId;
use sim_plan::fault::Fault;
use std::sync::Arc;

/// A fault cannot hit any instance of this run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnknownInstance {
    #[error("`{0}` hits an instance of a service, but this run has none")]
    None(&'static str),
    #[error("there is no instance {name:?}; the instances are {}", known.join(", "))]
    Named { name: String, known: Vec<String> },
}

impl Cluster {
    /// Makes the machine of `client`, which is `node`, an instance. It must not have connected yet.
    pub fn add_instance(
        &self,
        name: &str,
        client: u64,
        node: NodeId,
        process: Option<Arc<dyn Process>>,
    ) {
        self.event_log().lock().client_names.insert(client, name.to_string());
        self.event_log().set_instance_state(client, BarKind::Running, "runs");

        // The sockets are thread-local and outlive the run, so they must not own the instance.
        let instance = Arc::downgrade(&self.instances().add(name, node, process));
        sockets::intercept(client_ip(client), move |socket| match instance.upgrade() {
            Some(instance) => Box::new(Interceptor::new(socket, instance)),
            None => Box::new(socket),
        });
    }

    pub fn instances(&self) -> &Instances {
        &self.inner.instances
    }

    /// Checks that a fault on an instance has one to hit.
    ///
    /// # Errors
    /// If the run has no instance, or none with the name in the fault.
    pub fn check_instance(&self, fault: &Fault) -> Result<(), UnknownInstance> {
        let Some((_, settings)) = fault.on_instance() else { return Ok(()) };
        let known = Vec::from_iter(self.instances().select(None).iter().map(|it| it.name.clone()));
        match &settings.instance {
            _ if known.is_empty() => Err(UnknownInstance::None(fault.class())),
            Some(name) if !known.contains(name) => {
                Err(UnknownInstance::Named { name: name.clone(), known })
            }
            _ => Ok(()),
        }
    }
}
