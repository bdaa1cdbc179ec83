//! The real source of signals.

use detcd_env::{ProcessSignal, ProcessSignals};
use futures::future::BoxFuture;
use std::io;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The signals of this process. They are not in `detcd-env`, because the simulated runtime lacks
/// them.
pub(super) struct UnixSignals {
    hangup: Signal,
    interrupt: Signal,
    terminate: Signal,
}

impl UnixSignals {
    /// Installs the handlers. Must be called from within a runtime.
    pub(super) fn new() -> io::Result<UnixSignals> {
        Ok(UnixSignals {
            hangup: signal(SignalKind::hangup())?,
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }
}

impl ProcessSignals for UnixSignals {
    fn next(&mut self) -> BoxFuture<'_, ProcessSignal> {
        Box::pin(async {
            tokio::select! {
                biased;
                _ = self.interrupt.recv() => ProcessSignal::Interrupt,
                _ = self.terminate.recv() => ProcessSignal::Terminate,
                _ = self.hangup.recv() => ProcessSignal::Hangup,
            }
        })
    }
}
