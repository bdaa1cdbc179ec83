//! The locks of data that several threads use: those of the standard library.
//!
//! The server's `thread_orders` tests replace them by locks of `shuttle`. These decide which
//! thread runs next, so that a test can try many orders.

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
