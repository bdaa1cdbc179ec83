//! The machines from which a script sends requests.

use madsim::runtime::NodeHandle;
use sim_cluster::caller::Caller;
use sim_cluster::members::cluster::Cluster as SimCluster;
use sim_cluster::owned::AbortOnDrop;
use std::cell::RefCell;
use tokio::sync::oneshot;

/// The machine of all clients that have no name of their own.
pub(crate) const DEFAULT_MACHINE: &str = "script";

/// A client machine, with its own network address and connections.
pub(crate) struct Machine {
    pub(crate) name: String,
    pub(crate) node: NodeHandle,
    /// Owns the connections.
    pub(crate) caller: RefCell<Caller>,
}

impl Machine {
    pub(crate) fn new(sim: &SimCluster, name: &str) -> Machine {
        let caller = Caller::new(sim);
        if name != DEFAULT_MACHINE {
            sim.event_log().lock().client_names.insert(caller.client, name.to_string());
        }

        let node = sim.client_node(caller.client);
        Machine { name: name.to_string(), node, caller: RefCell::new(caller) }
    }

    /// Runs `future` on this machine, which gives it a network address.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let (sender, output) = oneshot::channel();
        let _task = AbortOnDrop(self.node.spawn(async move { drop(sender.send(future.await)) }));

        // The task disappears only while a failed run is being torn down, and the script must not
        // resume then.
        match output.await {
            Ok(output) => output,
            Err(_) => std::future::pending().await,
        }
    }
}

/// The name of a machine is part of trace lines, so it must be one word.
#[track_caller]
pub(crate) fn check_name(name: &str) {
    let is_word = name.chars().all(|char| char.is_alphanumeric() || "-_".contains(char));
    assert!(is_word && !name.is_empty(), "a client's name must be one word, not {name:?}");
}
