//! A store in an S3 bucket. The server must support conditional writes (`If-None-Match`).

use super::s3_http::Transport;
use crate::detcdctl::failure::{Failure, Result};
use bytes::Bytes;
use detcd_archive::Store;
use futures::future::BoxFuture;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use std::io::{self, ErrorKind};

/// The maximum number of retries per S3 request. It is low so that outages are reported quickly,
/// after which the archiver's own retry loop takes over.
const RETRIES_MAX: usize = 4;
/// The credential sources that `object_store` checks. It uses only the first configured one.
const CREDENTIAL_SOURCES: &str = "AWS_ACCESS_KEY_ID with AWS_SECRET_ACCESS_KEY, \
    AWS_WEB_IDENTITY_TOKEN_FILE with AWS_ROLE_ARN, AWS_CONTAINER_CREDENTIALS_RELATIVE_URI, \
    AWS_CONTAINER_CREDENTIALS_FULL_URI with AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE, and the \
    machine's metadata service";

/// The objects directly below one prefix.
pub(super) struct S3 {
    bucket: AmazonS3,
    prefix: Path,
    /// Whether requests must be signed, which is the case unless `AWS_SKIP_SIGNATURE` is set.
    needs_credentials: bool,
}

impl S3 {
    /// Parses `s3://BUCKET/PREFIX` and reads the `AWS_` variables, without sending any request.
    pub(super) fn open(url: &str) -> Result<S3> {
        let location = url.strip_prefix("s3://").unwrap_or_default();
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        if bucket.is_empty() {
            return Err(Failure::usage(format!("{url} is not of the form s3://BUCKET/PREFIX")));
        }

        let builder = AmazonS3Builder::from_env();
        check_settings(&builder)?;
        let skip_signature = builder.get_config_value(&AmazonS3ConfigKey::SkipSignature);
        let bucket = builder
            .with_bucket_name(bucket)
            .with_retry(RetryConfig { max_retries: RETRIES_MAX, ..RetryConfig::default() })
            .with_http_connector(Transport::new()?)
            .build();
        Ok(S3 {
            needs_credentials: skip_signature.is_none_or(|value| value == "false"),
            bucket: bucket.map_err(|error| Failure::usage(error.to_string()))?,
            prefix: Path::parse(prefix).map_err(|error| Failure::usage(error.to_string()))?,
        })
    }

    /// Returns the bucket after fetching credentials, which are cached. A request would fetch them
    /// too, but a failure would then look as if S3 were unreachable.
    async fn bucket(&self) -> io::Result<&AmazonS3> {
        if self.needs_credentials
            && let Err(error) = self.bucket.credentials().get_credential().await
        {
            return Err(io::Error::other(format!(
                "no credentials for S3. The first configured source is used, in this order: \
                 {CREDENTIAL_SOURCES}. ~/.aws and AWS_PROFILE are not read. Fetching credentials \
                 failed: {}",
                anyhow::Error::new(error).root_cause()
            )));
        }
        Ok(&self.bucket)
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.clone().join(name)
    }
}

impl Store for S3 {
    fn list(&self) -> BoxFuture<'_, io::Result<Vec<String>>> {
        Box::pin(async {
            let listed = self
                .bucket()
                .await?
                .list_with_delimiter(Some(&self.prefix))
                .await
                .map_err(to_io)?;
            let names = listed.objects.iter().filter_map(|object| object.location.filename());
            Ok(names.map(str::to_string).collect())
        })
    }

    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Bytes>> {
        Box::pin(async move {
            let object = self.bucket().await?.get(&self.path(name)).await.map_err(to_io)?;
            object.bytes().await.map_err(to_io)
        })
    }

    fn create<'a>(&'a self, name: &'a str, contents: Bytes) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let path = self.path(name);
            let put = self.bucket().await?.put_opts(&path, contents.into(), PutMode::Create.into());
            put.await.map(drop).map_err(to_io)
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move { self.bucket().await?.delete(&self.path(name)).await.map_err(to_io) })
    }
}

/// Checks for mistakes that would only make each request fail with "invalid format" or the like.
fn check_settings(builder: &AmazonS3Builder) -> Result<()> {
    use AmazonS3ConfigKey::{AccessKeyId, Endpoint, SecretAccessKey, Token};

    if let Some(endpoint) = builder.get_config_value(&Endpoint)
        && !endpoint.contains("://")
    {
        let text = format!("the S3 endpoint {endpoint} must begin with https:// or http://");
        return Err(Failure::usage(text));
    }

    for key in [AccessKeyId, SecretAccessKey, Token] {
        if builder.get_config_value(&key).is_some_and(|value| value.contains(['\n', '\r'])) {
            let name = key.as_ref().to_uppercase();
            return Err(Failure::usage(format!("{name} contains a line break: remove it")));
        }
    }
    Ok(())
}

fn to_io(error: object_store::Error) -> io::Error {
    let kind = match error {
        object_store::Error::NotFound { .. } => ErrorKind::NotFound,
        object_store::Error::AlreadyExists { .. } => ErrorKind::AlreadyExists,
        object_store::Error::PermissionDenied { .. }
        | object_store::Error::Unauthenticated { .. } => ErrorKind::PermissionDenied,
        _ => ErrorKind::Other,
    };

    // The outer errors only report retry counts. An S3 error response is XML, from which only the
    // code and message are needed.
    let text = anyhow::Error::new(error).root_cause().to_string();
    match (element(&text, "Code"), element(&text, "Message")) {
        (Some(code), Some(message)) => {
            io::Error::new(kind, format!("S3 returned {code}: {message}"))
        }
        _ if text.contains("UnknownIssuer") => io::Error::new(
            kind,
            "the S3 server's certificate is signed by an unknown CA: set AWS_CA_BUNDLE to that CA",
        ),
        _ => io::Error::new(kind, format!("S3: {text}")),
    }
}

fn element<'a>(xml: &'a str, tag: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{tag}>"))?;
    rest.split('<').next()
}
