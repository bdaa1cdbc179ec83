//! An in-memory S3 bucket on loopback, for server behaviors that SeaweedFS lacks.

use anyhow::Result;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};

pub(crate) const TARGET: &str = "s3://backups/prod";

/// How the bucket treats a checksum header in a PUT request.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Checksums {
    /// As in a bucket with Object Lock.
    Required,
    Rejected,
}

type Objects = Arc<Mutex<BTreeMap<String, Bytes>>>;

/// Dropping this value stops the server.
pub(crate) struct MockBucket {
    url: String,
    objects: Objects,
    _runtime: Runtime,
}

impl MockBucket {
    pub(crate) fn start(checksums: Checksums) -> Result<MockBucket> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
        let url = format!("http://{}", listener.local_addr()?);
        let objects = Objects::default();

        let served = objects.clone();
        runtime.spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let objects = served.clone();
                let service = service_fn(move |request| serve(request, objects.clone(), checksums));
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), service));
            }
        });
        Ok(MockBucket { url, objects, _runtime: runtime })
    }

    pub(crate) fn variables(&self) -> Vec<(&'static str, String)> {
        variables(&self.url)
    }

    pub(crate) fn insert(&self, key: &str) {
        self.objects.lock().unwrap().insert(key.to_string(), Bytes::new());
    }
}

/// The environment for the S3 server at `url`. With access keys, no metadata service is contacted.
pub(crate) fn variables(url: &str) -> Vec<(&'static str, String)> {
    vec![
        ("AWS_ENDPOINT_URL", url.to_string()),
        ("AWS_ACCESS_KEY_ID", "writer".to_string()),
        ("AWS_SECRET_ACCESS_KEY", "secret".to_string()),
    ]
}

async fn serve(
    request: Request<Incoming>,
    objects: Objects,
    checksums: Checksums,
) -> Result<Response<Full<Bytes>>> {
    let (head, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();
    let key = head.uri.path().trim_start_matches("/backups").trim_start_matches('/');
    let has_checksum = head.headers.keys().any(|name| name.as_str().starts_with("x-amz-checksum-"));

    let mut objects = objects.lock().unwrap();
    let (status, body) = match head.method {
        Method::GET if key.is_empty() => (200, listing(&objects)),
        Method::GET => match objects.get(key) {
            Some(contents) => (200, contents.clone()),
            None => (404, error("NoSuchKey", "The key does not exist")),
        },
        Method::PUT if checksums == Checksums::Required && !has_checksum => {
            (400, error("InvalidRequest", "Content-MD5 OR x-amz-checksum- HTTP header is required"))
        }
        Method::PUT if checksums == Checksums::Rejected && has_checksum => {
            (501, error("NotImplemented", "A header is not supported"))
        }
        Method::PUT if objects.contains_key(key) => (412, error("PreconditionFailed", "It exists")),
        Method::PUT => {
            objects.insert(key.to_string(), body);
            (200, Bytes::new())
        }
        _ => (405, error("MethodNotAllowed", "The mock only reads and writes")),
    };
    Ok(Response::builder()
        .status(status)
        .header("ETag", "\"1\"")
        .header("Last-Modified", "Sun, 01 Mar 2026 14:30:00 GMT")
        .body(Full::new(body))?)
}

fn listing(objects: &BTreeMap<String, Bytes>) -> Bytes {
    let mut xml = String::from("<ListBucketResult>");
    for (key, contents) in objects {
        xml += &format!("<Contents><Key>{key}</Key><Size>{}</Size>", contents.len());
        xml += "<LastModified>2026-03-01T14:30:00Z</LastModified></Contents>";
    }
    (xml + "</ListBucketResult>").into()
}

fn error(code: &str, message: &str) -> Bytes {
    format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>").into()
}
