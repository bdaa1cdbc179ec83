//! What the settings take from the process and its machine: encodings, address, memory, modes.

use super::cgroup;
use detcd_config::flags::{FLAGS, variable};
use detcd_config::settings::Config;
use std::net::{IpAddr, UdpSocket};
use std::os::unix::fs::PermissionsExt;

/// Refuses settings that are not UTF-8. Go takes any bytes, so leaving such a variable out could
/// start a member on another directory.
pub(super) fn check_encoding() -> Result<(), String> {
    let names = FLAGS.iter().map(|flag| flag.name).chain(["config-file"]);
    let mut texts = std::env::args_os().chain(names.map(variable).filter_map(std::env::var_os));
    match texts.find(|text| text.to_str().is_none()) {
        Some(text) => Err(format!("a setting is not UTF-8: {}", text.display())),
        None => Ok(()),
    }
}

/// Completes the settings with this machine's address and memory, and warnings about its files.
pub(super) fn complete(mut config: Config) -> Config {
    if let Some(host) = default_host() {
        config.advertise_host(host);
    }
    let found = || cgroup::memory_bytes(|path| std::fs::read_to_string(path).ok());
    config.memory_limit_bytes = config.memory_limit_bytes.or_else(found);
    for dir in [&config.data_dir, &config.wal_dir] {
        let Ok(found) = std::fs::metadata(dir) else { continue };
        let mode = found.permissions().mode() & 0o777;
        if found.is_dir() && mode & 0o077 != 0 {
            config.warnings.push(format!(
                "check file permission: the directory {dir} has the mode {mode:o}; 700 keeps other \
                 users out"
            ));
        }
    }
    config
}

/// The source address of the default route, IPv4 first. Connecting a UDP socket sends nothing, and
/// the addresses for documentation (RFC 5737, RFC 3849) have no route of their own.
fn default_host() -> Option<IpAddr> {
    let source = |(own, other): (&str, &str)| {
        let socket = UdpSocket::bind(own).ok()?;
        socket.connect(other).ok()?;
        Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_unspecified())
    };
    [("0.0.0.0:0", "203.0.113.1:9"), ("[::]:0", "[2001:db8::1]:9")].into_iter().find_map(source)
}
