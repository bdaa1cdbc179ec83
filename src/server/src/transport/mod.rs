//! The connections to the other members: one stream to each, its queue, and the encoding of
//! messages.

pub(crate) mod contact;
pub(crate) mod dialer;
pub(crate) mod outbox;
pub(crate) mod peer_log;
pub(crate) mod prober;
pub(crate) mod source;
pub(crate) mod streams;
pub(crate) mod transfers;
pub(crate) mod wire;
