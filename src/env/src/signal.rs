//! A value that tasks can wait on. Changes wake the waiters in FIFO order.
//!
//! This replaces tokio's watch channel, whose wakeup order is random and depends on a process-wide
//! counter, so the same simulator seed could produce different runs.

use crate::locks::{Mutex, MutexGuard};
use tokio::sync::Notify;

/// A value, and the tasks that wait for it to change.
#[derive(Debug, Default)]
pub struct Signal<T> {
    value: Mutex<T>,
    changed: Notify,
}

impl<T: Clone> Signal<T> {
    /// Creates a signal with an initial value.
    pub fn new(value: T) -> Signal<T> {
        Signal { value: Mutex::new(value), changed: Notify::new() }
    }

    fn lock(&self) -> MutexGuard<'_, T> {
        self.value.lock()
    }

    /// A copy of the current value.
    pub fn get(&self) -> T {
        self.lock().clone()
    }

    /// Replaces the value, and wakes the waiting tasks.
    pub fn set(&self, value: T) {
        self.update(|present| *present = value);
    }

    /// Changes the value and wakes all waiting tasks.
    pub fn update(&self, change: impl FnOnce(&mut T)) {
        change(&mut self.lock());
        self.changed.notify_waiters();
    }

    /// Waits until the value satisfies `done`, and returns it.
    pub async fn wait_for(&self, done: impl Fn(&T) -> bool) -> T {
        loop {
            let mut changed = std::pin::pin!(self.changed.notified());
            // Register before checking, so that a change between the check and the wait is not
            // missed.
            changed.as_mut().enable();
            let value = self.get();
            if done(&value) {
                return value;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn wait_for_completes_once_predicate_holds() {
        let signal = Signal::new(0);
        assert_eq!(signal.wait_for(|v| *v == 0).now_or_never(), Some(0));
        let mut waiting = Box::pin(signal.wait_for(|v| *v > 1));
        assert_eq!((&mut waiting).now_or_never(), None);
        signal.set(1);
        assert_eq!((&mut waiting).now_or_never(), None);
        signal.update(|v| *v += 1);
        assert_eq!((&mut waiting).now_or_never(), Some(2));
    }
}
