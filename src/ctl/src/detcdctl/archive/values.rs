//! Decodes and diffs values for display.

use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::output::quoting::quote;
use clap::Args;
use detcd_env::escape::printable_lines;
use detcd_proto::mvccpb::KeyValue;
use similar::TextDiff;
use std::process::Stdio;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// The minimum length of the printable strings that are shown from a binary value, such as a
/// Kubernetes object. The Unix tool `strings` works the same way.
const TEXT_BYTES_MIN: usize = 4;

/// The flag for a program that understands the values.
#[derive(Args)]
pub(super) struct Decoder {
    /// Pipe each value through this command for display, such as "auger decode".
    #[arg(long, value_name = "COMMAND")]
    decoder: Option<String>,
}

impl Decoder {
    pub(super) fn is_set(&self) -> bool {
        self.decoder.is_some()
    }

    /// Replaces the value with the decoder's output. If the decoder rejects it, warns and keeps the
    /// original, because a prefix may hold values of several kinds.
    pub(super) async fn decode(&self, kv: &mut KeyValue) -> Result<()> {
        let Some(line) = &self.decoder else { return Ok(()) };
        if kv.value.is_empty() {
            return Ok(());
        }

        // Split the command line here, because the container image has no shell.
        let mut words = line.split_whitespace();
        let mut command = Command::new(words.next().unwrap_or_default());
        command.args(words).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().map_err(|error| {
            Failure::of(format!("cannot run --decoder {line:?}: {error}")).explained()
        })?;

        // Write stdin and read stdout concurrently, because the decoder may produce output before
        // it has read all its input. It may also exit without reading the rest.
        let mut input = child.stdin.take().expect("stdin is piped");
        let value = kv.value.clone();
        tokio::spawn(async move { input.write_all(&value).await });

        let output = child.wait_with_output().await?;
        if output.status.success() {
            kv.value = output.stdout.into();
        } else {
            eprintln!("Warning: --decoder failed on {} ({})", quote(&kv.key), output.status);
        }
        Ok(())
    }

    /// Returns an indented line diff of two decoded values.
    pub(super) async fn diff(&self, before: Option<&KeyValue>, after: &KeyValue) -> Result<String> {
        let mut before = before.cloned();
        let mut after = after.clone();
        for kv in before.iter_mut().chain([&mut after]) {
            self.decode(kv).await?;
        }
        Ok(value_diff(before.as_ref(), &after.value))
    }
}

/// Returns an indented line diff between the previous value and `value`.
fn value_diff(before: Option<&KeyValue>, value: &[u8]) -> String {
    let old = before.map(|kv| lines(&kv.value)).unwrap_or_default();
    let new = lines(value);
    if old == new && before.is_some() {
        return "  (text unchanged)\n".to_string();
    }

    let diff = TextDiff::from_lines(&old, &new);
    let diff = diff.unified_diff().context_radius(1).to_string();
    let changed = diff.lines().filter(|line| !line.starts_with("@@"));
    changed.map(|line| format!("  {line}\n")).collect()
}

/// Renders a value as lines for diffing. JSON gets one field per line, other text is unchanged, and
/// binary data is reduced to its printable parts.
fn lines(value: &[u8]) -> String {
    if let Ok(json) = serde_json::from_slice::<serde_json::Value>(value)
        && (json.is_object() || json.is_array())
    {
        return printable_lines(&format!("{json:#}\n"));
    }
    if let Ok(text) = std::str::from_utf8(value)
        && !text.chars().any(|letter| letter.is_control() && !letter.is_whitespace())
    {
        return printable_lines(text) + "\n";
    }
    let readable = value.split(|byte| !(b' '..=b'~').contains(byte));
    let readable = readable.filter(|part| part.len() >= TEXT_BYTES_MIN);
    readable.map(|part| String::from_utf8_lossy(part).into_owned() + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_diff_shows_changed_lines() {
        let diff = |old: &'static str, new: &str| {
            value_diff(Some(&KeyValue { value: old.into(), ..KeyValue::default() }), new.as_bytes())
        };

        let json = diff(r#"{"a":1,"b":2}"#, r#"{"a":1,"b":3}"#);
        assert!(json.contains("  -  \"b\": 2\n  +  \"b\": 3\n"), "{json}");
        assert!(diff("x", "x").contains("text unchanged"));

        let binary = diff("k8s\0\n\u{3}Pod old-name\0", "k8s\0\n\u{3}Pod new-name\0");
        assert!(binary.contains("-Pod old-name\n  +Pod new-name"), "{binary}");
    }
}
