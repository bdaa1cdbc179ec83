//! Records the requests of clients that bring their own protocol stack, such as a Go program.
//!
//! The tap sits on the member's end of a connection, and decodes a copy of the bytes that the
//! member reads and writes. It never changes or delays them.
//!
//! ```text
//! socket --> http1 or http2 --> exchange (gRPC or JSON messages) --> recorded_rpc
//! ```

mod exchange;
mod http1;
mod http2;
mod socket;
mod source;

pub use source::Traffic;

use super::Caller;
use crate::members::cluster::Cluster;
use crate::network::addresses::client_address;
use crate::network::sockets::SimSocket;
use detcd_env::locks::Mutex;
use socket::TappedSocket;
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
    ///
    /// # Errors
    /// Fails with `ConnectionRefused` if the member does not listen.
    pub async fn connect(
        &self,
        client: u64,
        member: usize,
    ) -> io::Result<impl AsyncRead + AsyncWrite + use<>> {
        let socket = SimSocket::connect(client_address(member)).await?;
        let caller = Arc::new(Caller::numbered(&self.cluster, client));
        let source = Arc::new(Source { caller, member, traffic: self.traffic.clone() });
        socket.tap_server(Box::new(|accepted| Box::new(TappedSocket::new(accepted, source))));
        Ok(socket)
    }
}
