//! `history`: the versions of a key that were not compacted yet, with what changed.

use crate::detcdctl::args::{bytes, exactly};
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::options::Options;
use crate::detcdctl::output::{Format, json, print};
use bytes::Bytes;
use clap::Args;
use detcd_client::Client;
use detcd_proto::LeaseId;
use detcd_proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use detcd_proto::mvccpb::event::EventType;
use detcd_proto::mvccpb::{Event, KeyValue};
use similar::TextDiff;

/// The minimum length of the printable strings that are shown from a binary value, such as a
/// Kubernetes object. The Unix tool `strings` works the same way.
const TEXT_BYTES_MIN: usize = 4;

/// Prints the versions of a key, with what changed.
#[derive(Args)]
#[command(after_help = "Versions before the last compaction are gone.")]
pub(crate) struct History {
    #[arg(value_name = "KEY", value_parser = bytes())]
    words: Vec<Bytes>,
    /// Number of most recent changes to print; 0 for all.
    #[arg(long, default_value_t = 10)]
    limit: i64,
}

pub(crate) async fn history(args: History, options: &Options) -> Result<()> {
    options.output.refuse(&[Format::Table, Format::Fields, Format::Protobuf])?;
    let [key] = exactly(args.words, "history takes one key")?;

    let client = options.connect().await?;
    let events = read(client, key).await?;
    let limit = usize::try_from(args.limit).unwrap_or(0);
    let skipped = if limit == 0 { 0 } else { events.len().saturating_sub(limit) };

    if options.output.format == Format::Json {
        println!("{}", json::events(&events[skipped..]).as_deref().unwrap_or("[]"));
        return Ok(());
    }
    if events.is_empty() {
        println!("There is no version of this key since the last compaction.");
    }
    if skipped > 0 {
        println!("({skipped} earlier changes)\n");
    }
    for event in &events[skipped..] {
        print(describe(event).as_bytes());
    }
    Ok(())
}

/// Reads all changes since the last compaction, up to now.
async fn read(mut client: Client, key: Bytes) -> Result<Vec<Event>> {
    // A watch never ends by itself, so first find out up to which revision to read.
    let request = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    let current = client.call(request).await?;
    let last_change = current.kvs.first().map(|kv| kv.mod_revision);
    let current_revision = current.header.unwrap_or_default().revision;

    // If this revision is compacted, the server names the oldest one, and the watch restarts there.
    let mut start_revision = 1;
    loop {
        let create = WatchCreateRequest {
            key: key.clone(),
            start_revision,
            prev_kv: true,
            ..WatchCreateRequest::default()
        };
        let mut responses = client.watch(create).await?;
        let mut events: Vec<Event> = Vec::new();
        loop {
            let Some(response) = responses.message().await? else {
                return Err(Failure::of("the server has ended the watch"));
            };
            if response.canceled && response.compact_revision > 0 {
                start_revision = response.compact_revision;
                break;
            }
            if response.canceled {
                return Err(Failure::canceled(&response.cancel_reason));
            }

            let is_progress = response.events.is_empty() && !response.created;
            let revision = response.header.map_or(0, |header| header.revision);
            events.extend(response.events);

            // For a key that does not exist now, only a progress notification can show the end.
            let newest = events.last().and_then(|event| event.kv.as_ref());
            let has_last_change =
                newest.zip(last_change).is_some_and(|(kv, last)| kv.mod_revision >= last);
            if has_last_change || (is_progress && revision >= current_revision) {
                return Ok(events);
            }
            responses.request_progress();
        }
    }
}

/// A title for one change, and a diff against the previous value.
fn describe(event: &Event) -> String {
    let kv = event.kv.clone().unwrap_or_default();
    let before = event.prev_kv.as_ref();
    if event.r#type() == EventType::Delete {
        return format!("revision {}  deleted\n\n", kv.mod_revision);
    }

    let KeyValue { mod_revision, version, lease, value, .. } = &kv;
    let lease =
        if *lease == 0 { String::new() } else { format!("  lease {:016x}", LeaseId(*lease)) };
    let bytes = value.len();
    let title = format!("revision {mod_revision}  version {version}  {bytes} bytes{lease}\n");

    format!("{title}{}\n", value_diff(before, value))
}

/// The indented lines in which `value` differs from the value before it.
pub(crate) fn value_diff(before: Option<&KeyValue>, value: &[u8]) -> String {
    let old = before.map(|kv| lines(&kv.value)).unwrap_or_default();
    let new = lines(value);
    if old == new && before.is_some() {
        return "  (the same text)\n".to_string();
    }

    let diff = TextDiff::from_lines(&old, &new);
    let diff = diff.unified_diff().context_radius(1).to_string();
    let changed = diff.lines().filter(|line| !line.starts_with("@@"));
    changed.map(|line| format!("  {line}\n")).collect()
}

/// A value as lines that can be compared: JSON with one field a line, other text as it is, and the
/// readable parts of anything else.
fn lines(value: &[u8]) -> String {
    if let Ok(json) = serde_json::from_slice::<serde_json::Value>(value)
        && (json.is_object() || json.is_array())
    {
        return format!("{json:#}\n");
    }
    if let Ok(text) = std::str::from_utf8(value)
        && !text.chars().any(|letter| letter.is_control() && !letter.is_whitespace())
    {
        return format!("{text}\n");
    }
    let readable = value.split(|byte| !(b' '..=b'~').contains(byte));
    let readable = readable.filter(|part| part.len() >= TEXT_BYTES_MIN);
    readable.map(|part| String::from_utf8_lossy(part).into_owned() + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_shows_the_lines_that_differ() {
        let kv = |value: &'static str, version| KeyValue {
            value: value.into(),
            version,
            mod_revision: 7,
            ..KeyValue::default()
        };
        let put = |old, new| Event { kv: Some(kv(new, 2)), prev_kv: Some(kv(old, 1)), r#type: 0 };
        let text = describe(&put(r#"{"a":1,"b":2}"#, r#"{"a":1,"b":3}"#));
        assert!(text.starts_with("revision 7  version 2  13 bytes\n"), "{text}");
        assert!(text.contains("  -  \"b\": 2\n  +  \"b\": 3\n"), "{text}");
        assert!(describe(&put("x", "x")).contains("the same text"));
        let binary = describe(&put(
            "k8s\0\n\u{3}v1\u{12}\u{3}Pod old-name\0",
            "k8s\0\n\u{3}v1\u{12}\u{3}Pod new-name\0",
        ));
        assert!(binary.contains("-Pod old-name\n  +Pod new-name"), "{binary}");
        let deleted = Event { kv: Some(kv("", 0)), prev_kv: None, r#type: 1 };
        assert_eq!(describe(&deleted), "revision 7  deleted\n\n");
    }
}
