//! A store in an S3 bucket. The server must support conditional writes (`If-None-Match`).

use super::s3_http::Transport;
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::output::quoting::quote;
use bytes::Bytes;
use detcd_archive::Store;
use detcd_env::escape::printable;
use futures::future::BoxFuture;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::path::{self, Path};
use object_store::{ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};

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
    /// The same bucket, but uploads carry a checksum. A bucket with Object Lock requires one, while
    /// some S3-compatible servers reject the header.
    checksummed: AmazonS3,
    /// Whether the bucket has accepted an upload only after a checksum was added.
    requires_checksum: AtomicBool,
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
        let builder = builder
            .with_bucket_name(bucket)
            .with_retry(RetryConfig { max_retries: RETRIES_MAX, ..RetryConfig::default() })
            .with_http_connector(Transport::new()?);
        let bucket = builder.clone().build().map_err(|error| Failure::usage(error.to_string()))?;
        let checksummed = builder
            .with_credentials(bucket.credentials().clone())
            .with_checksum_algorithm(Checksum::SHA256)
            .build();

        Ok(S3 {
            needs_credentials: skip_signature.is_none_or(|value| value == "false"),
            bucket,
            checksummed: checksummed.map_err(|error| Failure::usage(error.to_string()))?,
            requires_checksum: AtomicBool::new(false),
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
            detcd_storage::length_in_memory(object.meta.size)?;
            object.bytes().await.map_err(to_io)
        })
    }

    fn create<'a>(&'a self, name: &'a str, contents: Bytes) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let path = self.path(name);
            let bucket = self.bucket().await?;
            if !self.requires_checksum.load(Ordering::Relaxed) {
                match bucket.put_opts(&path, contents.clone().into(), PutMode::Create.into()).await
                {
                    Err(error) if asks_for_checksum(&error) => {}
                    result => return result.map(drop).map_err(to_io),
                }
            }

            let put = self.checksummed.put_opts(&path, contents.into(), PutMode::Create.into());
            put.await.map_err(to_io)?;
            self.requires_checksum.store(true, Ordering::Relaxed);
            Ok(())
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

/// Whether a rejection names an integrity header. Servers use different error codes for this.
fn asks_for_checksum(error: &object_store::Error) -> bool {
    let text = error.to_string().to_ascii_lowercase();
    ["content-md5", "contentmd5", "checksum"].iter().any(|word| text.contains(word))
}

fn to_io(error: object_store::Error) -> io::Error {
    // `object_store` rejects a whole listing if one key is not a valid path.
    if let object_store::Error::InvalidPath {
        source: path::Error::BadSegment { path, .. } | path::Error::EmptySegment { path },
    } = &error
    {
        return io::Error::other(format!(
            "the key {} is not an archive file and has an unsupported name: move it out of the \
             archive's prefix",
            quote(path.as_bytes())
        ));
    }

    let kind = match error {
        object_store::Error::NotFound { .. } => ErrorKind::NotFound,
        object_store::Error::AlreadyExists { .. } => ErrorKind::AlreadyExists,
        object_store::Error::PermissionDenied { .. }
        | object_store::Error::Unauthenticated { .. } => ErrorKind::PermissionDenied,
        _ => ErrorKind::Other,
    };

    // The outer errors only report retry counts. An S3 error response is XML, from which only the
    // code and message are needed.
    let text = printable(&anyhow::Error::new(error).root_cause().to_string());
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
