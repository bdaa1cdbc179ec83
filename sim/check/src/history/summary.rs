//! One-line descriptions of calls and watch messages, for traces and timelines.

use super::Call;
use super::calls::Response;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use detcd_proto::mvccpb::Event;
use detcd_proto::mvccpb::event::EventType;
use kv_model::summary::{key, write_lease, write_range};
use std::fmt::{Display, Formatter, Result};

pub use kv_model::summary::LeaseId;

/// Formats the request and its outcome, such as `Range a/1 -> revision 7`.
impl Display for Call {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "{}", self.request)?;
        let response = match &self.outcome {
            Some(Ok(response)) => response,
            Some(Err((_, text))) => return write!(f, " -> {text}"),
            None => return f.write_str(" is pending"),
        };

        write!(f, " -> revision {}", response.revision())?;
        match response {
            Response::Txn(txn) if !txn.succeeded => f.write_str(", comparison failed"),
            Response::LeaseGrant(granted) => write_lease(f, granted.id),
            Response::LeaseKeepAlive(renewed) => write!(f, ", TTL {}", renewed.ttl),
            Response::LeaseTimeToLive(remaining) => write!(f, ", TTL {}", remaining.ttl),
            Response::Lock(lock) => write!(f, ", key {}", key(&lock.key)),
            _ => Ok(()),
        }
    }
}

/// Describes a request on a watch stream.
pub fn watch_request(request: &RequestUnion) -> String {
    match request {
        RequestUnion::CreateRequest(create) => format!("Watch {}", watched(create)),
        RequestUnion::CancelRequest(cancel) => format!("Watch: cancel watcher {}", cancel.watch_id),
        RequestUnion::ProgressRequest(_) => "Watch: request progress".to_string(),
    }
}

/// Describes what a watcher asks for, such as `a/ to a0 from revision 7`.
pub fn watched(create: &WatchCreateRequest) -> String {
    let keys = std::fmt::from_fn(|f| write_range(f, &create.key, &create.range_end)).to_string();
    let keys = keys.strip_prefix(' ').unwrap_or(&keys);
    match create.start_revision {
        0 => keys.to_string(),
        revision => format!("{keys} from revision {revision}"),
    }
}

/// Describes a watch event, such as `put a/1`.
pub(crate) fn event(event: &Event) -> String {
    let verb = if event.r#type() == EventType::Put { "put" } else { "delete" };
    format!("{verb} {}", key(event.kv.as_ref().map_or(&[], |kv| &kv.key)))
}

/// Describes a response on a watch stream by its first event, or else by its kind.
pub fn watch_response(response: &WatchResponse) -> String {
    let revision = response.header.map_or(0, |header| header.revision);
    let content = if let [first, rest @ ..] = &response.events[..] {
        let more =
            if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
        format!("{}{more}", event(first))
    } else if response.compact_revision > 0 {
        format!("compacted at {}", response.compact_revision)
    } else if response.canceled {
        format!("canceled {:?}", response.cancel_reason)
    } else {
        if response.created { "created" } else { "progress" }.to_string()
    };
    format!("Watch -> revision {revision}, {content}")
}
