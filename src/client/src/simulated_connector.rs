//! Replaces `connector.rs` in simulation builds, which have neither TLS nor real sockets.

use crate::config::Config;
use crate::error::{ConfigError, DialError, DialErrorKind, Error, Result};
use detcd_proto::Channel;
use hyper::Response;
use hyper::body::Bytes;
use tonic::codegen::StdError;

/// Opens connections to one endpoint.
#[derive(Clone)]
pub struct Connector {
    address: String,
}

impl Connector {
    /// Creates a connector for each endpoint in `config`.
    ///
    /// # Errors
    /// Returns `Error::Config` if there are no endpoints.
    pub fn all(config: &Config) -> Result<Vec<Connector>> {
        if config.endpoints.is_empty() {
            return Err(Error::Config(ConfigError::NoEndpoint));
        }
        Ok(config.endpoints.iter().map(|address| Connector { address: address.clone() }).collect())
    }

    /// The same as [`Connector::all`], because there are no files to read.
    pub(crate) async fn load_all(config: &Config) -> Result<Vec<Connector>> {
        Connector::all(config)
    }

    /// The endpoint, as it was configured.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Opens a gRPC connection with [`Config::open_channel`].
    ///
    /// # Errors
    /// Returns [`Error::Dial`] if `open_channel` is not set, fails or exceeds the dial timeout.
    pub async fn channel(&self, config: &Config) -> Result<Channel> {
        let Some(open) = &config.open_channel else {
            return Err(DialError::other("real sockets are unavailable in a simulation").into());
        };
        match tokio::time::timeout(config.dial_timeout, open(&self.address)).await {
            Ok(opened) => Ok(opened?),
            Err(_) => Err(DialError::new(DialErrorKind::Timeout, "connection timed out").into()),
        }
    }

    /// A stub for plain HTTP requests.
    ///
    /// # Errors
    /// Always fails, because this transport carries only gRPC.
    pub async fn get(
        &self,
        path: &str,
        _: usize,
    ) -> std::result::Result<Response<Bytes>, StdError> {
        Err(format!("{path} can't be read in a simulation").into())
    }
}
