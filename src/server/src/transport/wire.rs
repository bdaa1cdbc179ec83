//! Converts Raft messages to and from the peer protocol.

use crate::consensus::is_id_of;
use bytes::Bytes;
use detcd_proto::raftpb as pb;
use detcd_proto::raftpb::raft_message::Payload as Wire;
use detcd_raft::{
    ConfState, Entry, EntryKind, Index, Loss, Message, NodeId, Payload, Provenance, RejectHint,
};
use detcd_state::apply::lineage::{decode_anchor, encode_anchor};
use detcd_state::apply::validation;
use prost::Message as _;

/// Why a peer's message can't be passed to the Raft core.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DecodeError {
    /// The message is malformed, is of an unknown kind, or has an invalid proposal.
    Invalid,
    /// Only releases before 1.0.0-rc.2 send such a message.
    TooOld,
}

/// The approximate size of a message on the wire.
pub(crate) fn size_bytes(message: &Message) -> usize {
    const FIXED_BYTES: usize = 72;
    FIXED_BYTES
        + match &message.payload {
            Payload::Append { entries, .. } => entries.iter().map(Entry::size_bytes).sum(),
            Payload::Propose { entries } => entries.iter().map(|data| data.len() + 8).sum(),
            _ => 0,
        }
}

/// Whether a message uses the bulk lane. See `docs/internals/raft.md` for ordering requirements.
pub(super) fn is_bulk(payload: &Payload) -> bool {
    match payload {
        // These messages must not overtake earlier entries. If they did, an append (even an empty
        // one) would be rejected, a commit notice would be ignored, and a snapshot offer would
        // start an unnecessary transfer.
        Payload::Append { .. }
        | Payload::Committed { .. }
        | Payload::Snapshot { .. }
        | Payload::Propose { .. } => true,
        Payload::PreVote { .. }
        | Payload::PreVoteResponse { .. }
        | Payload::Vote { .. }
        | Payload::VoteResponse { .. }
        | Payload::AppendResponse { .. }
        | Payload::Recover { .. }
        | Payload::RecoverResponse { .. }
        | Payload::Heartbeat { .. }
        | Payload::HeartbeatResponse { .. }
        | Payload::Halted { .. }
        | Payload::BeyondLog { .. }
        | Payload::Forked { .. }
        | Payload::ReadIndex { .. }
        | Payload::ReadIndexResponse { .. }
        | Payload::TimeoutNow => false,
    }
}

/// Encodes a message without its sender and receiver, which are known from the stream.
pub(crate) fn encode(message: Message) -> Bytes {
    let Message { term, payload, provenance, .. } = message;
    let wire = pb::RaftMessage {
        term,
        payload: Some(encode_payload(payload)),
        anchor: provenance.map(|provenance| encode_anchor(provenance.anchor)),
        stamp: provenance.and_then(|provenance| provenance.stamp),
        is_sole_voter: provenance.is_some_and(|provenance| provenance.is_sole_voter),
    };
    wire.encode_to_vec().into()
}

fn encode_payload(payload: Payload) -> Wire {
    match payload {
        Payload::PreVote { last_index, last_term } => {
            Wire::PreVote(pb::LogPosition { last_index, last_term })
        }
        Payload::PreVoteResponse { granted } => Wire::PreVoteResponse(pb::VoteResponse { granted }),
        Payload::Vote { last_index, last_term, transfer } => {
            Wire::Vote(pb::VoteRequest { last_index, last_term, transfer })
        }
        Payload::VoteResponse { granted } => Wire::VoteResponse(pb::VoteResponse { granted }),
        Payload::Committed { index, term } => {
            Wire::Committed(pb::LogPosition { last_index: index, last_term: term })
        }
        Payload::Append { prev_index, prev_term, commit, entries } => {
            let entries = entries.into_iter().map(encode_entry).collect();
            Wire::Append(pb::Append { prev_index, prev_term, commit, entries })
        }
        Payload::AppendResponse { index, reject } => {
            Wire::AppendResponse(encode_response(index, reject))
        }
        Payload::Recover { nonce, loss } => {
            Wire::Recover(pb::Recover { nonce, loss: encode_loss(loss) })
        }
        Payload::RecoverResponse { nonce, loss, last: (last_index, last_term), voters } => {
            let loss = encode_loss(loss);
            let voters = voters.into_iter().collect();
            Wire::RecoverResponse(pb::RecoverResponse {
                nonce,
                loss,
                last_index,
                last_term,
                voters,
            })
        }
        Payload::Heartbeat { commit, read_seq, matched: (matched_index, matched_term) } => {
            let matched_term = matched_term.unwrap_or(0);
            Wire::Heartbeat(pb::Heartbeat { commit, read_seq, matched_index, matched_term })
        }
        Payload::BeyondLog { index } => Wire::BeyondLog(index),
        Payload::Forked { echo, is_leader } => {
            Wire::Forked(pb::Forked { echo: Some(encode_anchor(echo)), is_leader })
        }
        Payload::Halted { last_index } => Wire::Halted(pb::Halted { last_index }),
        Payload::HeartbeatResponse { read_seq } => {
            Wire::HeartbeatResponse(pb::HeartbeatResponse { read_seq })
        }
        Payload::Propose { entries } => Wire::Propose(pb::Propose { entries }),
        Payload::ReadIndex { ctx } => Wire::ReadIndex(pb::ReadIndex { ctx }),
        Payload::ReadIndexResponse { ctx, index } => {
            Wire::ReadIndexResponse(pb::ReadIndexResponse { ctx, index: index.unwrap_or(0) })
        }
        Payload::TimeoutNow => Wire::TimeoutNow(pb::TimeoutNow {}),
        Payload::Snapshot { index, term, conf_state } => Wire::Snapshot(pb::SnapshotOffer {
            index,
            term,
            voters: conf_state.voters.into_iter().collect(),
            learners: conf_state.learners.into_iter().collect(),
        }),
    }
}

/// Decodes a message that was received on a stream from `from` to `to`.
pub(super) fn decode(from: NodeId, to: NodeId, message: Bytes) -> Result<Message, DecodeError> {
    let pb::RaftMessage { term, payload, anchor, stamp, is_sole_voter } =
        pb::RaftMessage::decode(message).map_err(|_| DecodeError::Invalid)?;
    let payload = decode_payload(from, payload.ok_or(DecodeError::Invalid)?)?;
    let provenance =
        anchor.map(|anchor| Provenance { anchor: decode_anchor(anchor), stamp, is_sole_voter });
    Ok(Message { from, to, term, payload, provenance })
}

fn decode_payload(from: NodeId, payload: Wire) -> Result<Payload, DecodeError> {
    Ok(match payload {
        Wire::PreVote(wire) => {
            Payload::PreVote { last_index: wire.last_index, last_term: wire.last_term }
        }
        Wire::PreVoteResponse(wire) => Payload::PreVoteResponse { granted: wire.granted },
        Wire::Vote(wire) => Payload::Vote {
            last_index: wire.last_index,
            last_term: wire.last_term,
            transfer: wire.transfer,
        },
        Wire::VoteResponse(wire) => Payload::VoteResponse { granted: wire.granted },
        Wire::Committed(wire) => {
            Payload::Committed { index: wire.last_index, term: wire.last_term }
        }
        Wire::Append(wire) => Payload::Append {
            prev_index: wire.prev_index,
            prev_term: wire.prev_term,
            commit: wire.commit,
            entries: wire.entries.into_iter().map(decode_entry).collect::<Result<_, _>>()?,
        },
        Wire::AppendResponse(wire) => {
            Payload::AppendResponse { index: wire.index, reject: decode_hint(wire) }
        }
        Wire::Recover(wire) => {
            Payload::Recover { nonce: wire.nonce, loss: decode_loss(wire.loss)? }
        }
        Wire::RecoverResponse(wire) => Payload::RecoverResponse {
            nonce: wire.nonce,
            loss: decode_loss(wire.loss)?,
            last: (wire.last_index, wire.last_term),
            voters: wire.voters.into_iter().collect(),
        },
        Wire::Heartbeat(wire) => {
            let matched = (wire.matched_index, nonzero(wire.matched_term));
            Payload::Heartbeat { commit: wire.commit, read_seq: wire.read_seq, matched }
        }
        Wire::BeyondLog(index) => Payload::BeyondLog { index },
        Wire::Forked(pb::Forked { echo, is_leader }) => {
            Payload::Forked { echo: decode_anchor(echo.ok_or(DecodeError::Invalid)?), is_leader }
        }
        Wire::Halted(wire) => Payload::Halted { last_index: wire.last_index },
        Wire::HeartbeatResponse(wire) => Payload::HeartbeatResponse { read_seq: wire.read_seq },
        Wire::Propose(wire) => {
            // Validate proposals here, because committing an entry that cannot be applied would
            // stop every member.
            let is_valid =
                |data| validation::check_forwarded(data).is_some_and(|id| is_id_of(from, id));
            if !wire.entries.iter().all(is_valid) {
                return Err(DecodeError::Invalid);
            }
            Payload::Propose { entries: wire.entries }
        }
        Wire::ReadIndex(wire) => Payload::ReadIndex { ctx: wire.ctx },
        Wire::ReadIndexResponse(wire) => {
            Payload::ReadIndexResponse { ctx: wire.ctx, index: nonzero(wire.index) }
        }
        Wire::TimeoutNow(_) => Payload::TimeoutNow,
        Wire::Snapshot(wire) => {
            let conf_state = ConfState {
                voters: wire.voters.into_iter().collect(),
                learners: wire.learners.into_iter().collect(),
            };
            Payload::Snapshot { index: wire.index, term: wire.term, conf_state }
        }
    })
}

/// Decodes an optional term or index, for which the peer protocol uses 0 as "none".
fn nonzero(number: u64) -> Option<u64> {
    (number != 0).then_some(number)
}

fn encode_response(index: Index, reject: Option<RejectHint>) -> pb::AppendResponse {
    let (hint_index, hint_term) = reject.map_or((0, 0), |hint| (hint.index, hint.term));
    pb::AppendResponse { index, rejected: reject.is_some(), hint_index, hint_term }
}

fn decode_hint(response: pb::AppendResponse) -> Option<RejectHint> {
    response.rejected.then_some(RejectHint { index: response.hint_index, term: response.hint_term })
}

/// Encodes what a damaged log has lost, or `None` for nothing.
fn encode_loss(loss: Loss) -> Option<pb::Loss> {
    match loss {
        Loss::None => None,
        Loss::Entries { term, index } => {
            Some(pb::Loss { last: Some(pb::LogPosition { last_index: index, last_term: term }) })
        }
        Loss::Unknown => unreachable!("a member with an unknown loss does not start"),
    }
}

/// Decodes what a damaged log has lost. A peer that omits `last` must get no response, which it
/// would take as permission to vote again.
fn decode_loss(loss: Option<pb::Loss>) -> Result<Loss, DecodeError> {
    let Some(loss) = loss else { return Ok(Loss::None) };
    let last = loss.last.ok_or(DecodeError::TooOld)?;
    Ok(Loss::Entries { term: last.last_term, index: last.last_index })
}

fn encode_entry(entry: Entry) -> pb::Entry {
    let kind = match entry.kind {
        EntryKind::Normal => pb::EntryKind::Normal,
        EntryKind::ConfChange => pb::EntryKind::ConfChange,
    };
    pb::Entry { term: entry.term, index: entry.index, kind: kind.into(), data: entry.data }
}

fn decode_entry(entry: pb::Entry) -> Result<Entry, DecodeError> {
    let kind = match pb::EntryKind::try_from(entry.kind).map_err(|_| DecodeError::Invalid)? {
        pb::EntryKind::Normal => EntryKind::Normal,
        pb::EntryKind::ConfChange => EntryKind::ConfChange,
    };
    Ok(Entry { term: entry.term, index: entry.index, kind, data: entry.data })
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_proto::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest};
    use detcd_state::apply::request::{self, Op};
    use detcd_state::auth::Identity;

    /// The first request ID of member 1.
    const ID: u64 = 1 << 48;

    fn is_accepted(op: Op) -> bool {
        is_accepted_with_id(ID, op)
    }

    fn is_accepted_with_id(id: u64, op: Op) -> bool {
        let entries = vec![request::encode(id, &Identity::Anonymous, op)];
        let message = Message {
            from: 1,
            to: 2,
            term: 1,
            payload: Payload::Propose { entries },
            provenance: None,
        };
        decode(1, 2, encode(message)).is_ok()
    }

    #[test]
    fn a_forwarded_request_must_not_have_the_id_of_another_member() {
        let put = Op::Put(PutRequest { key: "k".into(), ..Default::default() });
        assert!(is_accepted_with_id(ID + 5, put.clone()));
        assert!(!is_accepted_with_id(2 * ID + 5, put));
    }

    #[test]
    fn forwarded_request_is_validated_without_size_limits() {
        let without_key = PutRequest::default();
        assert!(!is_accepted(Op::Put(without_key)));

        let success = vec![RequestOp { request: None }];
        assert!(!is_accepted(Op::Txn(TxnRequest { success, ..Default::default() })));

        let compare = vec![Compare { key: "k".into(), ..Default::default() }; 5_000];
        assert!(is_accepted(Op::Txn(TxnRequest { compare, ..Default::default() })));
    }
}
