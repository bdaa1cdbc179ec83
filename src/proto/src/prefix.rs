//! Key ranges for prefix queries.

use prost::bytes::Bytes;

/// Returns the `range_end` that covers all keys starting with `prefix`, or `\0` (unbounded) if no
/// key sorts after them. Equivalent to etcd's `clientv3.GetPrefixRangeEnd`.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    // Increment the last byte that is not 0xff, and drop the bytes after it.
    let kept = prefix.iter().rposition(|&byte| byte < u8::MAX);
    let Some(last) = kept else { return Bytes::from_static(&[0]) };
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Bytes::from(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_end_drops_trailing_0xff_bytes() {
        assert_eq!(prefix_end(b"a/"), "a0");
        assert_eq!(prefix_end(&[b'a', 255, 255]), "b");
        assert_eq!(prefix_end(&[255]), "\0");
    }
}
