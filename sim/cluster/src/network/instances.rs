//! The instances of a user's service, their connections, and the faults that wait for their RPCs.

use super::sockets::Control;
use super::traffic::Traffic;
use crate::owned::Undo;
use detcd_env::locks::Mutex;
use madsim::task::NodeId;
use sim_plan::fault::instance::Rpc;
use std::sync::{Arc, Weak};
use std::task::Waker;
use tokio::sync::oneshot;

/// The process of an instance, which may be simulated or real.
pub trait Process: Send + Sync {
    /// Suspends it until the result is dropped.
    fn pause(self: Arc<Self>) -> Undo;

    /// Kills it, and starts it again when the result is dropped. `None` if it cannot be restarted.
    fn kill(self: Arc<Self>) -> Option<Undo>;
}

/// All instances of a run. Clones refer to the same ones.
#[derive(Clone, Default)]
pub struct Instances {
    all: Arc<Mutex<Vec<Arc<Instance>>>>,
    traps: Arc<Mutex<Vec<Trap>>>,
}

/// A client machine whose connections the members' side intercepts.
pub struct Instance {
    pub name: String,
    pub node: NodeId,
    pub process: Option<Arc<dyn Process>>,
    connections: Mutex<Vec<Weak<Connection>>>,
    /// One entry for each fault that withholds the messages of a kind of stream.
    withheld: Mutex<Vec<Rpc>>,
    traps: Arc<Mutex<Vec<Trap>>>,
}

/// A connection from an instance to a member.
pub struct Connection {
    control: Control,
    pub(super) traffic: Mutex<Traffic>,
    pub(super) input: Mutex<Input>,
}

/// The direction from the instance to the member.
#[derive(Default)]
pub(super) struct Input {
    /// The number of faults that keep the member from reading.
    pub(super) holds: u32,
    pub(super) reader: Option<Waker>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Request,
    Response,
}

/// A fault that waits for an RPC.
struct Trap {
    instance: Option<String>,
    side: Side,
    rpc: Rpc,
    on_hit: oneshot::Sender<Hit>,
}

/// A request or a response for which a fault has waited.
pub struct Hit {
    pub instance: Arc<Instance>,
    pub connection: Arc<Connection>,
    /// Holds back that message, and all that follows it on the connection.
    pub hold: Undo,
}

impl Instances {
    pub(crate) fn add(
        &self,
        name: &str,
        node: NodeId,
        process: Option<Arc<dyn Process>>,
    ) -> Arc<Instance> {
        let instance = Arc::new(Instance {
            name: name.to_string(),
            node,
            process,
            connections: Mutex::default(),
            withheld: Mutex::default(),
            traps: self.traps.clone(),
        });
        self.all.lock().push(instance.clone());
        instance
    }

    /// The instance with this name, or all of them.
    pub fn select(&self, name: Option<&str>) -> Vec<Arc<Instance>> {
        let all = self.all.lock();
        all.iter().filter(|it| name.is_none_or(|name| it.name == name)).cloned().collect()
    }

    /// Catches the next matching request or response of one instance, or of any.
    pub fn catch(&self, instance: Option<String>, side: Side, rpc: Rpc) -> oneshot::Receiver<Hit> {
        let (on_hit, hit) = oneshot::channel();
        let mut traps = self.traps.lock();
        traps.retain(|trap| !trap.on_hit.is_closed());
        traps.push(Trap { instance, side, rpc, on_hit });
        hit
    }

    /// Forgets all instances, whose processes may refer to the cluster.
    pub(crate) fn clear(&self) {
        self.all.lock().clear();
    }
}

impl Instance {
    /// Holds back the instance's messages on streams of this kind, but no other RPC.
    pub fn withhold(self: &Arc<Self>, rpc: Rpc) -> Undo {
        self.withheld.lock().push(rpc);

        let instance = self.clone();
        Undo::new(move || {
            let mut withheld = instance.withheld.lock();
            let position = withheld.iter().position(|other| *other == rpc);
            withheld.remove(position.expect("each fault has an entry"));
            drop(withheld);

            for connection in instance.connections() {
                connection.wake_reader();
            }
        })
    }

    /// Resets the connections that carry a stream of this kind.
    pub fn reset_streams(&self, rpc: Rpc) {
        for connection in self.connections() {
            if connection.traffic.lock().has_open(rpc) {
                connection.reset();
            }
        }
    }

    pub(super) fn withholds(&self, rpc: Rpc) -> bool {
        self.withheld.lock().contains(&rpc)
    }

    pub(super) fn add_connection(&self, control: Control) -> Arc<Connection> {
        let traffic = Mutex::new(Traffic::new());
        let connection = Arc::new(Connection { control, traffic, input: Mutex::default() });
        let mut connections = self.connections.lock();
        connections.retain(|connection| connection.strong_count() > 0);
        connections.push(Arc::downgrade(&connection));
        connection
    }

    /// Passes a request or a response to the first fault that waits for it.
    pub(super) fn report(self: &Arc<Self>, connection: &Arc<Connection>, side: Side, rpc: Rpc) {
        let mut traps = self.traps.lock();
        let position = traps.iter().position(|trap| {
            let is_for_instance = trap.instance.as_ref().is_none_or(|name| *name == self.name);
            let is_for_rpc = trap.side == side && (trap.rpc == rpc || trap.rpc == Rpc::Any);
            is_for_instance && is_for_rpc && !trap.on_hit.is_closed()
        });
        let Some(position) = position else { return };
        let trap = traps.remove(position);
        drop(traps);

        let hold = match side {
            Side::Request => connection.hold_input(),
            Side::Response => connection.control.hold_output(),
        };
        drop(trap.on_hit.send(Hit {
            instance: self.clone(),
            connection: connection.clone(),
            hold,
        }));
    }

    fn connections(&self) -> Vec<Arc<Connection>> {
        self.connections.lock().iter().filter_map(Weak::upgrade).collect()
    }
}

impl Connection {
    /// Resets the connection. What its ends have not read yet is lost.
    pub fn reset(&self) {
        self.control.reset();
    }

    fn hold_input(self: &Arc<Self>) -> Undo {
        self.input.lock().holds += 1;

        let connection = self.clone();
        Undo::new(move || {
            connection.input.lock().holds -= 1;
            connection.wake_reader();
        })
    }

    fn wake_reader(&self) {
        let reader = self.input.lock().reader.take();
        if let Some(reader) = reader {
            reader.wake();
        }
    }
}
