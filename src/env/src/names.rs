//! Host names and addresses, as the system's resolver knows them.

use std::ffi::CStr;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

/// The longest host name with its end, from `netdb.h`.
const HOST_BYTES: usize = 1025;

/// Whether one of these host names belongs to the address. A name may begin with `*.`, which stands
/// for any number of labels; then the name of the address is looked up (etcd, `isHostInDNS`).
///
/// The simulated runtime marks the blocking pool as deprecated. No simulated server calls this.
#[allow(deprecated)]
pub async fn belong_to(names: Vec<String>, address: IpAddr) -> bool {
    let found = tokio::task::spawn_blocking(move || is_one_of(&names, address));
    found.await.unwrap_or(false)
}

fn is_one_of(names: &[String], address: IpAddr) -> bool {
    if names.is_empty() {
        return false;
    }
    let own = name_of(address);
    let is_own = |name: &String| match (name.strip_prefix('*'), &own) {
        (Some(end), Some(own)) if end.starts_with('.') => own.ends_with(end),
        (_, own) => own.as_ref() == Some(name),
    };
    let resolves = |name: &String| {
        let found = (name.as_str(), 0).to_socket_addrs();
        found.is_ok_and(|mut found| found.any(|one| one.ip().to_canonical() == address))
    };
    names.iter().any(is_own) || names.iter().filter(|name| !name.starts_with('*')).any(resolves)
}

/// The name of an address, if it has one.
fn name_of(address: IpAddr) -> Option<String> {
    let mut name = [0_u8; HOST_BYTES];
    let response = match SocketAddr::new(address, 0) {
        SocketAddr::V4(v4) => {
            // SAFETY: all zeros are a valid address of this type.
            let mut raw: libc::sockaddr_in = unsafe { std::mem::zeroed() };
            raw.sin_family = libc::AF_INET as libc::sa_family_t;
            raw.sin_addr.s_addr = u32::from_ne_bytes(v4.ip().octets());
            look_up(&raw, &mut name)
        }
        SocketAddr::V6(v6) => {
            // SAFETY: all zeros are a valid address of this type.
            let mut raw: libc::sockaddr_in6 = unsafe { std::mem::zeroed() };
            raw.sin6_family = libc::AF_INET6 as libc::sa_family_t;
            raw.sin6_addr.s6_addr = v6.ip().octets();
            look_up(&raw, &mut name)
        }
    };
    let name = CStr::from_bytes_until_nul(&name).ok()?.to_str().ok()?;
    (response == 0).then(|| name.trim_end_matches('.').to_string())
}

/// Asks the resolver for the name of `address`, which must be one of the system's address types.
fn look_up<T>(address: &T, name: &mut [u8; HOST_BYTES]) -> libc::c_int {
    let bytes = libc::socklen_t::try_from(size_of::<T>()).expect("addresses are short");
    let name_bytes = libc::socklen_t::try_from(HOST_BYTES).expect("a small constant");
    // SAFETY: both pointers are valid for the lengths beside them. No service name is asked for.
    unsafe {
        libc::getnameinfo(
            std::ptr::from_ref(address).cast(),
            bytes,
            name.as_mut_ptr().cast(),
            name_bytes,
            std::ptr::null_mut(),
            0,
            libc::NI_NAMEREQD,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn localhost_belongs_to_the_loopback_address() {
        let here = IpAddr::from([127, 0, 0, 1]);
        let names = |list: &[&str]| list.iter().map(|name| name.to_string()).collect::<Vec<_>>();
        assert!(is_one_of(&names(&["nowhere.invalid", "localhost"]), here));
        assert!(!is_one_of(&names(&["*.invalid"]), here));
        assert!(!is_one_of(&names(&["localhost"]), IpAddr::from([192, 0, 2, 1])));
        assert!(!is_one_of(&[], here));
    }
}
