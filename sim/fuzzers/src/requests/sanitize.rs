//! Rewrites fuzzed requests that are valid but would disrupt the test by deleting other clients'
//! keys, raising an alarm, removing a member or transferring leadership.

use super::KnownState;
use bytes::Bytes;
use detcd_proto::etcdserverpb::AlarmType;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use prost_reflect::{DynamicMessage, ReflectMessage, Value};

/// The key prefix used by ordinary (non-fuzzing) clients.
pub const ORDINARY: &[u8] = b"ordinary/";
/// The first key after all keys with the prefix `ORDINARY`.
const ORDINARY_END: &[u8] = b"ordinary0";

/// A TTL that is longer than any run.
const LONG_TTL_SECS: i64 = 1_000_000;

/// Sanitizes a message recursively.
pub fn sanitize(message: &mut DynamicMessage, known: &KnownState) {
    match message.descriptor().name() {
        "DeleteRangeRequest" => sanitize_keys(message),
        // Alarms that stop writes may be listed and cleared, but not raised.
        "AlarmRequest" if raises_alarm(message) => {
            message.set_field_by_name("action", Value::EnumNumber(AlarmAction::Deactivate as i32));
        }
        // Replace a real member ID with an unused one.
        "MemberRemoveRequest" | "MemberUpdateRequest"
            if known.members.contains(&number_field(message, "ID")) =>
        {
            message.set_field_by_name("ID", Value::U64(7));
        }
        // A short-lived lease must not use a shared ID. 0 lets the server choose.
        "LeaseGrantRequest" if known.has_long_leases => {
            let ttl = message.get_field_by_name("TTL").and_then(|ttl| ttl.as_i64());
            if ttl.is_none_or(|ttl| ttl < LONG_TTL_SECS) {
                message.set_field_by_name("ID", Value::I64(0));
            }
        }
        // Without a lease, the server would grant one with a one-minute TTL.
        "LockRequest" | "CampaignRequest"
            if known.has_long_leases && !message.has_field_by_name("lease") =>
        {
            message.set_field_by_name("lease", Value::I64(1));
        }
        "MoveLeaderRequest" => {
            let target = number_field(message, "targetID");
            if known.members.contains(&target) && target != known.leader {
                message.set_field_by_name("targetID", Value::U64(known.leader));
            }
        }
        _ => {}
    }

    for (_, value) in message.fields_mut() {
        match value {
            Value::Message(inner) => sanitize(inner, known),
            Value::List(list) => {
                for inner in list.iter_mut().filter_map(Value::as_message_mut) {
                    sanitize(inner, known);
                }
            }
            _ => {}
        }
    }
}

fn raises_alarm(request: &DynamicMessage) -> bool {
    let stopping_writes = [AlarmType::Nospace as u64, AlarmType::Corrupt as u64];
    number_field(request, "action") == AlarmAction::Activate as u64
        && stopping_writes.contains(&number_field(request, "alarm"))
}

/// Narrows a delete range to exclude the ordinary clients' keys.
fn sanitize_keys(message: &mut DynamicMessage) {
    let key = bytes_field(message, "key");
    let end = bytes_field(message, "range_end");

    // A `range_end` of a single zero byte means unbounded.
    let reaches_ordinary_keys = end[..] == *b"\0" || end[..] > *ORDINARY;
    if key[..] < *ORDINARY && reaches_ordinary_keys {
        message.set_field_by_name("range_end", Value::Bytes(Bytes::from_static(ORDINARY)));
    } else if key[..] >= *ORDINARY && key[..] < *ORDINARY_END {
        message.set_field_by_name("key", Value::Bytes(Bytes::from_static(ORDINARY_END)));
    }
}

/// The value of a field that is a `uint64` or an enum.
fn number_field(message: &DynamicMessage, name: &str) -> u64 {
    let value = message.get_field_by_name(name).unwrap();
    value.as_u64().or(value.as_enum_number().map(|variant| variant as u64)).unwrap()
}

fn bytes_field(message: &DynamicMessage, name: &str) -> Bytes {
    let value = message.get_field_by_name(name).unwrap();
    value.as_bytes().unwrap().clone()
}
