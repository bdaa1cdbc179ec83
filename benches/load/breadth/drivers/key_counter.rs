//! Counts the loaded keys in a stream of output, whatever its format.

use crate::breadth::store::PODS;
use base64::prelude::{BASE64_STANDARD, Engine};
use memchr::memmem::Finder;

/// Counts the occurrences of the keys' prefix, which no value contains.
pub(super) struct KeyCounter {
    finder: Finder<'static>,
    /// The end of the output so far, which may be the beginning of a prefix.
    tail: Vec<u8>,
    pub(super) count: u64,
}

impl KeyCounter {
    /// JSON has keys in base64. The prefix's length is a multiple of three, so its encoding does
    /// not depend on the rest of the key.
    pub(super) fn new(is_json: bool) -> KeyCounter {
        let prefix = if is_json { BASE64_STANDARD.encode(PODS) } else { PODS.to_string() };
        KeyCounter { finder: Finder::new(&prefix).into_owned(), tail: Vec::new(), count: 0 }
    }

    pub(super) fn add(&mut self, output: &[u8]) {
        self.tail.extend_from_slice(output);
        self.count += self.finder.find_iter(&self.tail).count() as u64;
        self.tail.drain(..self.tail.len().saturating_sub(self.finder.needle().len() - 1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::objects::key;

    #[test]
    fn keys_are_counted_once_wherever_the_output_is_split() {
        let plain = [key(1), key(2)].join(&b'\n');
        let json = [key(1), key(2)].map(|key| BASE64_STANDARD.encode(key)).join(",");

        for (is_json, output) in [(false, &plain[..]), (true, json.as_bytes())] {
            for size in 1..=output.len() {
                let mut counter = KeyCounter::new(is_json);
                output.chunks(size).for_each(|chunk| counter.add(chunk));
                assert_eq!(counter.count, 2, "chunks of {size} bytes");
            }
        }
    }
}
