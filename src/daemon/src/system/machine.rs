//! Checks the encoding of the settings and the permissions of the data directories, and finds this
//! machine's address and memory limit.

use detcd_config::flags::{FLAGS, variable};
use detcd_config::log::LogOutput;
use detcd_config::settings::{Config, MEMORY_BYTES_MIN};
use detcd_env::platform;
use std::ffi::OsString;
use std::io::{IsTerminal, stderr};
use std::net::{IpAddr, UdpSocket};
use std::os::unix::fs::PermissionsExt;

/// An argument or a variable that is not UTF-8.
#[derive(Debug, thiserror::Error)]
#[error("a setting is not UTF-8: {}", .0.display())]
pub(super) struct NotUtf8(OsString);

/// Rejects settings that are not UTF-8. etcd accepts arbitrary bytes, and ignoring such an
/// `ETCD_DATA_DIR` would start the member on the wrong directory.
pub(super) fn check_encoding() -> Result<(), NotUtf8> {
    let names = FLAGS.iter().map(|flag| flag.name).chain(["config-file"]);
    let mut texts = std::env::args_os().chain(names.map(variable).filter_map(std::env::var_os));
    match texts.find(|text| text.to_str().is_none()) {
        Some(text) => Err(NotUtf8(text)),
        None => Ok(()),
    }
}

/// Completes the settings with this machine's address and memory, and warnings about its files.
pub(super) fn complete(mut config: Config) -> Config {
    if let Some(host) = default_host() {
        config.advertise_host(host);
    }
    if config.memory_limit_bytes.is_none() {
        let found = platform::current().memory_limit_bytes();
        config.memory_limit_bytes = found.map(|bytes| bytes.max(MEMORY_BYTES_MIN));
    }

    // A person reads the log if it goes only to a terminal.
    let is_only_stderr = config.log.outputs.iter().eq([&LogOutput::Stderr]);
    if !config.log.has_explicit_format && is_only_stderr && stderr().is_terminal() {
        config.log.is_json = false;
    }

    if cfg!(debug_assertions) {
        let warning = "this is an unoptimized build and runs several times slower; build with \
                       `--release` for production use";
        config.warnings.push(warning.to_string());
    }
    for dir in [&config.data_dir].into_iter().chain(&config.wal_dir) {
        let Ok(found) = std::fs::metadata(dir) else { continue };
        let mode = found.permissions().mode() & 0o777;
        if found.is_dir() && mode & 0o077 != 0 {
            let dir = dir.display();
            config.warnings.push(format!(
                "check file permission: directory {dir} has mode {mode:o}; use 700 to prevent \
                 access by other users"
            ));
        }
    }
    config
}

/// The source address of the default route, preferring IPv4. Connecting a UDP socket sends nothing,
/// and documentation addresses (RFC 5737, RFC 3849) have no specific route.
fn default_host() -> Option<IpAddr> {
    source_address("0.0.0.0:0", "203.0.113.1:9")
        .or_else(|| source_address("[::]:0", "[2001:db8::1]:9"))
}

/// The address from which a socket that is bound to `local` would send to `remote`.
fn source_address(local: &str, remote: &str) -> Option<IpAddr> {
    let socket = UdpSocket::bind(local).ok()?;
    socket.connect(remote).ok()?;
    let ip = socket.local_addr().ok()?.ip();
    if ip.is_unspecified() { None } else { Some(ip) }
}
