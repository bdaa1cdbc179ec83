//! Converts messages of the consensus core to the peer protocol and back.

use detcd_proto::raftpb as pb;
use detcd_proto::raftpb::raft_message::Payload as Wire;
use detcd_raft::{ConfState, Entry, EntryKind, Index, Loss, Message, NodeId, Payload, RejectHint};
use detcd_state::apply::request;

/// The approximate size of a message on the wire.
pub(crate) fn size_bytes(message: &Message) -> usize {
    const FIXED_BYTES: usize = 32;
    FIXED_BYTES
        + match &message.payload {
            Payload::Append { entries, .. } => entries.iter().map(Entry::size_bytes).sum(),
            Payload::Propose { entries } => entries.iter().map(|data| data.len() + 8).sum(),
            _ => 0,
        }
}

/// Encodes a message without its sender and receiver, which are known from the stream.
pub(crate) fn encode(message: Message) -> pb::RaftMessage {
    pb::RaftMessage { term: message.term, payload: Some(encode_payload(message.payload)) }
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
        Payload::RecoveringAppendResponse { index, reject } => {
            Wire::RecoveringAppendResponse(encode_response(index, reject))
        }
        Payload::Recover { nonce, loss } => {
            Wire::Recover(pb::Recover { nonce, loss: encode_loss(loss) })
        }
        Payload::RecoverResponse { nonce, index, loss, last: (last_index, last_term), voters } => {
            let (loss, voters) = (encode_loss(loss), voters.into_iter().collect());
            let response =
                pb::RecoverResponse { nonce, index, loss, last_index, last_term, voters };
            Wire::RecoverResponse(response)
        }
        Payload::Heartbeat { commit, read_seq, matched: (matched_index, matched_term) } => {
            Wire::Heartbeat(pb::Heartbeat { commit, read_seq, matched_index, matched_term })
        }
        Payload::BeyondLog { index } => Wire::BeyondLog(index),
        Payload::Halted { last_index } => Wire::Halted(pb::Halted { last_index }),
        Payload::HeartbeatResponse { read_seq } => {
            Wire::HeartbeatResponse(pb::HeartbeatResponse { read_seq })
        }
        Payload::Propose { entries } => Wire::Propose(pb::Propose { entries }),
        Payload::ProposeConfChange { data, change: _ } => {
            Wire::ProposeConfChange(pb::ProposeConfChange { data })
        }
        Payload::ReadIndex { ctx } => Wire::ReadIndex(pb::ReadIndex { ctx }),
        Payload::ReadIndexResponse { ctx, index } => {
            Wire::ReadIndexResponse(pb::ReadIndexResponse { ctx, index })
        }
        Payload::TransferLeader { target } => Wire::TransferLeader(pb::TransferLeader { target }),
        Payload::TimeoutNow => Wire::TimeoutNow(pb::TimeoutNow {}),
        Payload::Snapshot { index, term, conf_state } => Wire::Snapshot(pb::SnapshotOffer {
            index,
            term,
            voters: conf_state.voters.into_iter().collect(),
            learners: conf_state.learners.into_iter().collect(),
        }),
    }
}

/// Decodes a message; `None` if this member does not know its kind, or can't read its proposals.
pub(crate) fn decode(from: NodeId, to: NodeId, message: pb::RaftMessage) -> Option<Message> {
    let payload = decode_payload(message.payload?)?;
    Some(Message { from, to, term: message.term, payload })
}

fn decode_payload(payload: Wire) -> Option<Payload> {
    Some(match payload {
        Wire::PreVote(p) => Payload::PreVote { last_index: p.last_index, last_term: p.last_term },
        Wire::PreVoteResponse(p) => Payload::PreVoteResponse { granted: p.granted },
        Wire::Vote(p) => {
            Payload::Vote { last_index: p.last_index, last_term: p.last_term, transfer: p.transfer }
        }
        Wire::VoteResponse(p) => Payload::VoteResponse { granted: p.granted },
        Wire::Committed(p) => Payload::Committed { index: p.last_index, term: p.last_term },
        Wire::Append(p) => Payload::Append {
            prev_index: p.prev_index,
            prev_term: p.prev_term,
            commit: p.commit,
            entries: p.entries.into_iter().map(decode_entry).collect::<Option<_>>()?,
        },
        Wire::AppendResponse(p) => Payload::AppendResponse { index: p.index, reject: hint(p) },
        Wire::RecoveringAppendResponse(p) => {
            Payload::RecoveringAppendResponse { index: p.index, reject: hint(p) }
        }
        Wire::Recover(p) => Payload::Recover { nonce: p.nonce, loss: decode_loss(p.loss) },
        Wire::RecoverResponse(p) => {
            let (last, voters) = ((p.last_index, p.last_term), p.voters.into_iter().collect());
            let (nonce, index, loss) = (p.nonce, p.index, decode_loss(p.loss));
            Payload::RecoverResponse { nonce, index, loss, last, voters }
        }
        Wire::Heartbeat(p) => {
            let matched = (p.matched_index, p.matched_term);
            Payload::Heartbeat { commit: p.commit, read_seq: p.read_seq, matched }
        }
        Wire::BeyondLog(index) => Payload::BeyondLog { index },
        Wire::Halted(p) => Payload::Halted { last_index: p.last_index },
        Wire::HeartbeatResponse(p) => Payload::HeartbeatResponse { read_seq: p.read_seq },
        Wire::Propose(p) => {
            // An entry that no member can apply would stop all of them.
            let is_request = |data| request::try_decode(data).is_ok_and(|r| r.op.is_some());
            p.entries.iter().all(is_request).then_some(Payload::Propose { entries: p.entries })?
        }
        Wire::ProposeConfChange(p) => {
            let change = request::core_change(&request::try_decode_conf_change(&p.data)?)?;
            Payload::ProposeConfChange { data: p.data, change }
        }
        Wire::ReadIndex(p) => Payload::ReadIndex { ctx: p.ctx },
        Wire::ReadIndexResponse(p) => Payload::ReadIndexResponse { ctx: p.ctx, index: p.index },
        Wire::TransferLeader(p) => Payload::TransferLeader { target: p.target },
        Wire::TimeoutNow(_) => Payload::TimeoutNow,
        Wire::Snapshot(p) => {
            let conf_state = ConfState {
                voters: p.voters.into_iter().collect(),
                learners: p.learners.into_iter().collect(),
            };
            Payload::Snapshot { index: p.index, term: p.term, conf_state }
        }
    })
}

fn encode_response(index: Index, reject: Option<RejectHint>) -> pb::AppendResponse {
    let (hint_index, hint_term) = reject.map_or((0, 0), |hint| (hint.index, hint.term));
    pb::AppendResponse { index, rejected: reject.is_some(), hint_index, hint_term }
}

fn hint(response: pb::AppendResponse) -> Option<RejectHint> {
    response.rejected.then_some(RejectHint { index: response.hint_index, term: response.hint_term })
}

fn encode_loss(loss: Loss) -> Option<pb::Loss> {
    let last = match loss {
        Loss::None => return None,
        Loss::Entries { term, index } => {
            Some(pb::LogPosition { last_index: index, last_term: term })
        }
        Loss::Unknown => None,
    };
    Some(pb::Loss { last })
}

fn decode_loss(loss: Option<pb::Loss>) -> Loss {
    match loss.map(|loss| loss.last) {
        None => Loss::None,
        Some(Some(last)) => Loss::Entries { term: last.last_term, index: last.last_index },
        Some(None) => Loss::Unknown,
    }
}

fn encode_entry(entry: Entry) -> pb::Entry {
    let kind = match entry.kind {
        EntryKind::Normal => pb::EntryKind::Normal,
        EntryKind::ConfChange => pb::EntryKind::ConfChange,
    };
    pb::Entry { term: entry.term, index: entry.index, kind: kind.into(), data: entry.data }
}

fn decode_entry(entry: pb::Entry) -> Option<Entry> {
    let kind = match pb::EntryKind::try_from(entry.kind).ok()? {
        pb::EntryKind::Normal => EntryKind::Normal,
        pb::EntryKind::ConfChange => EntryKind::ConfChange,
    };
    Some(Entry { term: entry.term, index: entry.index, kind, data: entry.data })
}
