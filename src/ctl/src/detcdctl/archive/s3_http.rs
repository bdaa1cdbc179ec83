//! An HTTP client for `object_store`, which verifies certificates like all other connections.

use super::time_args;
use crate::detcdctl::failure::{Failure, Result};
use anyhow::Context;
use detcd_config::PortTls;
use detcd_net::tls::{CertificatePolicy, TlsError, provider};
use futures::future::BoxFuture;
use http_body_util::BodyExt;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{Client, connect};
use hyper_util::rt::TokioExecutor;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpService,
};
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::rustls::ClientConfig;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The server inactivity timeout. Uploads get extra time in proportion to their size.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
const UPLOAD_BYTES_PER_SEC_MIN: u64 = 50_000;

/// A pool of HTTP/1 connections, with TLS unless the endpoint's URL begins with `http://`.
#[derive(Clone, Debug)]
pub(super) struct Transport {
    client: Client<HttpsConnector<connect::HttpConnector>, HttpRequestBody>,
    /// `AWS_TIMEOUT`, which limits a whole request and replaces the inactivity timeout.
    timeout: Option<Duration>,
}

impl Transport {
    pub(super) fn new() -> Result<Transport> {
        let tls = ClientConfig::builder_with_provider(Arc::new(provider::all()))
            .with_safe_default_protocol_versions()
            .expect("provider should support the default versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(certificate_checks()?))
            .with_no_client_auth();

        let mut tcp = connect::HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));

        let builder = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http();
        let connector = builder.enable_http1().wrap_connector(tcp);
        let client = Client::builder(TokioExecutor::new()).build(connector);
        Ok(Transport { client, timeout: configured_timeout()? })
    }

    async fn send(&self, request: HttpRequest) -> anyhow::Result<HttpResponse> {
        let Some(limit) = self.timeout else { return self.exchange(request, IDLE_TIMEOUT).await };

        // The longer inactivity timeout never expires first.
        let exchange = self.exchange(request, limit + IDLE_TIMEOUT);
        let response = tokio::time::timeout(limit, exchange).await.ok();
        response.with_context(|| format!("no response within {limit:?} (AWS_TIMEOUT)"))?
    }

    /// Reads the whole response, so that a truncated one is retried like any other failure.
    async fn exchange(&self, request: HttpRequest, idle: Duration) -> anyhow::Result<HttpResponse> {
        let upload_secs = request.body().content_length() as u64 / UPLOAD_BYTES_PER_SEC_MIN;
        let limit = idle + Duration::from_secs(upload_secs);
        let response = tokio::time::timeout(limit, self.client.request(request)).await??;

        let (head, mut body) = response.into_parts();
        let mut bytes = Vec::new();
        while let Some(frame) = tokio::time::timeout(idle, body.frame()).await? {
            if let Some(data) = frame?.data_ref() {
                bytes.extend_from_slice(data);
            }
        }
        Ok(HttpResponse::from_parts(head, bytes.into()))
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for Transport {
    fn call<'this, 'future>(
        &'this self,
        request: HttpRequest,
    ) -> BoxFuture<'future, std::result::Result<HttpResponse, HttpError>>
    where
        'this: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            // This error kind is retried, which is safe for all archive requests.
            self.send(request).await.map_err(|error| {
                HttpError::new_boxed(HttpErrorKind::Request, format!("{error:#}").into())
            })
        })
    }
}

/// Reads `AWS_TIMEOUT`, which `object_store` applies only to its own HTTP client.
fn configured_timeout() -> Result<Option<Duration>> {
    let Some(text) = std::env::var_os("AWS_TIMEOUT").filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    let timeout = time_args::period(&text.to_string_lossy());
    timeout.map(Some).map_err(|error| Failure::usage(format!("AWS_TIMEOUT: {error}")))
}

/// Trusts the CAs in `AWS_CA_BUNDLE`, falling back to the system's.
fn certificate_checks() -> Result<CertificatePolicy> {
    let bundle = std::env::var_os("AWS_CA_BUNDLE").unwrap_or_default();
    let trusted_ca_file = bundle.to_string_lossy().into_owned();

    CertificatePolicy::new(&PortTls { trusted_ca_file, ..PortTls::default() }).map_err(|error| {
        // The error's own message would blame a server flag.
        let cause = match error {
            TlsError::Read { error, .. } => error.to_string(),
            TlsError::Content { error, .. } => error.to_string(),
            other => other.to_string(),
        };
        Failure::of(format!("AWS_CA_BUNDLE: {}: {cause}", bundle.display())).explained()
    })
}
