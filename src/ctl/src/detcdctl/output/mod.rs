//! Prints responses in etcdctl's output formats: `simple` (human-readable), `fields`, `json`,
//! `protobuf` (the raw message) and, for a few commands, `table`.

pub(crate) mod background;
pub(crate) mod duration;
pub(crate) mod fields;
pub(crate) mod json;
pub(crate) mod quoting;
pub(crate) mod simple;

use crate::detcdctl::failure::cause::BadArgument;
use crate::detcdctl::failure::{BAD_FEATURE, Failure, Result};
use fields::Fields;
use indicatif::{ProgressBar, ProgressStyle};
use prost::Message;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Simple,
    Fields,
    Json,
    Protobuf,
    Table,
}

impl Format {
    pub(crate) fn parse(name: &str) -> Result<Format> {
        match name {
            "simple" => Ok(Format::Simple),
            "fields" => Ok(Format::Fields),
            "json" => Ok(Format::Json),
            "protobuf" => Ok(Format::Protobuf),
            "table" => Ok(Format::Table),
            _ => Err(Failure::new(BAD_FEATURE, "unsupported output format")
                .with_bad_argument(BadArgument::OutputFormat)),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Format::Simple => "simple",
            Format::Fields => "fields",
            Format::Json => "json",
            Format::Protobuf => "protobuf",
            Format::Table => "table",
        }
    }
}

/// Output settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Output {
    pub(crate) format: Format,
    pub(crate) hex: bool,
}

impl Output {
    /// Fails if the chosen format is one of `formats`, which a command does not support. Call this
    /// before sending the request. (etcdctl sends it first, and fails afterwards.)
    pub(crate) fn reject(self, formats: &[Format]) -> Result<()> {
        if formats.contains(&self.format) {
            let text = format!("{} not supported as output format", self.format.name());
            return Err(Failure::new(BAD_FEATURE, text));
        }
        Ok(())
    }

    /// Rejects the `table` format, which only member and endpoint lists support.
    pub(crate) fn reject_table(self) -> Result<()> {
        self.reject(&[Format::Table])
    }

    /// Prints a response in the selected format. `name` is its message name in `etcdserverpb`, and
    /// the `simple` and `fields` closures render the corresponding formats.
    pub(crate) fn print<M: Message, S: Into<Vec<u8>>>(
        self,
        name: &str,
        response: &M,
        simple: impl FnOnce() -> S,
        fields: impl FnOnce(&mut Fields),
    ) {
        print(&self.render(name, response, simple, fields));
    }

    /// Returns what [`Output::print`] would print.
    pub(crate) fn render<M: Message, S: Into<Vec<u8>>>(
        self,
        name: &str,
        response: &M,
        simple: impl FnOnce() -> S,
        fields: impl FnOnce(&mut Fields),
    ) -> Vec<u8> {
        match self.format {
            Format::Simple => simple().into(),
            Format::Fields => {
                let mut lines = Fields::new(self.hex);
                fields(&mut lines);
                lines.text.into_bytes()
            }
            Format::Json => format!("{}\n", json::message(name, response)).into_bytes(),
            Format::Protobuf => response.encode_to_vec(),
            Format::Table => unreachable!("table output is rejected before the request is sent"),
        }
    }
}

/// Joins strings, ending each with a newline.
pub(crate) fn lines(texts: &[String]) -> String {
    texts.iter().map(|text| format!("{text}\n")).collect()
}

/// Creates a progress bar on stderr, if that is a terminal. The bar is cleared on drop.
pub(crate) fn progress_bar(unit: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template("[{bar:40}] {percent:>3}%  {pos} of {len} {msg}");
    let style = style.expect("the template is valid").progress_chars("= ");
    ProgressBar::no_length().with_style(style).with_message(unit)
}

/// Writes raw bytes to stdout.
pub(crate) fn print(bytes: &[u8]) {
    crate::stdio::write(std::io::stdout(), bytes);
}
