//! The `json` output format, which matches Go's encoding of etcd messages: protobuf field names, no
//! zero values, unquoted numbers and base64 bytes.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use detcd_proto::DESCRIPTORS;
use detcd_proto::etcdserverpb::ResponseHeader;
use detcd_proto::mvccpb::Event;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, ReflectMessage, Value};
use std::fmt::{Display, Write};
use std::sync::LazyLock;

/// Decoded once, because that costs far more than printing a response.
static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(DESCRIPTORS).expect("the build generates valid descriptors")
});

/// Encodes a message from the `etcdserverpb` package.
pub(crate) fn message<M: Message>(name: &str, message: &M) -> String {
    let mut text = String::new();
    write_encoded(&mut text, descriptor(&format!("etcdserverpb.{name}")), message.encode_to_vec());
    text
}

/// A JSON array of watch events; `None` if there are none.
pub(crate) fn events(events: &[Event]) -> Option<String> {
    if events.is_empty() {
        return None;
    }

    let kind = descriptor("mvccpb.Event");
    let mut text = String::new();
    write_list(&mut text, events, |text, event| {
        write_encoded(text, kind.clone(), event.encode_to_vec());
    });
    Some(text)
}

/// A JSON string. Like Go, it also escapes the characters that are special in HTML.
pub(crate) fn string(text: &str) -> String {
    let quoted = serde_json::Value::from(text).to_string();
    quoted.replace('<', "\\u003c").replace('>', "\\u003e").replace('&', "\\u0026")
}

pub(crate) fn base64(bytes: &[u8]) -> String {
    let mut text = String::new();
    write_base64(&mut text, bytes);
    text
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

fn descriptor(full_name: &str) -> MessageDescriptor {
    POOL.get_message_by_name(full_name).expect("the message type exists")
}

fn write_encoded(text: &mut String, kind: MessageDescriptor, encoded: Vec<u8>) {
    // Base64 adds a third. Decoding from `Bytes` shares the values instead of copying them.
    text.reserve(encoded.len() + encoded.len() / 2);
    let message = DynamicMessage::decode(kind, Bytes::from(encoded));
    write_message(text, &message.expect("the message was just encoded"));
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
        text.extend(["\"", field.name(), "\":"]);
        write_value(text, value);
    }
    text.push_str(if is_operation { "}}" } else { "}" });
}

fn write_value(text: &mut String, value: &Value) {
    match value {
        Value::Bool(value) => write_display(text, value),
        Value::I32(value) | Value::EnumNumber(value) => write_display(text, value),
        Value::I64(value) => write_display(text, value),
        Value::U32(value) => write_display(text, value),
        Value::U64(value) => write_display(text, value),
        Value::F32(value) => write_display(text, value),
        Value::F64(value) => write_display(text, value),
        Value::String(value) => text.push_str(&string(value)),
        Value::Bytes(value) => write_base64(text, value),
        Value::Message(value) => write_message(text, value),
        Value::List(values) => write_list(text, values, write_value),
        Value::Map(_) => unreachable!("etcd's messages have no maps"),
    }
}

fn write_display(text: &mut String, value: impl Display) {
    write!(text, "{value}").expect("writing to a String can't fail");
}

fn write_base64(text: &mut String, bytes: &[u8]) {
    text.push('"');
    BASE64.encode_string(bytes, text);
    text.push('"');
}

fn write_list<T>(text: &mut String, elements: &[T], write: impl Fn(&mut String, &T)) {
    text.push('[');
    for (at, element) in elements.iter().enumerate() {
        if at > 0 {
            text.push(',');
        }
        write(text, element);
    }
    text.push(']');
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_proto::mvccpb::KeyValue;

    #[test]
    fn descriptors_are_decoded_once() {
        // Descriptors are equal only if they come from the same pool.
        assert_eq!(descriptor("mvccpb.Event"), descriptor("mvccpb.Event"));
    }

    #[test]
    fn events_are_an_array_without_zero_values() {
        let kv = KeyValue { key: "a".into(), mod_revision: 2, ..KeyValue::default() };
        let delete = Event { r#type: 1, kv: Some(kv), prev_kv: None };
        let expected = r#"[{"type":1,"kv":{"key":"YQ==","mod_revision":2}},{}]"#;
        assert_eq!(events(&[delete, Event::default()]).as_deref(), Some(expected));
        assert_eq!(events(&[]), None);
    }
}
