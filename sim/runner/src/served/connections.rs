//! Continues each real connection as a simulated one. Bytes pass unchanged, so pings, flow control
//! and timeouts are left to the client and the member.

use super::control;
use super::outbox::Outbox;
use super::process::RealProcess;
use detcd_env::locks::Mutex;
use futures::future::try_join;
use madsim::runtime::NodeHandle;
use sim_bridge::message::{CHUNK_BYTES, ConnectionId, Destination, Event, Output, WINDOW_BYTES};
use sim_bridge::setup::{Kind, Setup, instance_name};
use sim_cluster::caller::Caller;
use sim_cluster::caller::tap::{Tap, TappedConnection};
use sim_cluster::members::cluster::Cluster;
use sim_cluster::network::instances::Process;
use sim_cluster::owned::AbortOnDrop;
use sim_faults::controlled::ControlledFaults;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Semaphore, mpsc};

pub(super) struct Connections {
    cluster: Cluster,
    tap: Tap,
    faults: Rc<ControlledFaults>,
    outbox: Outbox,
    /// The client number and the machine of each instance.
    instances: Vec<(u64, NodeHandle)>,
    /// A connection's task removes its entry when it ends.
    open: Arc<Mutex<BTreeMap<ConnectionId, Connection>>>,
}

struct Connection {
    /// Bytes from the real client, up to one window of them. `None` after its last byte.
    incoming: Option<mpsc::UnboundedSender<Vec<u8>>>,
    window: Arc<Semaphore>,
    _task: AbortOnDrop,
}

/// The task's side of a connection.
struct Pipe {
    id: ConnectionId,
    incoming: mpsc::UnboundedReceiver<Vec<u8>>,
    /// One permit for each byte that may still be sent to the real client.
    window: Arc<Semaphore>,
    outbox: Outbox,
}

impl Connections {
    pub(super) fn new(
        cluster: &Cluster,
        setup: &Setup,
        tap: &Tap,
        faults: &Rc<ControlledFaults>,
        outbox: &Outbox,
    ) -> Connections {
        let mut instances = Vec::new();
        for instance in 0..setup.instances {
            let client = Caller::new(cluster).client;
            let node = cluster.client_node(client);

            // `serve` has not started its clients, and must not signal them.
            let mut process: Option<Arc<dyn Process>> = None;
            if matches!(setup.kind, Kind::Command { .. }) {
                process = Some(Arc::new(RealProcess {
                    instance,
                    client,
                    event_log: cluster.event_log().clone(),
                    outbox: outbox.clone(),
                    pauses: Default::default(),
                }));
            }
            cluster.add_instance(&instance_name(instance), client, node.id(), process);
            instances.push((client, node));
        }

        Connections {
            cluster: cluster.clone(),
            tap: tap.clone(),
            faults: faults.clone(),
            outbox: outbox.clone(),
            instances,
            open: Arc::default(),
        }
    }

    pub(super) fn open(&mut self, id: ConnectionId, destination: Destination) {
        let (sender, incoming) = mpsc::unbounded_channel();
        let window = Arc::new(Semaphore::new(WINDOW_BYTES));
        let pipe = Pipe { id, incoming, window: window.clone(), outbox: self.outbox.clone() };
        let open = self.open.clone();

        let task = match destination {
            Destination::Member { instance, member } => {
                let (client, node) = self.instances[usize::from(instance)].clone();
                let tap = self.tap.clone();
                node.spawn(async move {
                    match tap.connect(client, member.into()).await {
                        Ok((socket, tapped)) => pipe.carry(socket, Some(&tapped)).await,
                        Err(_) => pipe.outbox.push(Output::Connection(id, Event::Reset)),
                    }
                    drop(open.lock().remove(&id));
                })
            }
            Destination::Control => {
                let (near, far) = tokio::io::duplex(CHUNK_BYTES);
                let server = control::serve(self.cluster.clone(), self.faults.clone(), far);
                drop(madsim::task::spawn_local(server));
                tokio::spawn(async move {
                    pipe.carry(near, None).await;
                    drop(open.lock().remove(&id));
                })
            }
        };
        let connection = Connection { incoming: Some(sender), window, _task: AbortOnDrop(task) };
        self.open.lock().insert(id, connection);
    }

    /// Applies an event from the real client, unless the connection has closed meanwhile.
    pub(super) fn deliver(&mut self, id: ConnectionId, event: Event) {
        let mut open = self.open.lock();
        let Some(connection) = open.get_mut(&id) else { return };
        match event {
            Event::Bytes(bytes) => {
                if let Some(incoming) = &connection.incoming {
                    let _closed = incoming.send(bytes);
                }
            }
            Event::Acknowledged(bytes) => connection.window.add_permits(bytes as usize),
            Event::Shutdown => connection.incoming = None,
            Event::Reset => drop(open.remove(&id)),
        }
    }
}

impl Pipe {
    /// Copies bytes in both directions until both have ended, or the connection fails.
    async fn carry(self, socket: impl AsyncRead + AsyncWrite, tapped: Option<&TappedConnection>) {
        let Pipe { id, mut incoming, window, outbox } = self;
        let emit = |event: Event| {
            if let Some(tapped) = tapped {
                match &event {
                    Event::Bytes(bytes) => tapped.received(bytes),
                    Event::Shutdown => tapped.closed(),
                    Event::Reset => tapped.reset(),
                    Event::Acknowledged(_) => {}
                }
            }
            outbox.push(Output::Connection(id, event));
        };
        let (mut reader, mut writer) = tokio::io::split(socket);

        let inbound = async {
            while let Some(bytes) = incoming.recv().await {
                if let Some(tapped) = tapped {
                    tapped.sent(&bytes);
                }
                writer.write_all(&bytes).await?;
                emit(Event::Acknowledged(bytes.len() as u32));
            }
            writer.shutdown().await
        };
        let outbound = async {
            let mut buffer = vec![0; CHUNK_BYTES];
            while let length @ 1.. = reader.read(&mut buffer).await? {
                let permits = window.acquire_many(length as u32).await;
                permits.expect("the window is never closed").forget();
                emit(Event::Bytes(buffer[..length].to_vec()));
            }
            emit(Event::Shutdown);
            io::Result::Ok(())
        };

        // A failed write waits, because the client may still read what was sent before the close.
        if !matches!(try_join(async { Ok(inbound.await) }, outbound).await, Ok((Ok(()), ()))) {
            emit(Event::Reset);
        }
    }
}
