//! Requests in JSON: their text, their paths below `/v3/`, and invalid JSON.

use detcd_rpc::http::gateway_path;
use prost_reflect::{DynamicMessage, MethodDescriptor, SerializeOptions};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

/// A message in JSON, with the field names of the protocol.
pub(crate) fn text(message: &DynamicMessage) -> String {
    let options = SerializeOptions::new().use_proto_field_name(true);
    let mut text = Vec::new();
    let mut writer = serde_json::Serializer::new(&mut text);
    message.serialize_with_options(&mut writer, &options).expect("a message has a JSON form");
    String::from_utf8(text).expect("JSON is UTF-8")
}

/// The path of a call. None if the gateway does not have it.
pub(crate) fn path(method: &MethodDescriptor) -> Option<String> {
    let path = gateway_path(method.parent_service().full_name(), method.name())?;
    Some(format!("/v3/{path}"))
}

/// An invalid request, or one that is barely valid.
pub(crate) fn broken(text: &str, rng: &mut StdRng) -> String {
    let deep = "[".repeat(5000);
    let objects = "{\"success\":[{\"request_txn\":".repeat(200);
    let texts = [
        "",
        "null",
        "[]",
        "\"x\"",
        "{\"key\":5}",
        "{\"key\":\"!!\"}",
        "{\"key\":\"YQ\",\"key\":\"YQ==\"}",
        "{\"lease\":1e400}",
        "{\"ID\":\"-\"}",
        "{\"limit\":1.5,\"key\":\"YQ==\"}",
        "{\"\\u0000\":1}",
        "{\"key\":\"\\ud800\"}",
        "{\"sort_order\":\"UPWARD\",\"key\":\"YQ==\"}",
        &deep,
        &objects,
    ];
    if rng.random_range(0..4) == 0 {
        return text.chars().take(text.chars().count() / 2).collect();
    }
    texts.choose(rng).expect("not empty").to_string()
}
