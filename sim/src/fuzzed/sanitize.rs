//! Removes from fuzzed requests what a correct server would carry out to the harm of the ordinary
//! clients or the cluster: deletions of their keys, alarms, removals of members, changes of the
//! leader.

use super::Known;
use bytes::Bytes;
use prost_reflect::{DynamicMessage, ReflectMessage, Value};

/// The keys of the ordinary clients begin with this.
pub const ORDINARY: &[u8] = b"ordinary/";
/// The first key behind them.
const ORDINARY_END: &[u8] = b"ordinary0";

/// A lease that does not end in a run.
const LASTING_S: i64 = 1_000_000;

/// Makes a message and those inside it harmless.
pub fn sanitize(message: &mut DynamicMessage, known: &Known) {
    let number = |message: &DynamicMessage, name: &str| -> u64 {
        let value = message.get_field_by_name(name).expect("a field of this message");
        value.as_u64().or(value.as_enum_number().map(|n| n as u64)).expect("a number")
    };
    match message.descriptor().name() {
        "DeleteRangeRequest" => sanitize_keys(message),
        // Alarms that stop writes may be listed and cleared, but not raised.
        "AlarmRequest"
            if number(message, "action") == 1 && [1, 2].contains(&number(message, "alarm")) =>
        {
            message.set_field_by_name("action", Value::EnumNumber(2));
        }
        "MemberRemoveRequest" | "MemberUpdateRequest"
            if known.members.contains(&number(message, "ID")) =>
        {
            message.set_field_by_name("ID", Value::U64(7));
        }
        "LeaseGrantRequest" if known.lasting => {
            let ttl = message.get_field_by_name("TTL").and_then(|ttl| ttl.as_i64());
            if ttl.is_none_or(|ttl| ttl < LASTING_S) {
                message.set_field_by_name("ID", Value::I64(0));
            }
        }
        // Without a lease the server makes one with a TTL of a minute.
        "LockRequest" | "CampaignRequest"
            if known.lasting && !message.has_field_by_name("lease") =>
        {
            message.set_field_by_name("lease", Value::I64(1));
        }
        "MoveLeaderRequest" => {
            let target = number(message, "targetID");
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
                list.iter_mut().filter_map(Value::as_message_mut).for_each(|m| sanitize(m, known));
            }
            _ => {}
        }
    }
}

/// Lets a deletion end where the ordinary keys begin.
fn sanitize_keys(message: &mut DynamicMessage) {
    let bytes = |name: &str| {
        let value = message.get_field_by_name(name).expect("a field of a deletion");
        value.as_bytes().expect("bytes").clone()
    };
    let (key, end) = (bytes("key"), bytes("range_end"));
    let reaches = end[..] == *b"\0" || end[..] > *ORDINARY;
    if key[..] < *ORDINARY && reaches {
        message.set_field_by_name("range_end", Value::Bytes(Bytes::from_static(ORDINARY)));
    } else if key[..] >= *ORDINARY && key[..] < *ORDINARY_END {
        message.set_field_by_name("key", Value::Bytes(Bytes::from_static(ORDINARY_END)));
    }
}
