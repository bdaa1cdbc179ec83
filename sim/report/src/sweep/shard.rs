//! Splits the seeds of a sweep among several machines.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

/// Part `number` of `count`, counted from 1. It has every `count`-th seed, so a seed stays in its
/// shard when a sweep is extended, and a sweep that is limited only by time can be split too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shard {
    number: u16,
    count: u16,
}

impl Shard {
    /// All seeds.
    pub const WHOLE: Shard = Shard { number: 1, count: 1 };

    pub(super) fn contains(self, seed: u64) -> bool {
        seed % u64::from(self.count) == u64::from(self.number - 1)
    }

    /// How many of these seeds belong to the shard.
    pub(super) fn count_in(self, seeds: &Range<u64>) -> u64 {
        let below = |end: u64| (end + u64::from(self.count - self.number)) / u64::from(self.count);
        below(seeds.end) - below(seeds.start)
    }
}

impl FromStr for Shard {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Shard, &'static str> {
        if let Some((number, count)) = text.split_once('/')
            && let Ok(number) = number.parse()
            && let Ok(count) = count.parse()
            && (1..=count).contains(&number)
        {
            return Ok(Shard { number, count });
        }
        Err("expected K/N with K from 1 to N, such as 2/8")
    }
}

impl fmt::Display for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.count)
    }
}
