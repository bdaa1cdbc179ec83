//! Log lines as JSON, with the keys of etcd's: `level`, `ts`, `caller`, `msg`, and then the fields.

use serde_json::Value;
use std::fmt::{self, Debug, Write};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, time};
use tracing_subscriber::registry::LookupSpan;

/// Writes each event as one line.
pub(crate) struct JsonLines;

impl<S, N> FormatEvent<S, N> for JsonLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let about = event.metadata();
        let level = about.level().as_str().to_lowercase();
        write!(writer, "{{\"level\":\"{level}\",\"ts\":\"")?;
        time().format_time(&mut writer)?;
        let caller = caller(about.file().unwrap_or(""), about.line().unwrap_or(0));
        let mut line = Line::default();
        event.record(&mut line);
        let (message, fields) = (Value::from(line.message), line.fields);
        writeln!(writer, "\",\"caller\":\"{caller}\",\"msg\":{message}{fields}}}")
    }
}

/// The place in the code, as in `node/reads.rs:120`.
fn caller(file: &str, line: u32) -> String {
    let parts: Vec<&str> = file.split(['/', '\\']).collect();
    format!("{}:{line}", parts[parts.len().saturating_sub(2)..].join("/"))
}

/// The parts of a line that its event brings.
#[derive(Default)]
struct Line {
    message: String,
    /// In JSON, each after a comma.
    fields: String,
}

impl Line {
    fn add(&mut self, field: &Field, value: Value) {
        let name = Value::from(field.name());
        write!(self.fields, ",{name}:{value}").expect("a string takes every text");
    }
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let text = format!("{value:?}");
        match field.name() {
            "message" => self.message = text,
            _ => self.add(field, text.into()),
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value.into());
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, value.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io;
    use std::sync::{Arc, Mutex};

    /// Keeps what is logged.
    #[derive(Clone, Default)]
    struct Captured(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Captured {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().expect("one writer").extend(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_line_has_the_keys_of_etcd_and_escapes_what_it_is_told() {
        let captured = Captured::default();
        let writer = captured.clone();
        let log = tracing_subscriber::fmt().with_writer(move || writer.clone());
        let log = log.event_format(JsonLines).finish();
        tracing::subscriber::with_default(log, || {
            let error = io::Error::other("no \"room\"\n");
            tracing::warn!(%error, count = 3, name = "m1", "it {}", "failed");
        });
        let text = String::from_utf8(captured.0.lock().expect("one writer").clone()).expect("text");
        assert!(
            text.starts_with("{\"level\":\"warn\",\"ts\":\"2") && text.ends_with("}\n"),
            "{text}"
        );
        let line: Value = serde_json::from_str(&text).expect("one object");
        assert!(
            line["caller"].as_str().expect("a text").starts_with("daemon/json_log.rs:"),
            "{line}"
        );
        let rest = ["msg", "error", "name"].map(|key| line[key].as_str().expect("a text"));
        assert_eq!(rest, ["it failed", "no \"room\"\n", "m1"]);
        assert_eq!(line["count"], 3);
    }
}
