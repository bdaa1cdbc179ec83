//! Locks for data shared between threads, re-exported from the standard library.
//!
//! The server's `thread_orders` tests replace them with `shuttle`'s locks, which control scheduling
//! so that a test can explore many interleavings.

#[cfg(feature = "shuttle")]
pub use shuttle::{
    sync::{Condvar, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard},
    thread_local,
};
#[cfg(not(feature = "shuttle"))]
pub use std::{
    sync::{Condvar, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard},
    thread_local,
};
