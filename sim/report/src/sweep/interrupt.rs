//! Lets a sweep print its verdict before Ctrl-C or SIGTERM ends the process.

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::{flag, low_level};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

/// Signal handlers cannot be removed, so all sweeps of a process share them.
static FLAGS: LazyLock<Flags> = LazyLock::new(Flags::register);

struct Flags {
    /// Whether a signal ends the process immediately.
    is_fatal: Arc<AtomicBool>,
    /// The signal that was received, or 0.
    received: Arc<AtomicUsize>,
}

impl Flags {
    fn register() -> Flags {
        let flags = Flags { is_fatal: Arc::default(), received: Arc::default() };
        // A second signal is deferred too, because `timeout` sends two in quick succession. The
        // verdict does not wait for running seeds, so there is nothing to cut short.
        flags.handle(SIGINT);
        flags.handle(SIGTERM);
        flags
    }

    fn handle(&self, signal: i32) {
        flag::register_conditional_default(signal, self.is_fatal.clone())
            .and_then(|_| flag::register_usize(signal, self.received.clone(), signal as usize))
            .expect("these signals can be handled");
    }
}

/// Defers SIGINT and SIGTERM until it is dropped. The process then dies of the signal, which tells
/// a calling script to stop as well.
pub struct DeferredSignals(());

impl DeferredSignals {
    #[expect(clippy::new_without_default, reason = "it changes the signal handlers")]
    pub fn new() -> DeferredSignals {
        FLAGS.is_fatal.store(false, Ordering::SeqCst);
        DeferredSignals(())
    }

    /// Defers another signal too.
    pub fn include(&self, signal: i32) {
        FLAGS.handle(signal);
    }

    pub fn is_pending(&self) -> bool {
        FLAGS.received.load(Ordering::SeqCst) != 0
    }
}

impl Drop for DeferredSignals {
    fn drop(&mut self) {
        FLAGS.is_fatal.store(true, Ordering::SeqCst);
        if self.is_pending() {
            let signal = FLAGS.received.load(Ordering::SeqCst) as i32;
            low_level::emulate_default_handler(signal).expect("the signal is known");
        }
    }
}
