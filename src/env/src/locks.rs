//! Locks for data shared between threads, which return their guard directly.
//!
//! They panic if an earlier holder panicked. The daemon exits on the first panic anyway, but in a
//! test this keeps the panic of a background task from going unnoticed.
//!
//! The server's `thread_orders` tests back them with `shuttle`'s locks, which control scheduling so
//! that a test can explore many interleavings. Locks that should not be scheduling points there,
//! such as those of the test clock and the metrics, come from the standard library instead.

#[cfg(feature = "shuttle")]
use shuttle as backend;
#[cfg(not(feature = "shuttle"))]
use std as backend;

pub use backend::sync::{Condvar, MutexGuard, RwLockReadGuard, RwLockWriteGuard};
pub use backend::thread_local;

/// A mutual exclusion lock.
#[derive(Debug, Default)]
pub struct Mutex<T>(backend::sync::Mutex<T>);

impl<T> Mutex<T> {
    /// Creates an unlocked mutex.
    pub const fn new(value: T) -> Mutex<T> {
        Mutex(backend::sync::Mutex::new(value))
    }

    /// Blocks until the lock is acquired.
    #[track_caller]
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().expect("lock poisoned")
    }

    /// Acquires the lock without blocking. Returns `None` if it is held or poisoned.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        self.0.try_lock().ok()
    }

    /// Consumes the mutex and returns its value.
    #[track_caller]
    pub fn into_inner(self) -> T {
        self.0.into_inner().expect("lock poisoned")
    }
}

/// A lock for many readers or one writer.
#[derive(Debug)]
pub struct RwLock<T>(backend::sync::RwLock<T>);

impl<T> RwLock<T> {
    /// Creates an unlocked lock.
    pub fn new(value: T) -> RwLock<T> {
        RwLock(backend::sync::RwLock::new(value))
    }

    /// Blocks until shared access is acquired.
    #[track_caller]
    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        self.0.read().expect("lock poisoned")
    }

    /// Blocks until exclusive access is acquired.
    #[track_caller]
    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        self.0.write().expect("lock poisoned")
    }
}
