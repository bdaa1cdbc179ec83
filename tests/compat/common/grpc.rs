//! What a test needs to make gRPC calls: a runtime and connections.

use anyhow::{Context, Result};
use tokio::runtime::Builder;
use tonic::transport::{Channel, Endpoint};

/// Runs a future to its end, on a new runtime that only uses the calling thread.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(future)
}

/// Connects to the member at `http://HOST:PORT`.
pub(crate) async fn connect(url: &str) -> Result<Channel> {
    endpoint(url).connect().await.with_context(|| format!("connecting to {url}"))
}

/// A channel that connects at its first call.
pub(crate) fn connect_lazy(url: &str) -> Channel {
    endpoint(url).connect_lazy()
}

pub(crate) fn endpoint(url: &str) -> Endpoint {
    Endpoint::from_shared(url.to_string()).expect("an address of a member")
}
