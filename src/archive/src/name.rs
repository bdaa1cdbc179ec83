//! Archive file names, which hold everything needed to plan a restore.
//!
//! ```text
//! WRITER.writer                                   an archiver has started
//! GENERATION_FROM_TO_EARLIEST-LATEST-BYTES.segment  the revisions between two positions
//! GENERATION_POSITION.head                          the generation has reached this position
//! GENERATION_BASE_INDEX.part                        a piece of a snapshot
//! GENERATION_BASE_DETAILS.base                      all parts of that snapshot are written
//! ```
//!
//! Each group consists of its type's fields, joined by `-`. Only segments and parts have a payload.
//! The head makes the loss of the last segment detectable. Files with any other name are never read
//! or deleted.

use crate::timestamp::Timestamp;
use detcd_state::counter::is_counter;
use std::fmt;

/// The upper bound on counts, sizes and times in a name, which keeps their sums from overflowing.
/// It equals 64 TiB, or over two thousand years in milliseconds.
pub(crate) const NUMBER_MAX: i64 = 1 << 46;

/// Identifies a generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GenerationId {
    /// The generation number, starting at 1.
    pub number: i64,
    /// The writer that started the generation, which keeps IDs unique across archivers.
    pub writer: i64,
    /// The cluster ID.
    pub cluster_id: u64,
}

/// The boundary between two segments. Positions ascend along a generation.
///
/// The writer is compared first, so a successor's segments take precedence over a late write from a
/// superseded archiver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The writer number, which starts at 1 and increases each time an archiver starts on this
    /// archive.
    pub writer: i64,
    /// The number of segments written to the generation so far, before any merging.
    pub sequence: i64,
    /// The last revision at this position.
    pub revision: i64,
    /// How long archivers have run on this archive in total, by their monotonic clocks. Retention
    /// uses this, so that neither a wrong wall clock nor a long outage expires files.
    pub uptime_ms: i64,
}

/// Describes a segment, which has the revisions after `from` up to and including `to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    /// The generation that contains the segment.
    pub generation: GenerationId,
    /// The end of the previous segment.
    pub from: Position,
    /// The end of this segment.
    pub to: Position,
    /// The earliest time that it records.
    pub earliest: Timestamp,
    /// The latest time that it records.
    pub latest: Timestamp,
    /// The size of its payload, before compression.
    pub size_bytes: i64,
}

impl SegmentName {
    /// Whether this segment spans all of `other`, as after a merge.
    pub(crate) fn covers(&self, other: &SegmentName) -> bool {
        self.from.sequence <= other.from.sequence && other.to.sequence <= self.to.sequence
    }
}

/// Identifies a base, and its parts. Later bases of a generation compare higher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BaseId {
    /// The generation that contains the base.
    pub generation: GenerationId,
    /// See [`Position::writer`].
    pub writer: i64,
    /// When its upload began; see [`Position::uptime_ms`].
    pub uptime_ms: i64,
    /// When the member began to send it.
    pub time: Timestamp,
}

/// Describes a base snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BaseName {
    /// The base's ID.
    pub id: BaseId,
    /// The revision of the snapshot, as read from the file.
    pub revision: i64,
    /// Its compact revision, or 0.
    pub compact_revision: i64,
    /// Twice the auth revision, plus one if authentication is enabled. It changes with users and
    /// roles.
    pub auth_version: i64,
    /// The number of parts.
    pub part_count: i64,
    /// The size of the snapshot.
    pub size_bytes: i64,
}

/// The name of any file of an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Name {
    Writer(i64),
    Base(BaseName),
    Part(BaseId, i64),
    Segment(SegmentName),
    Head(GenerationId, Position),
}

impl Name {
    /// Returns `None` unless `text` is exactly what an archiver would write.
    pub(crate) fn parse(text: &str) -> Option<Name> {
        let (stem, kind) = text.split_once('.')?;
        let mut fields = Fields(stem.split(['-', '_']));

        let name = match kind {
            "writer" => Name::Writer(fields.number()?),
            "head" => Name::Head(fields.generation()?, fields.position()?),
            "part" => Name::Part(fields.base()?, fields.number()?),
            "segment" => Name::Segment(SegmentName {
                generation: fields.generation()?,
                from: fields.position()?,
                to: fields.position()?,
                earliest: Timestamp(fields.number()?),
                latest: Timestamp(fields.number()?),
                size_bytes: fields.number()?,
            }),
            "base" => Name::Base(BaseName {
                id: fields.base()?,
                revision: fields.counter()?,
                compact_revision: fields.counter()?,
                auth_version: fields.counter()?,
                part_count: fields.number()?,
                size_bytes: fields.number()?,
            }),
            _ => return None,
        };
        if name.to_string() == text { Some(name) } else { None }
    }

    pub(crate) fn generation(&self) -> Option<GenerationId> {
        match self {
            Name::Writer(_) => None,
            Name::Base(BaseName { id, .. }) | Name::Part(id, _) => Some(id.generation),
            Name::Segment(SegmentName { generation, .. }) | Name::Head(generation, _) => {
                Some(*generation)
            }
        }
    }
}

/// The fields of a name that are not parsed yet.
struct Fields<'a>(std::str::Split<'a, [char; 2]>);

impl Fields<'_> {
    fn number(&mut self) -> Option<i64> {
        self.counter().filter(|number| *number <= NUMBER_MAX)
    }

    /// Parses a revision. Revisions have a higher limit than other fields, because a restore may
    /// bump them by a large amount.
    fn counter(&mut self) -> Option<i64> {
        self.0.next()?.parse().ok().filter(|number: &i64| is_counter(*number))
    }

    fn generation(&mut self) -> Option<GenerationId> {
        Some(GenerationId {
            number: self.number()?,
            writer: self.number()?,
            cluster_id: u64::from_str_radix(self.0.next()?, 16).ok()?,
        })
    }

    fn position(&mut self) -> Option<Position> {
        Some(Position {
            writer: self.number()?,
            sequence: self.number()?,
            revision: self.counter()?,
            uptime_ms: self.number()?,
        })
    }

    fn base(&mut self) -> Option<BaseId> {
        Some(BaseId {
            generation: self.generation()?,
            writer: self.number()?,
            uptime_ms: self.number()?,
            time: Timestamp(self.number()?),
        })
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Name::Writer(writer) => write!(f, "{writer:06}.writer"),
            Name::Head(generation, position) => write!(f, "{generation}_{position}.head"),
            Name::Part(base, index) => write!(f, "{base}_{index:06}.part"),
            Name::Segment(SegmentName { generation, from, to, earliest, latest, size_bytes }) => {
                write!(
                    f,
                    "{generation}_{from}_{to}_{}-{}-{size_bytes}.segment",
                    earliest.0, latest.0
                )
            }
            Name::Base(base) => {
                write!(f, "{}_{}-{}", base.id, base.revision, base.compact_revision)?;
                write!(f, "-{}-{}-{}.base", base.auth_version, base.part_count, base.size_bytes)
            }
        }
    }
}

impl fmt::Display for GenerationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:04}-{}-{:x}", self.number, self.writer, self.cluster_id)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:04}-{:09}-{}-{}", self.writer, self.sequence, self.revision, self.uptime_ms)
    }
}

impl fmt::Display for BaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{:04}-{}-{}", self.generation, self.writer, self.uptime_ms, self.time.0)
    }
}
