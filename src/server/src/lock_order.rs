//! Checks the order in which a thread takes locks that it holds at the same time.
//!
//! The calls of clients run on other threads than consensus. Two threads that take two locks in
//! different orders can wait for each other forever. So can a thread that locks the state for
//! reading twice, if another one waits to write in between. Neither happens while one thread does
//! everything, as in the simulator. So the simulator and all debug builds check the order itself.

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
    /// The locks that this thread holds: one bit for each.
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
            assert!(held < bit, "{lock:?} is locked after itself or a later one: {held:#b}");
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
    fn a_lock_is_refused_after_itself_or_a_later_one() {
        let state = take(Lock::State);
        let hub = take(Lock::Hub);
        catch_unwind(|| drop(take(Lock::State))).expect_err("the state is locked");
        catch_unwind(|| drop(take(Lock::Hashes))).expect_err("the hub comes later");
        drop(hub);
        drop((take(Lock::Hashes), state));
        drop(take(Lock::State));
    }
}
