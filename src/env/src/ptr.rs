//! Reverse lookup of all names for an address, from `/etc/hosts` or PTR records. The C library
//! returns only the first, but a pod has one for each Service that selects it.

use std::ffi::{CString, c_char, c_int};
use std::net::IpAddr;

/// Class IN and type PTR (RFC 1035, section 3.2).
const CLASS: u8 = 1;
const TYPE: u8 = 12;
/// The maximum number of labels and compression pointers to follow per name, to guard against
/// loops.
const STEPS_MAX: usize = 255;

/// The size of a DNS header, and the offsets of two counts in it (RFC 1035, section 4.1.1).
const HEADER_BYTES: usize = 12;
const QUESTION_COUNT_AT: usize = 4;
const ANSWER_COUNT_AT: usize = 6;

/// The host names of `address`, without a trailing dot. Empty if the lookup fails. Blocks.
pub(crate) fn names_of(address: IpAddr) -> Vec<String> {
    let hosts_file = std::fs::read_to_string("/etc/hosts").unwrap_or_default();
    let listed = in_hosts(&hosts_file, address);
    if !listed.is_empty() {
        return listed;
    }
    query(&reversed(address)).and_then(|reply| answers(&reply)).unwrap_or_default()
}

/// The names that `file`, the content of `/etc/hosts`, lists for `address`.
fn in_hosts(file: &str, address: IpAddr) -> Vec<String> {
    let mut names = Vec::new();
    for line in file.lines() {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        if words.next().is_some_and(|first| first.parse() == Ok(address)) {
            names.extend(words.map(|name| name.trim_end_matches('.').to_string()));
        }
    }
    names
}

/// The reverse DNS name for an address (RFC 1035, section 3.5; RFC 3596, section 2.5).
fn reversed(address: IpAddr) -> String {
    match address {
        IpAddr::V4(v4) => {
            let [first, second, third, fourth] = v4.octets();
            format!("{fourth}.{third}.{second}.{first}.in-addr.arpa")
        }
        IpAddr::V6(v6) => {
            let digits = format!("{:032x}", v6.to_bits());
            digits.chars().rev().flat_map(|digit| [digit, '.']).collect::<String>() + "ip6.arpa"
        }
    }
}

/// Sends a PTR query to the system's name servers.
fn query(name: &str) -> Option<Vec<u8>> {
    let query = find_res_query()?;
    let name = CString::new(name).ok()?;
    let mut reply = vec![0; usize::from(u16::MAX)];

    // SAFETY: the name is NUL-terminated, and `reply` is valid for the given length.
    let bytes = unsafe {
        query(name.as_ptr(), CLASS.into(), TYPE.into(), reply.as_mut_ptr(), u16::MAX.into())
    };
    reply.truncate(usize::try_from(bytes).ok()?);
    Some(reply)
}

/// The signature of `res_query` in `resolv.h`.
type ResQuery = unsafe extern "C" fn(*const c_char, c_int, c_int, *mut u8, c_int) -> c_int;

/// Links `res_query` directly, because a static musl release cannot look it up at run time.
#[cfg(target_env = "musl")]
fn find_res_query() -> Option<ResQuery> {
    unsafe extern "C" {
        fn res_query(_: *const c_char, _: c_int, _: c_int, _: *mut u8, _: c_int) -> c_int;
    }
    Some(res_query)
}

/// Looks up `res_query` at run time, because glibc has provided it only since 2.34.
#[cfg(not(target_env = "musl"))]
fn find_res_query() -> Option<ResQuery> {
    // SAFETY: the name is NUL-terminated, the function has this signature, and a null pointer
    // becomes `None`.
    unsafe {
        let found = libc::dlsym(libc::RTLD_DEFAULT, c"res_query".as_ptr());
        std::mem::transmute::<*mut libc::c_void, Option<ResQuery>>(found)
    }
}

/// The PTR records in a reply (RFC 1035, section 4.1); `None` if it is malformed.
fn answers(reply: &[u8]) -> Option<Vec<String>> {
    let mut at = HEADER_BYTES;

    // Skip the questions. Each has a name, a type (2 bytes) and a class (2).
    for _ in 0..read_u16(reply, QUESTION_COUNT_AT)? {
        let (_, name_end) = read_name(reply, at)?;
        at = name_end + 4;
    }

    // Each answer has a name, a type (2 bytes), a class (2), a TTL (4), a length (2) and data.
    let mut names = Vec::new();
    for _ in 0..read_u16(reply, ANSWER_COUNT_AT)? {
        let (_, name_end) = read_name(reply, at)?;
        let record_type = read_u16(reply, name_end)?;
        let data_bytes = read_u16(reply, name_end + 8)?;
        let data_at = name_end + 10;
        if record_type == u16::from(TYPE) {
            let (name, _) = read_name(reply, data_at)?;
            names.push(name);
        }
        at = data_at + usize::from(data_bytes);
    }
    Some(names)
}

fn read_u16(reply: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_be_bytes([*reply.get(at)?, *reply.get(at + 1)?]))
}

/// Decodes the domain name at an offset (RFC 1035, section 4.1.4). Also returns the offset of the
/// next field. `None` if the name is malformed.
fn read_name(reply: &[u8], mut at: usize) -> Option<(String, usize)> {
    let mut labels = Vec::new();
    let mut end = None;
    for _ in 0..STEPS_MAX {
        match usize::from(*reply.get(at)?) {
            // An empty label ends the name.
            0 => return Some((labels.join("."), end.unwrap_or(at + 1))),
            // A two-byte pointer to the rest of the name. The next field follows the first pointer.
            high @ 0xc0.. => {
                end.get_or_insert(at + 2);
                at = (high - 0xc0) << 8 | usize::from(*reply.get(at + 1)?);
            }
            length => {
                let label = str::from_utf8(reply.get(at + 1..=at + length)?).ok()?;
                // A dot would make one label look like two.
                if label.contains('.') {
                    return None;
                }
                labels.push(label);
                at += 1 + length;
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_all_ptr_records_and_rejects_malformed_replies() {
        let mut reply = b"\0\0\x81\x80\0\x01\0\x03\0\0\0\0\x011\x04arpa\0\0\x0c\0\x01".to_vec();
        for (kind, data) in [(TYPE, &b"\x01a\x03svc\0"[..]), (5, b"\0"), (TYPE, b"\x01b\xc0\x26")] {
            reply.extend([0xc0, 12, 0, kind, 0, CLASS, 0, 0, 0, 30, 0, data.len() as u8]);
            reply.extend(data);
        }
        assert_eq!(answers(&reply), Some(vec!["a.svc".to_string(), "b.svc".to_string()]));
        assert!((0..reply.len()).all(|cut| answers(&reply[..cut]).is_none()));
        *reply.last_mut().unwrap() = reply.len() as u8 - 4;
        assert_eq!(answers(&reply), None, "a loop");
    }

    #[test]
    fn hosts_lookup_returns_names_from_all_matching_lines() {
        let v4 = "10.0.0.1".parse().unwrap();
        let v6 = "fd00::1".parse().unwrap();
        let file = "10.0.0.1 a b # c\n10.0.0.2 d\n10.0.0.1\te.\n";
        assert_eq!(in_hosts(file, v4), ["a", "b", "e"]);
        assert_eq!(reversed(v4), "1.0.0.10.in-addr.arpa");
        assert_eq!(reversed(v6), format!("1.{}d.f.ip6.arpa", "0.".repeat(29)));
    }
}
