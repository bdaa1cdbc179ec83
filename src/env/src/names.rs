//! Forward and reverse name lookups through the system resolver.

use crate::search_domains;
use futures::future::BoxFuture;
use std::ffi::{CStr, CString};
use std::io;
use std::net::{IpAddr, SocketAddr, SocketAddrV6, ToSocketAddrs};
use std::sync::Arc;
use tokio::sync::{Semaphore, oneshot};

/// The maximum host name size, including the NUL terminator (`NI_MAXHOST` in `netdb.h`).
const HOST_BYTES: usize = 1025;
/// The error codes which mean that a name does not exist, rather than that the lookup failed.
const NO_SUCH_NAME: [libc::c_int; 2] = [libc::EAI_NONAME, libc::EAI_NODATA];
/// The maximum number of concurrent lookups, each on its own thread. Further ones wait.
const THREADS_MAX: usize = 64;

/// Name lookups, which may take arbitrarily long. [`Resolver`](crate::Resolver) hides that latency
/// from callers.
///
/// A lookup fails with `NotFound` if a name server reports that the name does not exist.
pub trait Names: Send + Sync {
    /// Resolves a host name to its addresses, in order of preference and with port 0.
    fn addresses(&self, host: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>>;

    /// Resolves an address to its host names, without trailing dots.
    fn hosts(&self, address: IpAddr) -> BoxFuture<'static, io::Result<Vec<String>>>;
}

/// The C library's resolver.
///
/// Its calls block and cannot be canceled, so each runs on a detached thread. On the blocking pool
/// they would starve disk I/O and delay process exit.
pub struct SystemNames(Arc<Semaphore>);

impl Default for SystemNames {
    fn default() -> SystemNames {
        SystemNames(Arc::new(Semaphore::new(THREADS_MAX)))
    }
}

impl Names for SystemNames {
    fn addresses(&self, host: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        let host = host.to_string();
        self.on_thread(move || search(&host))
    }

    fn hosts(&self, address: IpAddr) -> BoxFuture<'static, io::Result<Vec<String>>> {
        self.on_thread(move || {
            let mut names = crate::ptr::names_of(address);
            if names.is_empty() {
                // Also query the C library, which returns only one name but consults more sources.
                names.push(name_of(address)?);
            }
            Ok(names)
        })
    }
}

impl SystemNames {
    /// Runs a blocking lookup on a new thread, once fewer than `THREADS_MAX` are running.
    fn on_thread<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> BoxFuture<'static, io::Result<T>> {
        let threads = self.0.clone();
        Box::pin(async move {
            let permit = threads.acquire_owned().await.expect("semaphore should be open");
            let (sender, result) = oneshot::channel();
            std::thread::Builder::new().name("lookup".to_string()).spawn(move || {
                // Sending fails if the caller was canceled, which is harmless.
                drop(sender.send(call()));
                drop(permit);
            })?;
            result.await.map_err(io::Error::other)?
        })
    }
}

/// Parses the host of a URL as an IP address, with port 0; `None` for a host name. An IPv6 address
/// may have a zone: `fe80::1%25eth0` (RFC 6874), or with a bare `%`.
pub fn literal(host: &str) -> Option<SocketAddr> {
    let Some((address, zone)) = host.split_once("%25").or_else(|| host.split_once('%')) else {
        return Some(SocketAddr::new(host.parse().ok()?, 0));
    };

    // The zone is the index or the name of a network interface.
    let name = CString::new(zone).ok()?;
    // SAFETY: the name is NUL-terminated.
    let index = zone.parse().unwrap_or_else(|_| unsafe { libc::if_nametoindex(name.as_ptr()) });
    Some(SocketAddrV6::new(address.parse().ok()?, 0, 0, index).into())
}

/// Resolves a host name, applying search domains as Go's resolver does. Blocks.
fn search(host: &str) -> io::Result<Vec<SocketAddr>> {
    let mut found = addresses_of(host);
    if found.is_ok() || !cfg!(target_env = "musl") {
        return found;
    }

    let conf = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    for name in search_domains::fallback_names(host, &conf) {
        match addresses_of(&name) {
            Ok(addresses) => return Ok(addresses),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            // The name may exist in this domain, so the result must not be `NotFound`.
            Err(error) => found = Err(error),
        }
    }
    found
}

fn addresses_of(host: &str) -> io::Result<Vec<SocketAddr>> {
    let found = (host, 0).to_socket_addrs().map_err(detect_not_found)?;
    Ok(found.collect())
}

/// Converts a `getaddrinfo` or `getnameinfo` error code to an `io::Error`.
fn lookup_error(code: libc::c_int) -> io::Error {
    // SAFETY: `gai_strerror` returns a static string for any code.
    let text = unsafe { CStr::from_ptr(libc::gai_strerror(code)) }.to_string_lossy();
    if NO_SUCH_NAME.contains(&code) {
        io::Error::new(io::ErrorKind::NotFound, text)
    } else {
        io::Error::other(text)
    }
}

/// Maps a `to_socket_addrs` error to `NotFound` if the name does not exist. The standard library
/// discards the `getaddrinfo` error code, so this has to match on the message.
fn detect_not_found(error: io::Error) -> io::Error {
    let message = error.to_string();
    for code in NO_SUCH_NAME {
        let not_found = lookup_error(code);
        if message.ends_with(&not_found.to_string()) {
            return not_found;
        }
    }
    error
}

/// Returns the first host name for an address, from any source the system is configured to use.
fn name_of(address: IpAddr) -> io::Result<String> {
    let mut name = [0_u8; HOST_BYTES];
    let code = match SocketAddr::new(address, 0) {
        SocketAddr::V4(v4) => {
            // SAFETY: the all-zero bit pattern is valid for this type.
            let mut raw: libc::sockaddr_in = unsafe { std::mem::zeroed() };
            raw.sin_family = libc::AF_INET as libc::sa_family_t;
            raw.sin_addr.s_addr = u32::from_ne_bytes(v4.ip().octets());
            look_up(&raw, &mut name)
        }
        SocketAddr::V6(v6) => {
            // SAFETY: the all-zero bit pattern is valid for this type.
            let mut raw: libc::sockaddr_in6 = unsafe { std::mem::zeroed() };
            raw.sin6_family = libc::AF_INET6 as libc::sa_family_t;
            raw.sin6_addr.s6_addr = v6.ip().octets();
            look_up(&raw, &mut name)
        }
    };
    if code != 0 {
        return Err(lookup_error(code));
    }

    let name = CStr::from_bytes_until_nul(&name).map_err(io::Error::other)?;
    Ok(name.to_string_lossy().trim_end_matches('.').to_string())
}

/// Asks the resolver for the name of `address`, which must be one of the system's address types.
fn look_up<T>(address: &T, name: &mut [u8; HOST_BYTES]) -> libc::c_int {
    let bytes = libc::socklen_t::try_from(size_of::<T>()).expect("size should fit in socklen_t");
    let name_bytes = libc::socklen_t::try_from(HOST_BYTES).expect("size should fit in socklen_t");
    // SAFETY: both pointers are valid for the given lengths. No service name is requested.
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

    #[tokio::test]
    async fn localhost_has_the_loopback_address() {
        let found = SystemNames::default().addresses("localhost").await.unwrap();
        assert!(found.iter().any(|address| address.ip().is_loopback()), "{found:?}");
    }

    #[tokio::test]
    async fn invalid_name_returns_not_found() {
        let error = SystemNames::default().addresses("a..b").await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound, "{error}");
    }

    #[test]
    fn literal_parses_ipv6_zone() {
        let loopback = if cfg!(target_os = "linux") { "lo" } else { "lo0" };
        for host in
            [&format!("fe80::1%25{loopback}"), &format!("fe80::1%{loopback}"), "fe80::1%251"]
        {
            assert_eq!(literal(host), "[fe80::1%1]:0".parse().ok(), "{host}");
        }
        assert_eq!((literal("10.0.0.1"), literal("a")), ("10.0.0.1:0".parse().ok(), None));
    }
}
