//! The daemon's part of `--follow`: the settings of the source, and the sockets in front of it.

use super::host::{Host, Ports};
use crate::handle::Handle;
use crate::migration::front::{FrontPorts, Served};
use crate::transport::source::SourceConfig;
use detcd_client::Connector;
use detcd_config::settings::Config;
use detcd_config::url;
use detcd_net::Listen;
use std::sync::Arc;

/// How the source is reached; `None` without `--follow`.
pub(super) fn source(config: &Config, host: &dyn Host) -> Result<Option<SourceConfig>, String> {
    let Some(follow) = &config.follow else { return Ok(None) };
    let file = Some(&follow.password_file).filter(|path| !path.is_empty());
    let password = file
        .map(|path| host.read_file(path).map_err(|error| format!("cannot read {path}: {error}")))
        .transpose()?
        .unwrap_or_default();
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
    Connector::all(&source).map_err(|error| format!("the flags of --follow: {error}"))?;
    Ok(Some(SourceConfig { client: source, is_in_front: !follow.front_urls.is_empty() }))
}

/// Begins to forward from the sockets of `--listen-front-urls`, and adds them to those of clients.
pub(super) fn open_front(handle: &Handle, ports: &mut Ports) {
    let Some((FrontPorts { listeners, dial }, migrator)) =
        ports.front.take().zip(handle.migrator.as_ref())
    else {
        return;
    };
    // Each takes two descriptors, and half of all are left for the rest.
    let connections_max = ports.descriptors / 4;
    for listener in listeners {
        let (front, listener) = (migrator.front.clone(), Arc::<dyn Listen>::from(listener));
        ports.clients.push(Box::new(Served(front.clone(), listener.clone())));
        tokio::spawn(front.forward(listener, dial.clone(), handle.clock.clone(), connections_max));
    }
}
