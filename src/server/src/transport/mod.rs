//! The connections to the other members: one stream to each, its queue, and the encoding of
//! messages.

pub mod dialer;
pub mod outbox;
pub mod prober;
pub mod streams;
pub mod transfers;
pub mod wire;
