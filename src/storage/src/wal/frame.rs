//! The WAL batch format, which uses chained checksums and distinguishes torn writes from
//! corruption.
//!
//! Each append writes one batch with one fsync. The next batch is written only after that fsync
//! returns, so only the last batch can be torn. The sectors missing from a torn batch read as
//! zeros, because a segment's tail is zeroed before anything is appended. A checksum mismatch
//! therefore counts as a torn write only if the first invalid part overlaps an all-zero sector. Any
//! other mismatch is corruption.
//!
//! ```text
//! batch    magic u32 | header crc u32 | sequence u64 | body length u64 |
//!          chain before u32 | count u32
//!          record ...
//!          end magic u32 | chain after u32
//! record   body length u32 | chain u32 | kind u8 | entry kind u8 | 6 zeros | body | padding to 8
//! ```
//!
//! A batch header's checksum also covers the batch's position (member, segment, offset), so bytes
//! inside a value are never mistaken for a header.

use bytes::{BufMut, Bytes, BytesMut};
use detcd_env::SECTOR_BYTES;
use detcd_raft::{Entry, EntryKind, HardState};
use detcd_state::counter::is_counter;
use std::ops::Range;

const BATCH_MAGIC: u32 = 0x4854_4342;
const END_MAGIC: u32 = 0x444e_4542;
pub(crate) const BATCH_HEADER_BYTES: usize = 32;
const TRAILER_BYTES: usize = 8;
const RECORD_HEADER_BYTES: usize = 8;
/// The start of a record's body: its kind, the entry's kind, and six zeros.
const TAG_BYTES: usize = 8;
/// The tag, the term and the index, which precede an entry's data.
const ENTRY_FIXED_BYTES: usize = TAG_BYTES + 16;
const HARD_STATE_BYTES: usize = TAG_BYTES + 24;
const RESET_BYTES: usize = TAG_BYTES + 16;

const KIND_HARD_STATE: u8 = 1;
const KIND_ENTRY: u8 = 2;
const KIND_RESET: u8 = 3;

/// The position of a batch, which is part of the checksum of its header.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchPosition {
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    pub(crate) segment: u64,
    pub(crate) offset: u64,
}

impl BatchPosition {
    /// The initial value for the checksum of a batch header at this position.
    fn salt(&self) -> u32 {
        let BatchPosition { cluster_id, member_id, segment, offset } = *self;
        let mut bytes = [0; 32];
        let numbers = [cluster_id, member_id, segment, offset];
        for (slot, number) in bytes.as_chunks_mut::<8>().0.iter_mut().zip(numbers) {
            *slot = number.to_le_bytes();
        }
        crc32c::crc32c(&bytes)
    }
}

/// A WAL record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// Replaces the previous HardState.
    HardState(HardState),
    /// A Raft entry, which replaces all entries at or above its index.
    Entry(Entry),
    /// A checkpoint replaced the whole log; the next entry has index `index + 1`.
    Reset {
        /// The last entry that the checkpoint includes.
        index: u64,
        /// The term of that entry.
        term: u64,
    },
}

impl Record {
    /// Whether the record's terms and indexes are within the range that Raft can write.
    fn is_in_range(&self) -> bool {
        match self {
            Record::HardState(state) => is_counter(state.term) && is_counter(state.commit),
            Record::Entry(entry) => {
                is_counter(entry.term) && is_counter(entry.index) && entry.index > 0
            }
            Record::Reset { index, term } => is_counter(*index) && is_counter(*term),
        }
    }
}

fn padded(length: usize) -> usize {
    length.next_multiple_of(8)
}

/// The size of an entry's record, for `data` bytes of payload.
pub(crate) fn entry_bytes(data: usize) -> usize {
    RECORD_HEADER_BYTES + padded(ENTRY_FIXED_BYTES + data)
}

pub(crate) const fn hard_state_bytes() -> usize {
    RECORD_HEADER_BYTES + HARD_STATE_BYTES
}

pub(crate) const fn reset_bytes() -> usize {
    RECORD_HEADER_BYTES + RESET_BYTES
}

/// The size of a batch whose records total `records` bytes.
pub(crate) const fn batch_bytes(records: usize) -> usize {
    BATCH_HEADER_BYTES + records + TRAILER_BYTES
}

/// Encodes one batch into a buffer. Copies the data of each entry once, and allocates nothing once
/// the buffer has grown.
pub(crate) struct BatchWriter<'a> {
    buffer: &'a mut BytesMut,
    chain_before: u32,
    chain: u32,
    count: u32,
}

impl<'a> BatchWriter<'a> {
    /// Starts a batch. `chain` is the checksum chain after the previous batch, and `buffer` must be
    /// empty.
    pub(crate) fn new(buffer: &'a mut BytesMut, chain: u32) -> BatchWriter<'a> {
        assert!(buffer.is_empty(), "{} bytes of another batch are in the buffer", buffer.len());
        buffer.put_bytes(0, BATCH_HEADER_BYTES);
        BatchWriter { buffer, chain_before: chain, chain, count: 0 }
    }

    pub(crate) fn hard_state(&mut self, state: &HardState) {
        let start = self.begin(KIND_HARD_STATE, 0, HARD_STATE_BYTES);
        self.buffer.put_u64_le(state.term);
        self.buffer.put_u64_le(state.vote.unwrap_or(0));
        self.buffer.put_u64_le(state.commit);
        self.end(start);
    }

    pub(crate) fn entry(&mut self, entry: &Entry) {
        let kind = match entry.kind {
            EntryKind::Normal => 0,
            EntryKind::ConfChange => 1,
        };
        let start = self.begin(KIND_ENTRY, kind, ENTRY_FIXED_BYTES + entry.data.len());
        self.buffer.put_u64_le(entry.term);
        self.buffer.put_u64_le(entry.index);
        self.buffer.put_slice(&entry.data);
        self.end(start);
    }

    pub(crate) fn reset(&mut self, index: u64, term: u64) {
        let start = self.begin(KIND_RESET, 0, RESET_BYTES);
        self.buffer.put_u64_le(index);
        self.buffer.put_u64_le(term);
        self.end(start);
    }

    /// Writes the header of a record, with room for its checksum. Returns the record's offset.
    fn begin(&mut self, kind: u8, entry_kind: u8, length: usize) -> usize {
        let start = self.buffer.len();
        let length = u32::try_from(length).expect("an entry is far shorter than 4 GiB");
        self.buffer.put_u32_le(length);
        self.buffer.put_u32_le(0);
        self.buffer.put_slice(&[kind, entry_kind, 0, 0, 0, 0, 0, 0]);
        start
    }

    /// Pads the record that begins at `start`, and fills in its checksum.
    fn end(&mut self, start: usize) {
        let length = self.buffer.len() - start;
        self.buffer.put_bytes(0, padded(length) - length);
        self.chain = record_chain(self.chain, &self.buffer[start..]);
        self.buffer[start + 4..start + 8].copy_from_slice(&self.chain.to_le_bytes());
        self.count += 1;
    }

    /// Completes the batch. Returns the checksum chain after it.
    pub(crate) fn finish(self, position: BatchPosition, sequence: u64) -> u32 {
        assert!(self.count > 0, "batch must not be empty");
        self.buffer.put_u32_le(END_MAGIC);
        self.buffer.put_u32_le(self.chain);

        // Fill in the header, for which `new` has left room.
        let body = (self.buffer.len() - BATCH_HEADER_BYTES) as u64;
        let header = &mut self.buffer[..BATCH_HEADER_BYTES];
        header[0..4].copy_from_slice(&BATCH_MAGIC.to_le_bytes());
        header[8..16].copy_from_slice(&sequence.to_le_bytes());
        header[16..24].copy_from_slice(&body.to_le_bytes());
        header[24..28].copy_from_slice(&self.chain_before.to_le_bytes());
        header[28..32].copy_from_slice(&self.count.to_le_bytes());
        let crc = crc32c::crc32c_append(position.salt(), &header[8..]);
        header[4..8].copy_from_slice(&crc.to_le_bytes());
        self.chain
    }
}

/// Extends the running checksum `chain` by a record, except bytes 4 to 7, which store the result.
fn record_chain(chain: u32, record: &[u8]) -> u32 {
    let chain = crc32c::crc32c_append(chain, &record[..4]);
    crc32c::crc32c_append(chain, &record[8..])
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

#[derive(Debug, PartialEq, Eq)]
struct BatchHeader {
    sequence: u64,
    body: u64,
    chain_before: u32,
    count: u32,
}

/// Decodes a batch header. `None` unless its magic and its checksum for `position` match.
fn read_header(bytes: &[u8], position: BatchPosition) -> Option<BatchHeader> {
    if bytes.len() < BATCH_HEADER_BYTES || u32_at(bytes, 0) != BATCH_MAGIC {
        return None;
    }
    let crc = crc32c::crc32c_append(position.salt(), &bytes[8..BATCH_HEADER_BYTES]);
    let sequence = u64_at(bytes, 8);
    if crc != u32_at(bytes, 4) || !is_counter(sequence) {
        return None;
    }

    Some(BatchHeader {
        sequence,
        body: u64_at(bytes, 16),
        chain_before: u32_at(bytes, 24),
        count: u32_at(bytes, 28),
    })
}

/// The result of reading at a position where a batch may begin.
#[derive(Debug)]
pub(crate) enum BatchRead {
    Batch {
        records: Vec<Record>,
        end: usize,
        chain: u32,
    },
    /// An all-zero header, which means either the end of the log or a torn write.
    Nothing,
    Corruption(Corruption),
}

impl BatchRead {
    /// Corruption that a torn write can't explain.
    fn corrupt(offset: usize, detail: &'static str) -> BatchRead {
        BatchRead::Corruption(Corruption { offset, detail, can_be_torn: false })
    }

    /// Reports a verification failure in `range` of `batch`. It may be a torn write if one of the
    /// affected sectors was never written.
    fn mismatch(
        segment: &[u8],
        range: Range<usize>,
        batch: Range<usize>,
        detail: &'static str,
    ) -> BatchRead {
        let offset = range.start;
        let can_be_torn = lacks_sector(segment, range, batch);
        BatchRead::Corruption(Corruption { offset, detail, can_be_torn })
    }
}

/// Bytes that failed verification.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Corruption {
    pub(crate) offset: usize,
    pub(crate) detail: &'static str,
    /// Whether a power failure while writing this batch could explain the damage.
    pub(crate) can_be_torn: bool,
}

/// The sequence number and the checksum chain that the next batch must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ExpectedBatch {
    pub(crate) sequence: u64,
    pub(crate) chain: u32,
}

/// Reads the batch at `position.offset` of a segment.
pub(crate) fn read_batch(
    segment: &[u8],
    position: BatchPosition,
    expected: ExpectedBatch,
) -> BatchRead {
    let start = position.offset as usize;
    if segment.len() < start + BATCH_HEADER_BYTES {
        let rest = segment.get(start..).unwrap_or(&[]);
        return if is_zero(rest) {
            BatchRead::Nothing
        } else {
            BatchRead::corrupt(start, "bytes after the last batch")
        };
    }

    let header_bytes = &segment[start..start + BATCH_HEADER_BYTES];
    if is_zero(header_bytes) {
        return BatchRead::Nothing;
    }
    let Some(header) = read_header(header_bytes, position) else {
        let range = start..start + BATCH_HEADER_BYTES;
        let detail = "invalid batch header";
        return BatchRead::mismatch(segment, range.clone(), range, detail);
    };

    // The header is intact, so a torn write can't explain a wrong field in it.
    if header.sequence != expected.sequence {
        return BatchRead::corrupt(start, "a batch has an unexpected sequence number");
    }
    if header.chain_before != expected.chain {
        return BatchRead::corrupt(start, "checksum chain is broken");
    }
    let space = (segment.len() - start - BATCH_HEADER_BYTES) as u64;
    if header.body > space || header.body < TRAILER_BYTES as u64 || header.body % 8 != 0 {
        return BatchRead::corrupt(start, "batch extends past the end of its segment");
    }

    let end = start + BATCH_HEADER_BYTES + header.body as usize;
    read_body(segment, start, end, &header)
}

/// Reads the records and the trailer of the batch in `start..end`, whose header has verified.
fn read_body(segment: &[u8], start: usize, end: usize, header: &BatchHeader) -> BatchRead {
    let trailer = end - TRAILER_BYTES;
    let mut at = start + BATCH_HEADER_BYTES;
    let mut chain = header.chain_before;
    // Cap the allocation, because the count is verified only after the records have been read.
    let mut records = Vec::with_capacity(header.count.min(1 << 16) as usize);
    while at < trailer {
        let length = u32_at(segment, at) as usize;
        let size = RECORD_HEADER_BYTES + padded(length);
        if length < TAG_BYTES || size > trailer - at {
            let detail = "invalid record length";
            return BatchRead::mismatch(segment, at..at + RECORD_HEADER_BYTES, start..end, detail);
        }

        let record = &segment[at..at + size];
        chain = record_chain(chain, record);
        if chain != u32_at(record, 4) {
            let detail = "record checksum does not match";
            return BatchRead::mismatch(segment, at..at + size, start..end, detail);
        }

        match parse(&record[RECORD_HEADER_BYTES..RECORD_HEADER_BYTES + length]) {
            Some(record) if record.is_in_range() => records.push(record),
            // The checksum matches, so the record was written this way and is not torn.
            Some(_) => return BatchRead::corrupt(at, "a term or an index is out of range"),
            None => return BatchRead::corrupt(at, "unknown record kind"),
        }
        at += size;
    }

    if u32_at(segment, trailer) != END_MAGIC || u32_at(segment, trailer + 4) != chain {
        let detail = "batch end marker does not match";
        return BatchRead::mismatch(segment, trailer..end, start..end, detail);
    }
    if records.len() != header.count as usize {
        return BatchRead::corrupt(start, "batch record count does not match");
    }
    BatchRead::Batch { records, end, chain }
}

/// Decodes a record whose checksum has verified. Its tag holds the record's kind, the entry's kind,
/// and six zeros. `None` for an unknown kind or a wrong length.
fn parse(record: &[u8]) -> Option<Record> {
    let (tag, body) = record.split_at(TAG_BYTES);
    if !is_zero(&tag[2..]) {
        return None;
    }
    match tag[0] {
        KIND_HARD_STATE if record.len() == HARD_STATE_BYTES => {
            let term = u64_at(body, 0);
            let vote = Some(u64_at(body, 8)).filter(|vote| *vote != 0);
            let commit = u64_at(body, 16);
            Some(Record::HardState(HardState { term, vote, commit }))
        }
        KIND_ENTRY if record.len() >= ENTRY_FIXED_BYTES => {
            let kind = match tag[1] {
                0 => EntryKind::Normal,
                1 => EntryKind::ConfChange,
                _ => return None,
            };
            let data = Bytes::copy_from_slice(&body[16..]);
            Some(Record::Entry(Entry { term: u64_at(body, 0), index: u64_at(body, 8), kind, data }))
        }
        KIND_RESET if record.len() == RESET_BYTES => {
            Some(Record::Reset { index: u64_at(body, 0), term: u64_at(body, 8) })
        }
        _ => None,
    }
}

/// Whether any sector overlapping `range` is all zeros within the bounds of the batch.
///
/// A batch shares its first and last sector with the previous batch or the segment's unused tail.
/// Its own part of those sectors is never all zeros when complete, because it starts and ends with
/// a magic number.
fn lacks_sector(segment: &[u8], range: Range<usize>, batch: Range<usize>) -> bool {
    let sector = SECTOR_BYTES as usize;
    let first = range.start / sector;
    let last = (range.end - 1) / sector;
    (first..=last).any(|number| {
        let start = (number * sector).max(batch.start);
        let end = ((number + 1) * sector).min(batch.end);
        is_zero(&segment[start..end])
    })
}

pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    // Compare 64-byte blocks, which the compiler can vectorize.
    let (blocks, rest) = bytes.as_chunks::<64>();
    blocks.iter().all(|block| *block == [0; 64]) && rest.iter().all(|byte| *byte == 0)
}

/// The position of a batch with a sequence number above `sequence`, at or after `from`.
///
/// Finding such a batch proves that all earlier batches were fsynced.
pub(crate) fn find_later_batch(
    segment: &[u8],
    position: BatchPosition,
    mut from: usize,
    sequence: u64,
) -> Option<usize> {
    while let Some((offset, header)) = next_batch(segment, position, from) {
        if header.sequence > sequence {
            return Some(offset);
        }
        // Batches are aligned to 8 bytes.
        from = offset + 8;
    }
    None
}

/// Searches for the first valid batch header at or after `from`. Returns its offset, and the
/// sequence number and checksum chain that it states.
pub(crate) fn next_batch(
    segment: &[u8],
    position: BatchPosition,
    from: usize,
) -> Option<(usize, ExpectedBatch)> {
    let mut at = from.next_multiple_of(8);
    while at + BATCH_HEADER_BYTES <= segment.len() {
        if u32_at(segment, at) == BATCH_MAGIC
            && let Some(header) =
                read_header(&segment[at..], BatchPosition { offset: at as u64, ..position })
        {
            return Some((
                at,
                ExpectedBatch { sequence: header.sequence, chain: header.chain_before },
            ));
        }
        at += 8;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const POSITION: BatchPosition =
        BatchPosition { cluster_id: 1, member_id: 2, segment: 3, offset: 64 };
    const EXPECTED: ExpectedBatch = ExpectedBatch { sequence: 9, chain: 77 };
    const STATE: HardState = HardState { term: 5, vote: Some(1), commit: 12 };

    /// An entry with `index` bytes of data.
    fn entry(index: u64) -> Entry {
        let data = Bytes::from(vec![7; index as usize]);
        Entry { term: 5, index, kind: EntryKind::ConfChange, data }
    }

    /// A segment with one batch at `POSITION` that has every kind of record, and the checksum chain
    /// after that batch.
    fn segment_with_batch() -> (Vec<u8>, u32) {
        let mut batch = BytesMut::new();
        let mut writer = BatchWriter::new(&mut batch, EXPECTED.chain);
        writer.entry(&entry(13));
        writer.entry(&entry(14));
        writer.reset(20, 5);
        writer.hard_state(&STATE);
        let chain = writer.finish(POSITION, EXPECTED.sequence);

        let mut segment = vec![0; 64];
        segment.extend_from_slice(&batch);
        segment.resize(1024, 0);
        (segment, chain)
    }

    #[test]
    fn batch_round_trips() {
        let (segment, chain_after) = segment_with_batch();

        let BatchRead::Batch { records, end, chain } = read_batch(&segment, POSITION, EXPECTED)
        else {
            panic!("the batch should be intact");
        };

        assert_eq!(records[..2], [Record::Entry(entry(13)), Record::Entry(entry(14))]);
        assert_eq!(records[2..], [Record::Reset { index: 20, term: 5 }, Record::HardState(STATE)]);
        let sizes = entry_bytes(13) + entry_bytes(14) + reset_bytes() + hard_state_bytes();
        assert_eq!(end, 64 + batch_bytes(sizes));
        assert_eq!(chain, chain_after);
    }

    #[test]
    fn batch_is_valid_only_at_its_original_position() {
        let (segment, _) = segment_with_batch();
        let elsewhere = [
            (BatchPosition { segment: 4, ..POSITION }, EXPECTED),
            (BatchPosition { member_id: 3, ..POSITION }, EXPECTED),
            (POSITION, ExpectedBatch { sequence: 8, ..EXPECTED }),
            (POSITION, ExpectedBatch { chain: 78, ..EXPECTED }),
        ];

        for (position, expected) in elsewhere {
            let found = read_batch(&segment, position, expected);
            assert!(
                matches!(found, BatchRead::Corruption(Corruption { can_be_torn: false, .. })),
                "{found:?}"
            );
        }
    }

    #[test]
    fn later_batch_is_found_only_if_its_sequence_number_is_higher() {
        let (segment, _) = segment_with_batch();
        assert_eq!(find_later_batch(&segment, POSITION, 0, EXPECTED.sequence - 1), Some(64));
        assert_eq!(find_later_batch(&segment, POSITION, 0, EXPECTED.sequence), None);
    }

    #[test]
    fn a_term_or_an_index_that_would_overflow_is_corruption() {
        fn entry(term: u64, index: u64) -> Entry {
            Entry { term, index, kind: EntryKind::Normal, data: Bytes::new() }
        }
        let writes: [fn(&mut BatchWriter); 7] = [
            |writer| writer.entry(&entry(1, 0)),
            |writer| writer.entry(&entry(1, u64::MAX)),
            |writer| writer.entry(&entry(u64::MAX, 1)),
            |writer| writer.reset(u64::MAX, 1),
            |writer| writer.reset(1, u64::MAX),
            |writer| writer.hard_state(&HardState { term: u64::MAX, vote: None, commit: 1 }),
            |writer| writer.hard_state(&HardState { term: 1, vote: None, commit: u64::MAX }),
        ];

        let position = BatchPosition { cluster_id: 1, member_id: 2, segment: 3, offset: 0 };
        for write in writes {
            let mut segment = BytesMut::new();
            let mut writer = BatchWriter::new(&mut segment, 0);
            write(&mut writer);
            writer.finish(position, 0);

            let found = read_batch(&segment, position, ExpectedBatch { sequence: 0, chain: 0 });
            assert!(format!("{found:?}").contains("out of range"), "{found:?}");
        }
    }
}
