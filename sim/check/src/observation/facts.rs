//! The inputs of the Raft checker: what members report, and what is on their disks.

use crate::member_set::MemberSet;

/// Something that a member reported, or that the simulator did to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fact {
    /// The process started; its former memory is gone.
    Started,
    /// The member has become the leader of a term.
    Leads {
        term: u64,
        /// The ID of the member, which the others use in their votes.
        id: u64,
    },
    /// Term, vote and commit, once they are durable.
    HardState {
        term: u64,
        vote: u64,
        commit: u64,
    },
    /// The entries up to `last_index` are durable on this member.
    Persisted {
        last_index: u64,
    },
    Committed {
        index: u64,
        term: u64,
        checksum: u32,
    },
    Applied {
        index: u64,
        term: u64,
        revision: i64,
        state_hash: u64,
    },
    /// The log of a restarted member.
    Recovered {
        term: u64,
        vote: u64,
        last_index: u64,
        commit: u64,
    },
    /// The member continues from the state of a checkpoint, its own or another member's.
    Loaded {
        index: u64,
        revision: i64,
        state_hash: u64,
    },
    /// The member has written a checkpoint with this state.
    Checkpointed {
        index: u64,
        revision: i64,
        state_hash: u64,
    },
    /// The member has durably installed a snapshot that ends at this entry.
    Installed {
        index: u64,
        term: u64,
    },
    /// The membership after entry `index`.
    Members {
        index: u64,
        configuration: Configuration,
    },
    /// A leader appended a membership change to its log.
    ChangeProposed {
        index: u64,
        term: u64,
        commit: u64,
        applied: u64,
    },
    /// The simulator corrupted the disk of the member, so it may have lost what it had reported as
    /// durable.
    Damaged,
    /// The simulator corrupted checkpoints of the member. Entries that were durable only through an
    /// installed snapshot may be lost. Entries in its log still count.
    CheckpointsCorrupted,
    /// The simulator corrupted the state in the member's memory. It may differ from the others'
    /// until the member loads a correct checkpoint or snapshot.
    Corrupted,
    /// The simulator has checked that the corrupt value is gone.
    Intact,
}

/// The members after some entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Configuration {
    pub voters: MemberSet,
    pub learners: MemberSet,
    /// The slots of removed members.
    pub removed: MemberSet,
    /// Those of them that hold a member with another ID now, as a pod does that has rejoined.
    pub reused: MemberSet,
}

/// The state of one log index on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DurableEntry {
    Holds {
        term: u64,
    },
    /// An intact checkpoint includes the entry.
    Covered,
    /// There is no such entry. The log ends at this index.
    EndsAt(u64),
    /// Injected read errors made the member cut its log short. Its vote file records the last entry
    /// that it had, and it votes as if it still had that entry.
    RecordedLoss {
        last_term: u64,
        last_index: u64,
    },
    /// The simulator corrupted the disk, so it is exempt from the check.
    Destroyed,
}
