//! Injects faults into a real member by intercepting libc functions. `harness::faults` builds this
//! library and loads it with `LD_PRELOAD`.
//!
//! | variable | fault |
//! |---|---|
//! | `SYNC_MS` | each sync takes this much longer |
//! | `SYNC_HANGS_WHILE` | syncs hang while this file exists; it may contain a limit in ms |
//! | `DIR_SYNC_ERRNO` | syncing a directory fails with this error number |
//! | `HANG_PATH` | opening a path that contains this text hangs |
//! | `CLOCK_AHEAD_S` | the wall clock is ahead by this much |
//! | `HOSTS` | name lookups are slow or fail, as configured in this file; see `getaddrinfo` |
//! | `NO_ENTROPY` | random numbers are unavailable |
//! | `NO_IPV6` | IPv6 is unavailable |

use std::ffi::{CStr, CString, c_char, c_int, c_long, c_void};

#[repr(C)]
pub struct Timespec {
    seconds: i64,
    nanoseconds: c_long,
}

unsafe extern "C" {
    fn dlsym(library: *mut c_void, name: *const c_char) -> *mut c_void;
    fn getenv(name: *const c_char) -> *const c_char;
    fn atoi(text: *const c_char) -> c_int;
    fn strstr(text: *const c_char, part: *const c_char) -> *const c_char;
    fn __errno_location() -> *mut c_int;
    fn usleep(microseconds: u32) -> c_int;
}

/// Looks up the next definition of `name` in the library search order.
fn next(name: &CStr) -> *mut c_void {
    const RTLD_NEXT: usize = usize::MAX;
    // SAFETY: `name` is NUL-terminated.
    unsafe { dlsym(RTLD_NEXT as *mut c_void, name.as_ptr()) }
}

/// The number in an environment variable, or 0 if it is not set.
fn setting(name: &CStr) -> i32 {
    // SAFETY: the value is NUL-terminated, and members never modify their environment.
    unsafe {
        let text = getenv(name.as_ptr());
        if text.is_null() { 0 } else { atoi(text) }
    }
}

#[unsafe(no_mangle)]
pub extern "C" fn fdatasync(file: c_int) -> c_int {
    let began_at = std::time::Instant::now();
    while let Some(path) = std::env::var_os("SYNC_HANGS_WHILE")
        && let Ok(limit_ms) = std::fs::read_to_string(path)
        && began_at.elapsed().as_millis() < limit_ms.parse().unwrap_or(u128::MAX)
    {
        std::thread::sleep(std::time::Duration::from_millis(50));
    }

    let pause = setting(c"SYNC_MS").unsigned_abs() * 1000;
    // SAFETY: the signature matches libc's.
    unsafe {
        usleep(pause);
        let sync: extern "C" fn(c_int) -> c_int = std::mem::transmute(next(c"fdatasync"));
        sync(file)
    }
}

#[unsafe(no_mangle)]
pub extern "C" fn fsync(file: c_int) -> c_int {
    let errno = setting(c"DIR_SYNC_ERRNO");
    // SAFETY: the signature matches libc's, and `errno` is thread-local.
    unsafe {
        if errno != 0 && std::path::Path::new(&format!("/proc/self/fd/{file}")).is_dir() {
            *__errno_location() = errno;
            return -1;
        }
        let sync: extern "C" fn(c_int) -> c_int = std::mem::transmute(next(c"fsync"));
        sync(file)
    }
}

/// # Safety
/// `time` must be valid for writes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: c_int, time: *mut Timespec) -> c_int {
    const REALTIME: c_int = 0;
    // SAFETY: the signature matches libc's, and the caller guarantees that `time` is valid.
    unsafe {
        let read: extern "C" fn(c_int, *mut Timespec) -> c_int =
            std::mem::transmute(next(c"clock_gettime"));
        let outcome = read(clock, time);
        if clock == REALTIME && outcome == 0 {
            (*time).seconds += i64::from(setting(c"CLOCK_AHEAD_S"));
        }
        outcome
    }
}

#[unsafe(no_mangle)]
pub extern "C" fn socket(family: c_int, kind: c_int, protocol: c_int) -> c_int {
    const AF_INET6: c_int = 10;
    const EAFNOSUPPORT: c_int = 97;
    // SAFETY: the signature matches libc's, and `errno` is thread-local.
    unsafe {
        if family == AF_INET6 && setting(c"NO_IPV6") != 0 {
            *__errno_location() = EAFNOSUPPORT;
            return -1;
        }
        let open: extern "C" fn(c_int, c_int, c_int) -> c_int =
            std::mem::transmute(next(c"socket"));
        open(family, kind, protocol)
    }
}

/// The C library's `struct addrinfo`.
#[repr(C)]
pub struct AddrInfo {
    numbers: [c_int; 5],
    pointers: [*mut c_void; 2],
    next: *mut AddrInfo,
}

type LookUp = unsafe extern "C" fn(
    *const c_char,
    *const c_char,
    *const AddrInfo,
    *mut *mut AddrInfo,
) -> c_int;

/// Resolves `.test` names from the `HOSTS` file. Each line has a name, a lookup delay in
/// milliseconds and a list of addresses. An empty list simulates a name server failure.
///
/// # Safety
/// Same requirements as libc's `getaddrinfo`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getaddrinfo(
    host: *const c_char,
    service: *const c_char,
    hints: *const AddrInfo,
    mut list: *mut *mut AddrInfo,
) -> c_int {
    const NO_NAME: c_int = -2;
    const TRY_AGAIN: c_int = -3;
    // SAFETY: the signature matches libc's, and the caller guarantees that the pointers are valid.
    // libc frees a list entry by entry, so lists can be concatenated.
    unsafe {
        let look_up: LookUp = std::mem::transmute(next(c"getaddrinfo"));
        let name = if host.is_null() { "".into() } else { CStr::from_ptr(host).to_string_lossy() };
        if !name.ends_with(".test") {
            return look_up(host, service, hints, list);
        }
        let Some(file) = std::env::var_os("HOSTS") else {
            return look_up(host, service, hints, list);
        };

        let text = std::fs::read_to_string(file).unwrap_or_default();
        let line = text.lines().find(|line| line.split(' ').next() == Some(&name));
        let mut words = line.unwrap_or_default().split(' ').skip(1);
        usleep(words.next().map_or(0, |ms| ms.parse::<u32>().unwrap() * 1000));

        let mut outcome = if line.is_some() { TRY_AGAIN } else { NO_NAME };
        for address in words {
            outcome = look_up(CString::new(address).unwrap().as_ptr(), service, hints, list);
            while outcome == 0 && !(*list).is_null() {
                list = &raw mut (**list).next;
            }
        }
        outcome
    }
}

/// Never returns for a path that contains `HANG_PATH`, and prints `hangs: PATH` to stderr.
///
/// # Safety
/// `path` must be NUL-terminated.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn open64(path: *const c_char, flags: c_int, mode: c_int) -> c_int {
    // SAFETY: the signature matches libc's, and all strings are NUL-terminated.
    unsafe {
        let part = getenv(c"HANG_PATH".as_ptr());
        if !part.is_null() && !strstr(path, part).is_null() {
            eprintln!("hangs: {}", CStr::from_ptr(path).to_string_lossy());
            loop {
                usleep(1_000_000);
            }
        }
        let open: extern "C" fn(*const c_char, c_int, ...) -> c_int =
            std::mem::transmute(next(c"open64"));
        open(path, flags, mode)
    }
}

#[unsafe(no_mangle)]
pub extern "C" fn getrandom(bytes: *mut c_void, length: usize, flags: u32) -> isize {
    if setting(c"NO_ENTROPY") != 0 && length > 0 && flags == 0 {
        return 0;
    }
    // SAFETY: the signature matches libc's.
    let get: extern "C" fn(*mut c_void, usize, u32) -> isize =
        unsafe { std::mem::transmute(next(c"getrandom")) };
    get(bytes, length, flags)
}
