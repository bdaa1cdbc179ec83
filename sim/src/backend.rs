//! What [`crate::scenario`] needs of the simulated runtime, which the ordinary build does not have.

use crate::time::Nanos;
use futures::future::BoxFuture;

/// The entry point of a node. It is called whenever the node starts.
pub(crate) type Entrypoint = Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

/// The nodes of a run by their numbers: first the members, then the services as they were started.
pub(crate) trait Backend: Send + Sync {
    /// Nanoseconds since the run began.
    fn now(&self) -> Nanos;

    /// The URL at which a member serves its clients.
    fn url(&self, member: usize) -> String;

    /// Makes the next node and starts it.
    fn start(&self, name: &str, entrypoint: Entrypoint);

    fn kill(&self, node: usize);

    /// Starts a node again. If it is running, it is killed first.
    fn restart(&self, node: usize);

    fn cut_off(&self, node: usize);

    fn reconnect(&self, node: usize);
}
