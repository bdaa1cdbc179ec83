//! Log lines as etcd writes them: `level`, `ts`, `caller`, `msg`, and then the fields.

use detcd_env::Clock;
use detcd_env::escape::printable;
use detcd_env::utc;
use serde_json::Value;
use std::fmt::{Debug, Write};
use std::panic::Location;
use std::sync::Arc;
use tracing::Event;
use tracing::field::{Field, Visit};

/// Formats log lines as JSON or tab-separated console output, without a trailing newline.
#[derive(Clone)]
pub(super) struct Format {
    pub(super) is_json: bool,
    pub(super) clock: Arc<dyn Clock>,
}

impl Format {
    pub(super) fn event(&self, event: &Event<'_>) -> String {
        let metadata = event.metadata();
        let mut line = Line::default();
        event.record(&mut line);
        let caller = caller(metadata.file().unwrap_or(""), metadata.line().unwrap_or(0));
        self.text(&metadata.level().as_str().to_lowercase(), &caller, line)
    }

    /// Formats a log line that reports the number of dropped lines.
    pub(super) fn lost(&self, count: u64) -> String {
        let message = "log lines were lost".to_string();
        let fields = format!(",\"lost\":{count}");
        self.text("warn", &caller(file!(), line!()), Line { message, fields })
    }

    /// Formats the final log line, which reports why the process is exiting.
    pub(super) fn last_line(&self, level: &str, reason: &str, at: &Location<'_>) -> String {
        let fields = format!(",\"error\":{}", Value::from(reason));
        let line = Line { message: "member exiting".to_string(), fields };
        self.text(level, &caller(at.file(), at.line()), line)
    }

    /// Formats one log line with the current time, as JSON or for a console.
    fn text(&self, level: &str, caller: &str, Line { message, fields }: Line) -> String {
        let ts = utc(u64::try_from(self.clock.wall().as_micros()).unwrap_or(u64::MAX));
        let fields = printable(&fields);
        if self.is_json {
            let head = format!(r#""level":"{level}","ts":"{ts}","caller":"{caller}""#);
            let message = printable(&Value::from(message).to_string());
            return format!("{{{head},\"msg\":{message}{fields}}}");
        }

        // A message may contain a client's input. A line feed in it could forge a log line.
        let message = printable(&message.replace(char::is_control, " "));
        let fields = fields.strip_prefix(',').map(|fields| format!("\t{{{fields}}}"));
        format!("{ts}\t{level}\t{caller}\t{message}{}", fields.unwrap_or_default())
    }
}

/// The source location, such as `node/reads.rs:120` or `daemon/lib.rs:80`.
fn caller(file: &str, line: u32) -> String {
    let parts: Vec<&str> = file.split(['/', '\\']).filter(|part| *part != "src").collect();
    format!("{}:{line}", parts[parts.len().saturating_sub(2)..].join("/"))
}

/// The message and the fields of a `tracing` event.
#[derive(Default)]
struct Line {
    message: String,
    /// The fields as JSON, each with a leading comma: `,"a":1,"b":2`.
    fields: String,
}

impl Line {
    fn add(&mut self, field: &Field, value: Value) {
        let name = Value::from(field.name());
        write!(self.fields, ",{name}:{value}").expect("writing to a String cannot fail");
    }
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let text = format!("{value:?}");
        match field.name() {
            "message" => self.message = text,
            // Log a list of strings as an array, as etcd does.
            _ => match serde_json::from_str::<Vec<String>>(&text) {
                Ok(list) => self.add(field, list.into()),
                Err(_) => self.add(field, text.into()),
            },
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
    use detcd_env::ManualClock;

    #[test]
    fn both_formats_produce_a_single_line() {
        let text = |is_json| {
            let line = Line { message: "a \"b\"\nc".to_string(), fields: ",\"n\":3".to_string() };
            Format { is_json, clock: Arc::new(ManualClock::new()) }.text("warn", "d/e.rs:1", line)
        };
        let json = text(true);
        let console = text(false);
        let object: Value = serde_json::from_str(&json).unwrap();

        assert_eq!((&object["msg"], &object["n"]), (&"a \"b\"\nc".into(), &3.into()));
        assert!(console.ends_with("Z\twarn\td/e.rs:1\ta \"b\" c\t{\"n\":3}"), "{console}");
    }
}
