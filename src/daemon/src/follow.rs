//! The daemon's part of `--follow`: the client settings for the source (the etcd cluster that is
//! being migrated), and the listeners that forward clients to it.

use super::host::{Host, Ports};
use detcd_client::Connector;
use detcd_config::settings::Config;
use detcd_config::url;
use detcd_net::Listen;
use detcd_server::migration::{FrontPorts, Served};
use detcd_server::{Handle, SourceConfig};
use std::io;
use std::sync::Arc;

/// Why the flags of `--follow` can't be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum SourceError {
    #[error("cannot read {path}: {error}")]
    PasswordFile { path: String, error: io::Error },
    #[error("the flags of --follow: {0}")]
    Client(detcd_client::Error),
}

/// The client settings for the etcd cluster that is being migrated; `None` without `--follow`.
pub(super) fn source(
    config: &Config,
    host: &dyn Host,
) -> Result<Option<SourceConfig>, SourceError> {
    let Some(follow) = &config.follow else { return Ok(None) };
    let path = &follow.password_file;
    let password = if path.is_empty() {
        String::new()
    } else {
        host.read_file(path)
            .map_err(|error| SourceError::PasswordFile { path: path.clone(), error })?
    };

    let source = detcd_client::Config {
        endpoints: url::texts(&follow.urls),
        user: follow.user.clone(),
        password: password.trim_end_matches(['\r', '\n']).to_string(),
        cacert: follow.trusted_ca_file.clone(),
        cert: follow.cert_file.clone(),
        key: follow.key_file.clone(),
        max_request_bytes: i32::MAX as usize,
        ..Default::default()
    };
    // Wrong URLs and certificates are found now, and not at the first connection.
    Connector::all(&source).map_err(SourceError::Client)?;
    Ok(Some(SourceConfig { client: source, is_in_front: !follow.front_urls.is_empty() }))
}

/// Starts forwarding the connections of `--listen-front-urls` to the etcd that is being migrated.
/// Also adds these listeners to the client ports, for when this member serves them itself.
pub(super) fn open_front(handle: &Handle, ports: &mut Ports) {
    let Some(FrontPorts { listeners, dial }) = ports.front.take() else { return };
    let Some(migrator) = &handle.migrator else { return };

    // Forwarded connections may take half of the file descriptors, and each needs two.
    let connections_max = ports.descriptors / 4;
    for listener in listeners {
        let front = migrator.front.clone();
        let listener = Arc::<dyn Listen>::from(listener);
        ports.clients.push(Box::new(Served { front: front.clone(), listener: listener.clone() }));
        tokio::spawn(front.forward(listener, dial.clone(), handle.clock.clone(), connections_max));
    }
}
