//! Sets of time intervals, such as a member's uptime.

use crate::recording::WallMicros;
use std::ops::Range;

pub(crate) const SECOND: u64 = 1_000_000;

pub(crate) type Period = Range<WallMicros>;

/// Sorted, non-empty periods that neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Periods(Vec<Period>);

impl Periods {
    /// The union of these periods.
    pub(crate) fn of(periods: impl IntoIterator<Item = Period>) -> Periods {
        let mut periods: Vec<Period> =
            periods.into_iter().filter(|period| !period.is_empty()).collect();
        periods.sort_by_key(|period| period.start);
        Periods(periods).merge_within(0)
    }

    pub(crate) fn one(period: &Period) -> Periods {
        Periods::of([period.clone()])
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Period> {
        self.0.iter().cloned()
    }

    /// Merges periods that are at most `gap_us` apart.
    pub(crate) fn merge_within(&self, gap_us: u64) -> Periods {
        let mut joined: Vec<Period> = Vec::new();
        for period in self.iter() {
            match joined.last_mut() {
                Some(last) if period.start <= last.end.saturating_add(gap_us) => {
                    last.end = last.end.max(period.end);
                }
                _ => joined.push(period),
            }
        }
        Periods(joined)
    }

    pub(crate) fn union(&self, other: &Periods) -> Periods {
        Periods::of(self.iter().chain(other.iter()))
    }

    pub(crate) fn without(&self, other: &Periods) -> Periods {
        let mut left = Vec::new();
        for mut period in self.iter() {
            for hole in other.overlapping(&period) {
                left.push(period.start..hole.start);
                period.start = hole.end;
            }
            left.push(period);
        }
        Periods::of(left)
    }

    pub(crate) fn intersection(&self, other: &Periods) -> Periods {
        self.without(&self.without(other))
    }

    pub(crate) fn overlaps(&self, period: &Period) -> bool {
        !self.overlapping(period).is_empty()
    }

    pub(crate) fn covers(&self, period: &Period) -> bool {
        Periods::one(period).without(self).0.is_empty()
    }

    /// From the start of the first period to the end of the last.
    pub(crate) fn span(&self) -> Option<Period> {
        Some(self.0.first()?.start..self.0.last()?.end)
    }

    pub(crate) fn total_us(&self) -> u64 {
        self.iter().map(|period| length_us(&period)).sum()
    }

    fn overlapping(&self, period: &Period) -> &[Period] {
        let later = &self.0[self.0.partition_point(|own| own.end <= period.start)..];
        &later[..later.partition_point(|own| own.start < period.end)]
    }
}

pub(crate) fn length_us(period: &Period) -> u64 {
    period.end.saturating_sub(period.start)
}

/// The period of `length_us` that ends at `end`.
pub(crate) fn before(end: WallMicros, length_us: u64) -> Period {
    end.saturating_sub(length_us)..end
}

pub(crate) fn overlap(one: &Period, other: &Period) -> bool {
    one.start < other.end && other.start < one.end
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_behave_like_sets() {
        let one = Periods::of([10..20, 0..3, 2..5, 7..7]);
        let other = Periods::of([4..12, 14..15, 19..30]);

        assert_eq!(one.0, [0..5, 10..20]);
        assert_eq!(one.without(&other).0, [0..4, 12..14, 15..19]);
        assert_eq!(one.intersection(&other).0, [4..5, 10..12, 14..15, 19..20]);
        assert!(one.union(&other).covers(&(0..30)));
        assert!(!one.overlaps(&(5..10)));
    }
}
