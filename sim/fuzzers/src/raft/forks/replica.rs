//! A member, together with the identities of the entries that it holds in memory and on disk.

use std::borrow::Borrow;
use std::collections::VecDeque;

use bytes::Bytes;
use detcd_raft::{Entry, Message, Recovered, Term};

use crate::raft::disk::Image;
use crate::raft::forks::tree::EntryId;
use crate::raft::member::Member;

/// The true state of a member when it created a message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender {
    pub(super) last: EntryId,
    /// The last committed entry before and after the input that caused the message.
    pub(super) committed_before: EntryId,
    pub(super) committed: EntryId,
    pub(super) term: Term,
    pub(super) is_leader: bool,
}

/// A message with the state of its sender, which only the checks can see.
#[derive(Clone, Debug)]
pub(super) struct TracedMessage {
    pub(super) message: Message,
    pub(super) sender: Sender,
}

impl Borrow<Message> for TracedMessage {
    fn borrow(&self) -> &Message {
        &self.message
    }
}

/// A copy of a member's disk.
#[derive(Clone)]
pub(super) struct DiskCopy {
    image: Image,
    checkpointed: EntryId,
    is_sole_founder: bool,
}

pub(super) struct Replica {
    /// The data of each entry on this member's disk ends with its identity; see [`tag`].
    pub(super) member: Member,
    /// The last entry of the log in memory.
    pub(super) last: EntryId,
    /// The entry at the commit index.
    pub(super) committed: EntryId,
    /// The last entry of the checkpoint on disk.
    pub(super) checkpointed: EntryId,
    /// The last entry of the snapshot in `member.install`.
    pub(super) installing: EntryId,
    /// The messages that wait for each pending write.
    pub(super) after_write: VecDeque<Vec<TracedMessage>>,
    /// Earlier contents of the disk, beginning with those that it had before its first start.
    pub(super) copies: Vec<DiskCopy>,
    /// Whether the disk was ever replaced, so that the member may have broken a promise.
    pub(super) was_replaced: bool,
    /// Whether the member has halted. It then stays down until it gets another disk.
    pub(super) has_halted: bool,
}

impl Replica {
    pub(super) fn new(member: Member) -> Replica {
        let is_empty = member.disk.image.manifest.index == 0;
        let first = if is_empty { EntryId::EMPTY } else { EntryId::BOOTSTRAP };
        let mut replica = Replica {
            member,
            last: first,
            committed: first,
            checkpointed: first,
            installing: first,
            after_write: VecDeque::new(),
            copies: Vec::new(),
            was_replaced: false,
            has_halted: false,
        };
        replica.copy_disk();
        replica
    }

    pub(super) fn copy_disk(&mut self) {
        self.copies.push(DiskCopy {
            image: self.member.disk.image.clone(),
            checkpointed: self.checkpointed,
            is_sole_founder: self.member.config.is_sole_founder,
        });
    }

    /// Replaces the disk of a stopped member with the copy at `position`.
    pub(super) fn replace_disk(&mut self, position: usize) {
        let DiskCopy { image, checkpointed, is_sole_founder } = self.copies[position].clone();
        self.member.disk.image = image;
        self.member.config.is_sole_founder = is_sole_founder;
        self.checkpointed = checkpointed;
        self.was_replaced = true;
        self.has_halted = false;
    }

    /// Reads the disk, and returns its contents with the identity of each entry.
    pub(super) fn recover(&self) -> (Recovered, Vec<EntryId>) {
        let mut recovered = self.member.disk.image.recover();
        let identities = recovered.entries.iter_mut().map(untag).collect();
        (recovered, identities)
    }
}

/// Appends its identity to an entry that goes to disk, so that the identity shares the entry's fate
/// in torn writes and disk copies.
pub(super) fn tag(entry: &mut Entry, identity: EntryId) {
    entry.data = Bytes::from([&entry.data[..], &identity.0.to_be_bytes()].concat());
}

fn untag(entry: &mut Entry) -> EntryId {
    let tag = entry.data.split_off(entry.data.len() - size_of::<u32>());
    EntryId(u32::from_be_bytes(tag[..].try_into().expect("the tag has four bytes")))
}
