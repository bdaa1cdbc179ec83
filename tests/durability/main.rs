//! Injects crashes at every disk operation, torn sectors and bit flips. Acknowledged data must
//! survive, and untrustworthy data must be rejected.

mod checkpoint;
mod disk;
mod outcomes;
mod real;
mod salvage;
mod wal;
