//! Tests with crashes at every disk operation, torn sectors and flipped bits. Acknowledged data
//! must be there afterwards, and data that can't be trusted must be refused.

mod checkpoint;
mod disk;
mod outcomes;
mod real;
mod salvage;
mod wal;
