//! The `json` output format, which matches Go's encoding of etcd messages: protobuf field names, no
//! zero values, unquoted numbers and base64 bytes.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use detcd_proto::DESCRIPTORS;
use detcd_proto::etcdserverpb::{ResponseHeader, WatchResponse};
use detcd_proto::mvccpb::Event;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, ReflectMessage, Value};

/// Encodes a message from the `etcdserverpb` package.
pub(crate) fn message<M: Message>(name: &str, message: &M) -> String {
    let pool = DescriptorPool::decode(DESCRIPTORS).expect("the build generates valid descriptors");
    let kind = pool.get_message_by_name(&format!("etcdserverpb.{name}"));
    let kind = kind.expect("the message type exists");
    let message = DynamicMessage::decode(kind, &message.encode_to_vec()[..]);
    let mut text = String::new();
    write_message(&mut text, &message.expect("the message was just encoded"));
    text
}

/// A JSON array of watch events; `None` if there are none.
pub(crate) fn events(events: &[Event]) -> Option<String> {
    // `Event` is not in the `etcdserverpb` package, so wrap it in a message that is.
    let response = WatchResponse { events: events.to_vec(), ..WatchResponse::default() };
    let text = message("WatchResponse", &response);
    Some(text.strip_prefix("{\"events\":")?.strip_suffix('}')?.to_string())
}

/// A JSON string. Like Go, it also escapes the characters that are special in HTML.
pub(crate) fn string(text: &str) -> String {
    let quoted = serde_json::Value::from(text).to_string();
    quoted.replace('<', "\\u003c").replace('>', "\\u003e").replace('&', "\\u0026")
}

pub(crate) fn base64(bytes: &[u8]) -> String {
    format!("\"{}\"", BASE64.encode(bytes))
}

/// The fields of a header without the braces, for embedding them in another object.
pub(crate) fn header_fields(header: Option<&ResponseHeader>) -> String {
    let text = message("ResponseHeader", &header.copied().unwrap_or_default());
    text[1..text.len() - 1].to_string()
}

/// Joins the fields of an object.
pub(crate) fn object(fields: &[(&str, String)]) -> String {
    let fields: Vec<_> = fields.iter().map(|(name, value)| format!("\"{name}\":{value}")).collect();
    format!("{{{}}}", fields.join(","))
}

pub(crate) fn list(elements: impl Iterator<Item = String>) -> String {
    format!("[{}]", elements.collect::<Vec<_>>().join(","))
}

fn write_message(text: &mut String, message: &DynamicMessage) {
    // Go wraps each `oneof` field in a separate JSON object. Of the messages that we print, only
    // `ResponseOp` has such a field.
    let is_operation = message.descriptor().name() == "ResponseOp";
    text.push_str(if is_operation { "{\"Response\":{" } else { "{" });
    let mut fields: Vec<_> = message.fields().collect();
    fields.sort_by_key(|(field, _)| field.number());
    for (at, (field, value)) in fields.into_iter().enumerate() {
        if at > 0 {
            text.push(',');
        }
        text.push_str(&format!("\"{}\":", field.name()));
        write_value(text, value);
    }
    text.push_str(if is_operation { "}}" } else { "}" });
}

fn write_value(text: &mut String, value: &Value) {
    match value {
        Value::Bool(value) => text.push_str(&value.to_string()),
        Value::I32(value) | Value::EnumNumber(value) => text.push_str(&value.to_string()),
        Value::I64(value) => text.push_str(&value.to_string()),
        Value::U32(value) => text.push_str(&value.to_string()),
        Value::U64(value) => text.push_str(&value.to_string()),
        Value::F32(value) => text.push_str(&value.to_string()),
        Value::F64(value) => text.push_str(&value.to_string()),
        Value::String(value) => text.push_str(&string(value)),
        Value::Bytes(value) => text.push_str(&base64(value)),
        Value::Message(value) => write_message(text, value),
        Value::List(values) => {
            text.push('[');
            for (at, value) in values.iter().enumerate() {
                if at > 0 {
                    text.push(',');
                }
                write_value(text, value);
            }
            text.push(']');
        }
        Value::Map(_) => unreachable!("etcd's messages have no maps"),
    }
}
