//! Builds JSON gateway requests, including malformed ones.

use detcd_rpc::http::gateway_path;
use prost_reflect::{DynamicMessage, MethodDescriptor, SerializeOptions};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

/// Serializes a message as JSON using its protobuf field names.
pub(super) fn text(message: &DynamicMessage) -> String {
    let options = SerializeOptions::new().use_proto_field_name(true);
    let mut text = Vec::new();
    let mut writer = serde_json::Serializer::new(&mut text);
    message.serialize_with_options(&mut writer, &options).unwrap();
    String::from_utf8(text).expect("JSON is UTF-8")
}

/// Returns a method's gateway path, or `None` if the gateway does not expose it.
pub(super) fn path(method: &MethodDescriptor) -> Option<String> {
    let path = gateway_path(method.parent_service().full_name(), method.name())?;
    Some(format!("/v3/{path}"))
}

/// An invalid request, or one that is barely valid.
pub(super) fn malformed(text: &str, rng: &mut StdRng) -> String {
    if rng.random_range(0..4) == 0 {
        let half = text.chars().count() / 2;
        return text.chars().take(half).collect();
    }

    let nested_arrays = "[".repeat(5000);
    let nested_txns = r#"{"success":[{"request_txn":"#.repeat(200);
    let texts = [
        "",
        "null",
        "[]",
        "\"x\"",
        r#"{"key":5}"#,
        r#"{"key":"!!"}"#,
        r#"{"key":"YQ","key":"YQ=="}"#,
        r#"{"lease":1e400}"#,
        r#"{"ID":"-"}"#,
        r#"{"limit":1.5,"key":"YQ=="}"#,
        r#"{"\u0000":1}"#,
        r#"{"key":"\ud800"}"#,
        r#"{"sort_order":"UPWARD","key":"YQ=="}"#,
        &nested_arrays,
        &nested_txns,
    ];
    texts.choose(rng).unwrap().to_string()
}
