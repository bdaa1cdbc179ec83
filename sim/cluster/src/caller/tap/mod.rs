//! Records the requests of clients that bring their own protocol stack, such as a Go program.
//!
//! The tap decodes a copy of the bytes where they enter and leave the simulation. The history thus
//! has the client's view: a response that a fault delays or loses is recorded as late or missing.
//!
//! ```text
//! connection --> http1 or http2 --> exchange (gRPC or JSON messages) --> recorded_rpc
//! ```

mod connection;
mod exchange;
mod http1;
mod http2;
mod source;

pub use connection::TappedConnection;
pub use source::Traffic;

use super::Caller;
use crate::members::cluster::Cluster;
use crate::network::addresses::client_address;
use crate::network::sockets::SimSocket;
use detcd_env::locks::Mutex;
use source::Source;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};

/// Opens tapped connections. Clones share their counts.
#[derive(Clone)]
pub struct Tap {
    cluster: Cluster,
    traffic: Arc<Mutex<Traffic>>,
}

impl Tap {
    pub fn new(cluster: &Cluster) -> Tap {
        Tap { cluster: cluster.clone(), traffic: Arc::default() }
    }

    pub fn traffic(&self) -> Traffic {
        *self.traffic.lock()
    }

    /// Connects from the current node to a member's client port, as the client with this number.
    /// The caller must show the tapped connection all bytes that pass the socket.
    ///
    /// # Errors
    /// Fails with `ConnectionRefused` if the member does not listen.
    pub async fn connect(
        &self,
        client: u64,
        member: usize,
    ) -> io::Result<(impl AsyncRead + AsyncWrite + use<>, TappedConnection)> {
        let socket = SimSocket::connect(client_address(member)).await?;
        let caller = Arc::new(Caller::numbered(&self.cluster, client));
        let source = Arc::new(Source { caller, member, traffic: self.traffic.clone() });
        Ok((socket, TappedConnection::new(source)))
    }
}
