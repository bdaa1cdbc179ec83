//! The prefix of gRPC messages. It has one byte that says whether the message is compressed, and
//! four for its length.

use bytes::Buf;

pub(crate) const PREFIX_BYTES: usize = 5;

/// The prefix of a message that is not compressed. `None` if the message is too long for one.
pub(crate) fn prefix(length: usize) -> Option<[u8; PREFIX_BYTES]> {
    let length = u32::try_from(length).ok()?;
    let mut prefix = [0; PREFIX_BYTES];
    prefix[1..].copy_from_slice(&length.to_be_bytes());
    Some(prefix)
}

/// The length of the message that `data` begins with. `None` if the prefix is not complete.
pub(crate) fn length(data: &[u8]) -> Option<usize> {
    Some(data.get(1..PREFIX_BYTES)?.get_u32() as usize)
}

/// Tracks how much of the current message of a body has arrived, without buffering the message.
#[derive(Default)]
pub(crate) struct Unfinished {
    prefix: [u8; PREFIX_BYTES],
    bytes: usize,
}

impl Unfinished {
    /// The bytes of the unfinished message so far, with those of its prefix.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Takes bytes from `data` up to the end of the present message. Returns its length, once that
    /// is known. If the message is complete, `bytes` is 0 afterwards.
    pub(crate) fn take(&mut self, data: &mut &[u8]) -> Option<usize> {
        while self.bytes < PREFIX_BYTES {
            self.prefix[self.bytes] = *data.split_off_first()?;
            self.bytes += 1;
        }

        let length = length(&self.prefix)?;
        let missing = length - (self.bytes - PREFIX_BYTES);
        self.bytes = if data.len() < missing { self.bytes + data.len() } else { 0 };
        data.advance(missing.min(data.len()));
        Some(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn every_message_is_found_wherever_the_frames_end(
            lengths in prop::collection::vec(prop_oneof![0..3_usize, 0..700_usize], 1..12),
            frame_bytes in prop_oneof![1..9_usize, 9..2000_usize],
        ) {
            let message = |n: &usize| [&prefix(*n).expect("short")[..], &vec![0xff; *n]].concat();
            let body: Vec<u8> = lengths.iter().flat_map(message).collect();
            let mut unfinished = Unfinished::default();
            let mut found = Vec::new();
            for mut frame in body.chunks(frame_bytes) {
                while !frame.is_empty() {
                    found.extend(unfinished.take(&mut frame).filter(|_| unfinished.bytes() == 0));
                }
            }
            prop_assert_eq!(found, lengths);
        }
    }
}
