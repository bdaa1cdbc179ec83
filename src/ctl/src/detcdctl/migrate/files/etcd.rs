//! The settings of the etcd member on this node, wherever it has them from.

use super::error::{Error, Result};
use detcd_config::flags::{self, Given, Status, Warning};
use detcd_config::settings::{Config, ConfigError};
use detcd_config::sources::{self, Action};
use detcd_config::url::Url;
use std::collections::BTreeMap;

/// Values by the current names of their flags, without dashes.
pub(super) type Flags = BTreeMap<&'static str, String>;

/// Settings with which both servers would write the same files, or listen on the same port.
const NOT_SHARED: [&str; 5] = [
    "wal-dir",
    "log-outputs",
    "enable-log-rotation",
    "log-rotation-config-json",
    "socket-reuse-port",
];

pub(super) struct Etcd {
    /// The flags that detcd inherits: by default all, so that no security setting or limit is lost.
    pub(super) flags: Flags,
    /// `flags` after parsing, with the defaults filled in.
    pub(super) config: Config,
    /// Sentences for the operator on what is not taken over.
    pub(super) warnings: Vec<String>,
}

/// Where etcd has its settings from. A file replaces all flags and variables.
pub(super) enum Source {
    Flags(Given),
    File(String),
}

impl Source {
    /// Reads a command line, without the program, and its environment.
    pub(super) fn of(args: &[String], variables: &[(String, String)]) -> Result<Source> {
        let (Action::Run(mut given), file) = sources::parse_args(args)? else {
            return Err(ConfigError::Invalid("the command starts no server".into()).into());
        };

        let variable = variables.iter().find(|(name, _)| name == "ETCD_CONFIG_FILE");
        if let Some(path) = file.as_ref().or(variable.map(|(_, path)| path))
            && !path.is_empty()
        {
            return Ok(Source::File(path.clone()));
        }

        sources::add_environment(&mut given, variables)?;
        Ok(Source::Flags(given))
    }
}

impl Etcd {
    /// Selects the settings that detcd inherits. Fails if they are invalid, or if detcd could not
    /// proxy this member's client ports.
    pub(super) fn new(given: Given) -> Result<Etcd> {
        let Given { values: mut flags, mut warnings } = given;

        // Older names of flags are replaced, and need no attention.
        warnings.retain(|warning| !matches!(warning, Warning::Renamed { .. }));
        let mut warnings: Vec<String> = warnings.iter().map(Warning::to_string).collect();
        for name in NOT_SHARED {
            if flags.remove(name).is_some() {
                warnings.push(format!("--{name} is not taken over: both servers would share it"));
            }
        }

        // The members come from the running cluster, so nothing needs to be discovered.
        flags.retain(|name, _| !name.starts_with("discovery"));
        flags.retain(|name, _| flags::find(name).is_some_and(|it| it.status == Status::Honoured));

        let config = parse(&flags)?;
        check(&config)?;
        Ok(Etcd { flags, config, warnings })
    }

    /// The URLs at which this machine may reach the member. Loopback comes first, because no other
    /// machine could bypass detcd there. But the certificate may not be valid for it.
    pub(super) fn local_urls(&self) -> Vec<Url> {
        let mut urls = Vec::new();
        for url in &self.config.listen_client_urls {
            match url.ip() {
                Some(ip) if ip.is_loopback() => urls.push(url.clone()),
                Some(ip) if ip.is_unspecified() => urls.push(url_at(url, "127.0.0.1", url.port)),
                Some(_) | None => {}
            }
        }
        urls.extend(self.config.advertise_client_urls.iter().cloned());
        urls
    }
}

/// Refuses settings of etcd that would make the migration unsafe.
fn check(config: &Config) -> Result<()> {
    if config.force_new_cluster {
        let reason = "would drop the other members at the next restart: remove it";
        return Err(Error::Flag { name: "force-new-cluster", reason });
    }
    if !config.listen_client_http_urls.is_empty() {
        let reason = "would bypass detcd: move its URLs to --listen-client-urls";
        return Err(Error::Flag { name: "listen-client-http-urls", reason });
    }

    let ports: Vec<u16> = config.listen_client_urls.iter().map(|url| url.port).collect();
    if !config.advertise_client_urls.iter().all(|url| ports.contains(&url.port)) {
        let reason = "lacks an advertised port. If detcd is in front already, go on with the files \
                      that put it there";
        return Err(Error::Flag { name: "listen-client-urls", reason });
    }
    Ok(())
}

/// Checks flags as the server does at its start.
pub(super) fn parse(flags: &Flags) -> Result<Config> {
    Ok(Config::new(Given { values: flags.clone(), warnings: Vec::new() })?)
}

/// A URL with the scheme of `like`.
pub(super) fn url_at(like: &Url, host: &str, port: u16) -> Url {
    let scheme = if like.is_secure() { "https" } else { "http" };
    let text = if host.contains(':') {
        format!("{scheme}://[{host}]:{port}")
    } else {
        format!("{scheme}://{host}:{port}")
    };
    Url { text, scheme: like.scheme, host: host.to_string(), port }
}

/// The command line that runs a program with these flags.
pub(super) fn command(program: &str, flags: &Flags) -> Vec<String> {
    let mut words = vec![program.to_string()];
    words.extend(flags.iter().map(|(name, value)| format!("--{name}={value}")));
    words
}

/// etcd's own command line, with another value of one flag. The rest keeps its spelling, which
/// depends on etcd's version.
pub(super) fn with_flag(command: &[String], name: &str, value: &str) -> Vec<String> {
    let mut changed = Vec::new();
    let mut words = command.iter();
    while let Some(word) = words.next() {
        match word.trim_start_matches('-').strip_prefix(name) {
            // The value is the next word.
            Some("") => _ = words.next(),
            Some(rest) if rest.starts_with('=') => {}
            Some(_) | None => changed.push(word.clone()),
        }
    }
    changed.push(format!("--{name}={value}"));
    changed
}
