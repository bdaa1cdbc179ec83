//! The connections to the other members: one stream to each, its queue, and the encoding of
//! messages.

/// Opens connections.
pub mod dialer;
/// The queue of messages for one member.
pub mod outbox;
/// Measures round trips, and asks for versions.
pub mod prober;
/// The connections to the other members.
pub mod streams;
/// Checkpoints that are being sent to other members.
pub mod transfers;
/// Converts messages of the core to protobuf and back.
pub mod wire;
