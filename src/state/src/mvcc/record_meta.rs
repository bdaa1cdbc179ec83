//! Packs a record's create revision, version and lease into 8 bytes instead of 24.

/// The metadata of a record besides its own revision. All fields are 0 in a tombstone.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct RecordMeta {
    pub(super) create_revision: i64,
    pub(super) version: i64,
    pub(super) lease: i64,
}

/// `RecordMeta` packed into 8 bytes. If the record has a lease or a number exceeds 32 bits, this
/// holds an index into an overflow list instead.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Packed {
    /// The revisions since the key was created, or `OVERFLOW`.
    age: u32,
    /// The version, or the position in the list.
    number: u32,
}

/// A sentinel for `Packed::age`, indicating that `Packed::number` is an index into the overflow
/// list.
const OVERFLOW: u32 = u32::MAX;

impl Packed {
    pub(super) const TOMBSTONE: Packed = Packed { age: 0, number: 0 };

    /// Packs the numbers of a record of revision `main`. Adds them to `list` if they do not fit.
    pub(super) fn new(main: i64, meta: RecordMeta, list: &mut Vec<RecordMeta>) -> Packed {
        // Only a tombstone has version 0.
        if meta.version == 0 {
            return Packed::TOMBSTONE;
        }

        if meta.lease == 0
            && let Ok(age) = u32::try_from(main.saturating_sub(meta.create_revision))
            && age != OVERFLOW
            && let Ok(version) = u32::try_from(meta.version)
        {
            return Packed { age, number: version };
        }

        let number = u32::try_from(list.len()).expect("a list belongs to one segment");
        list.push(meta);
        Packed { age: OVERFLOW, number }
    }

    /// The inverse of `new`. Calls `list` only if needed.
    pub(super) fn unpack<'a>(
        self,
        main: i64,
        list: impl FnOnce() -> &'a [RecordMeta],
    ) -> RecordMeta {
        match self {
            Packed::TOMBSTONE => RecordMeta::default(),
            Packed { age: OVERFLOW, number } => list()[number as usize],
            Packed { age, number } => RecordMeta {
                create_revision: main - i64::from(age),
                version: number.into(),
                lease: 0,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_metadata_round_trips_and_uses_overflow_list_only_if_needed() {
        let main = 1 << 40;
        let most = i64::from(u32::MAX);
        let mut list = Vec::new();

        for (create_revision, version, lease, is_listed) in [
            (0, 0, 0, false),
            (main, 1, 0, false),
            (main - most + 1, most, 0, false),
            (main, 1, -7, true),
            (main - most, 2, 0, true),
            (main - 1, most + 1, 0, true),
            (main + 1, 1, 0, true),
            (i64::MIN, i64::MAX, 0, true),
        ] {
            let meta = RecordMeta { create_revision, version, lease };
            let before = list.len();
            let packed = Packed::new(main, meta, &mut list);
            assert_eq!(packed.unpack(main, || &list), meta);
            assert_eq!(list.len() > before, is_listed, "{meta:?}");
        }
    }
}
