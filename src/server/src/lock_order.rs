//! Enforces a lock acquisition order.
//!
//! Client requests and consensus run on different threads. Two threads that acquire two locks in
//! opposite orders can deadlock, as can a thread that read-locks the state twice while a writer
//! queues in between. Neither deadlock occurs on a single thread, as in the simulator, so the
//! simulator and all debug builds check the order explicitly.

use detcd_env::locks::thread_local;
use std::cell::Cell;
use std::ops::{Deref, DerefMut};

/// The locks, in the order in which a thread may take them.
#[derive(Clone, Copy, Debug)]
pub enum Lock {
    State,
    Hashes,
    Hub,
    Pending,
}

const IS_CHECKED: bool = cfg!(debug_assertions);

thread_local! {
    /// A bitmask of the locks held by this thread.
    static HELD: Cell<u8> = const { Cell::new(0) };
}

/// The guard of a lock that was taken in order.
pub struct Ordered<G> {
    guard: G,
    lock: Lock,
}

impl<G> Ordered<G> {
    /// Calls `take` to acquire `lock`. If the order is checked, it panics when this thread already
    /// holds that lock or a later one.
    pub fn take(lock: Lock, take: impl FnOnce() -> G) -> Ordered<G> {
        if IS_CHECKED {
            let held = HELD.with(Cell::get);
            let bit = bit(lock);
            assert!(held < bit, "lock order violation: acquiring {lock:?} while holding {held:#b}");
            HELD.with(|locks| locks.set(held | bit));
        }
        Ordered { guard: take(), lock }
    }
}

fn bit(lock: Lock) -> u8 {
    1 << lock as u8
}

impl<G: Deref> Deref for Ordered<G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.guard
    }
}

impl<G: DerefMut> DerefMut for Ordered<G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.guard
    }
}

impl<G> Drop for Ordered<G> {
    fn drop(&mut self) {
        if IS_CHECKED {
            HELD.with(|locks| locks.set(locks.get() & !bit(self.lock)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::panic::catch_unwind;

    fn take(lock: Lock) -> Ordered<Box<()>> {
        Ordered::take(lock, Box::default)
    }

    #[test]
    fn reentrant_or_out_of_order_locking_panics() {
        let state = take(Lock::State);
        let hub = take(Lock::Hub);
        catch_unwind(|| drop(take(Lock::State))).expect_err("the state is locked");
        catch_unwind(|| drop(take(Lock::Hashes))).expect_err("the hub comes later");
        drop(hub);
        drop((take(Lock::Hashes), state));
        drop(take(Lock::State));
    }
}
