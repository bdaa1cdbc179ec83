//! Passes gRPC requests to their service, and replaces some of tonic's errors by etcd's texts.

use crate::api::encoder::Encoded;
use crate::api::handler::Api;
use crate::api::interceptor::permit;
use crate::api::max_message_bytes;
use crate::api::table::{self, KvApi};
use crate::http::offload;
use crate::http::request_body::{self, Bounds};
use detcd_proto::{Error, HttpService, to_status};
use detcd_server::Handle;
use detcd_server::audit::Audit;
use hyper::{Request, Response};
use std::collections::BTreeMap;
use std::sync::Arc;
use tonic::body::Body;
use tonic::{Code, Status};

/// The end of the decoder's error for a message that is nested too deeply.
const TOO_DEEP: &str = "recursion limit reached";

/// The services of the client port.
pub struct Services {
    by_name: BTreeMap<&'static str, HttpService>,
    /// The KV service without tonic's server around it, for the fast path.
    pub(crate) kv: KvApi,
    pub(crate) bounds: Bounds,
}

impl Services {
    /// The services of this server. With `audit`, their calls are recorded.
    pub fn new(handle: &Handle, audit: Option<Arc<Audit>>) -> Services {
        let bytes_max = max_message_bytes(handle);
        // Twice what validation accepts. So a transaction that is only somewhat too large is still
        // decoded, and gets its error from validation.
        let operations_max = handle.settings.flags.max_txn_ops.max(128).saturating_mul(8);

        let api = Api::new(handle, audit);
        let mut by_name = table::http_services(&api, bytes_max);
        // The Migration service exists only with `--follow`.
        if handle.migrator.is_none() {
            by_name.remove("detcd.raft.Migration").expect("the table has this service");
        }
        Services { by_name, kv: KvApi::new(&api), bounds: Bounds { bytes_max, operations_max } }
    }
}

/// Responds to one gRPC request, from the network or from the JSON gateway.
pub async fn respond(services: &Services, request: Request<Body>) -> Response<Body> {
    // Cloning is cheap, because the parts of a URI share one buffer.
    let uri = request.uri().clone();
    let permit = permit(request.extensions());
    let request = request
        .map(|body| request_body::admitted(body, uri.path(), permit.clone(), services.bounds));

    let name = service_of(uri.path());
    let Some(service) = services.by_name.get(name) else {
        return Status::unimplemented(format!("unknown service {name}")).into_http();
    };
    let Ok(mut response) = service.call(request).await;

    // Streams with long messages encode them without tonic.
    if let Some(body) = response.extensions().get().and_then(Encoded::take) {
        *response.body_mut() = body;
    }
    offload::encode(reword(uri.path(), response), &permit).await
}

/// The service in `/package.Service/Method`.
fn service_of(path: &str) -> &str {
    path.strip_prefix('/').and_then(|path| path.split('/').next()).unwrap_or("")
}

/// If tonic has refused a call before its handler ran, replaces the error by etcd's. Such a
/// response has its status in the headers; a successful one has it in the trailers.
fn reword(path: &str, response: Response<Body>) -> Response<Body> {
    if !response.headers().contains_key("grpc-status") {
        return response;
    }
    let status = Status::from_header_map(response.headers());
    match status.and_then(|status| reworded(path, &status)) {
        Some(status) => status.into_http(),
        None => response,
    }
}

/// The error that etcd sends in place of this error of tonic; `None` if it needs no change.
fn reworded(path: &str, status: &Status) -> Option<Status> {
    match status.code() {
        Code::Unimplemented if status.message().is_empty() => {
            let method = path.rsplit('/').next().unwrap_or("");
            let text = format!("unknown method {method} for service {}", service_of(path));
            Some(Status::new(Code::Unimplemented, text))
        }
        // Only a transaction can be nested this deeply. The original text would list all hundred
        // levels.
        Code::Internal if path.ends_with("/Txn") && status.message().ends_with(TOO_DEEP) => {
            Some(to_status(Error::TooManyOps))
        }
        Code::OutOfRange => {
            let (found, limit) = too_long(status.message())?;
            let text = format!("grpc: received message larger than max ({found} vs. {limit})");
            Some(Status::new(Code::ResourceExhausted, text))
        }
        _ => None,
    }
}

/// The length and the limit in tonic's error for a message that is too long.
fn too_long(message: &str) -> Option<(u64, u64)> {
    let numbers = message.strip_prefix("Error, decoded message length too large: found ")?;
    let (found, limit) = numbers.split_once(" bytes, the limit is: ")?;
    Some((found.parse().ok()?, limit.strip_suffix(" bytes")?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_before_a_handler_are_worded_as_etcd_words_them() {
        let path = "/etcdserverpb.KV/Nonsense";
        let unknown = reworded(path, &Status::new(Code::Unimplemented, "")).expect("reworded");
        assert_eq!(unknown.message(), "unknown method Nonsense for service etcdserverpb.KV");
        let absent = Status::new(Code::Unimplemented, "MemberAdd is not there yet");
        assert!(reworded(path, &absent).is_none());
        let long = "Error, decoded message length too large: found 2621452 bytes, \
                    the limit is: 2097152 bytes";
        let long = reworded(path, &Status::new(Code::OutOfRange, long)).expect("reworded");
        assert_eq!(long.code(), Code::ResourceExhausted);
        let text = "grpc: received message larger than max (2621452 vs. 2097152)";
        assert_eq!(long.message(), text);
        let compacted = Status::new(Code::OutOfRange, "etcdserver: mvcc: required revision");
        assert!(reworded(path, &compacted).is_none());
    }

    #[test]
    fn odd_paths_name_no_service() {
        assert_eq!(service_of("/etcdserverpb.KV/Range"), "etcdserverpb.KV");
        for path in ["", "/", "//", "x"] {
            assert_eq!(service_of(path), "", "{path:?}");
        }
    }
}
