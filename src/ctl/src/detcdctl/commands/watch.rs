//! `watch`: prints key changes as they happen, or runs a program for each.

use crate::detcdctl::args::{bytes, lossy, parse_words};
use crate::detcdctl::commands::lock::describe_exit;
use crate::detcdctl::failure::cause::Cause;
use crate::detcdctl::failure::{BAD_INPUT, ERROR, Failure, INTERRUPTED, Result};
use crate::detcdctl::input::Stdin;
use crate::detcdctl::options::Options;
use crate::detcdctl::output::quoting::{quote, split};
use crate::detcdctl::output::simple::BytesFormatter;
use crate::detcdctl::output::{Format, Output, json, print};
use crate::help::{RANGE_END, examples, positionals};
use bytes::Bytes;
use clap::Parser;
use detcd_client::{ResumingWatch, cancel_reason, prefix_range};
use detcd_env::read_in_pool;
use detcd_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use detcd_proto::mvccpb::Event;
use detcd_proto::mvccpb::event::EventType;
use prost::Message;
use std::env;
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::process::Stdio;
use tokio::sync::mpsc;

/// The size limit of a command in interactive mode.
const LINE_BYTES_MAX: u64 = 1 << 20;

/// Watch a key or a range of keys for changes.
#[derive(Parser)]
#[command(help_template = positionals(&[
    ("[KEY]", "Key or range start. Required unless -i or ETCDCTL_WATCH_KEY is set"),
    RANGE_END,
    ("[-- COMMAND...]", "Command to run for each event, with details in ETCD_WATCH_* variables"),
]))]
#[command(after_help = examples(&[
    "detcdctl watch /config/ --prefix",
    "detcdctl watch /config/color -- printenv ETCD_WATCH_VALUE",
]))]
pub(crate) struct Watch {
    #[arg(hide = true, value_parser = bytes())]
    words: Vec<Bytes>,
    #[arg(last = true, num_args = 0.., hide = true)]
    program: Option<Vec<OsString>>,
    /// Match all keys with the prefix KEY.
    #[arg(long)]
    prefix: bool,
    /// Revision to start from, or 0 for new changes only.
    #[arg(long, value_name = "REVISION", default_value_t = 0)]
    rev: i64,
    /// Also print the previous value.
    #[arg(long)]
    prev_kv: bool,
    /// Periodically print the revision up to which all changes have been delivered.
    #[arg(long)]
    progress_notify: bool,
    /// Read `watch ...` and `progress` commands from stdin, one per line.
    #[arg(long, short)]
    interactive: bool,
}

/// A watch, and the program to run for each change.
#[derive(Clone, Debug, PartialEq)]
struct WatchSpec {
    create: WatchCreateRequest,
    program: Vec<OsString>,
}

/// Checks the arguments. `key` and `end` are `ETCDCTL_WATCH_KEY` and `ETCDCTL_WATCH_RANGE_END`.
fn parse_spec(args: Watch, key: Option<&Bytes>, end: Option<&Bytes>) -> Result<WatchSpec> {
    if args.program.as_ref().is_some_and(Vec::is_empty) {
        let text = "bad number of arguments (found separator --, but no commands)";
        return Err(Failure::usage(text));
    }

    let mut words = args.words;
    if let Some(key) = key {
        if !words.is_empty() {
            let text = "bad number of arguments (found conflicting environment key)";
            return Err(Failure::usage(text));
        }
        words.push(key.clone());
        if let Some(end) = end {
            words.push(end.clone());
        }
    }

    let (mut key, mut range_end) = match &words[..] {
        [key] => (key.clone(), Bytes::new()),
        [key, range_end] => (key.clone(), range_end.clone()),
        _ => return Err(Failure::usage("bad number of arguments")),
    };
    if args.prefix {
        if !range_end.is_empty() {
            let text = "`range_end` and `--prefix` are mutually exclusive";
            return Err(Failure::usage(text));
        }
        (key, range_end) = prefix_range(&key);
    }

    let create = WatchCreateRequest {
        key,
        range_end,
        start_revision: args.rev,
        progress_notify: args.progress_notify,
        prev_kv: args.prev_kv,
        ..WatchCreateRequest::default()
    };
    Ok(WatchSpec { create, program: args.program.unwrap_or_default() })
}

pub(crate) async fn watch(args: Watch, options: &Options) -> Result<()> {
    options.output.reject_table()?;
    let key = variable("ETCDCTL_WATCH_KEY");
    let end = variable("ETCDCTL_WATCH_RANGE_END");
    if let (None, Some(end)) = (&key, &end) {
        let end = quote(end);
        let text = format!("ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={end}");
        return Err(Failure::usage(text));
    }

    if args.interactive {
        return interactive(options, key.as_ref(), end.as_ref()).await;
    }
    let spec = parse_spec(args, key.as_ref(), end.as_ref())?;
    let watch = ResumingWatch::new(options.connect().await?, spec.create);
    let reason = follow(watch, options.output, &spec.program).await?;
    Err(Failure::new(INTERRUPTED, "watch is canceled by the server")
        .because(Cause::of_cancel_reason(&reason)))
}

/// The value of an environment variable, unless it is empty.
fn variable(name: &str) -> Option<Bytes> {
    env::var_os(name).filter(|value| !value.is_empty()).map(|value| value.into_vec().into())
}

/// Reads commands from stdin, and starts a task for each `watch`. Fails if one of them does.
async fn interactive(options: &Options, key: Option<&Bytes>, end: Option<&Bytes>) -> Result<()> {
    let client = options.connect().await?;
    let mut progress_requests = Vec::new();
    let (failure_sender, mut failures) = mpsc::channel(1);
    loop {
        let line = tokio::select! {
            biased;
            Some(failure) = failures.recv() => return Err(failure),
            line = next_line() => line?,
        };
        let Some(line) = line else {
            return Err(Failure::new(BAD_INPUT, "error reading watch request line: EOF"));
        };

        let words = split(&line).map_err(|error| Failure::new(BAD_INPUT, error.to_string()))?;
        let line = lossy(&line);
        match words.first().map(Vec::as_slice) {
            Some(b"watch") => {
                let parsed = parse_words(words[1..].to_vec());
                let parsed = parsed.map_err(|error| Failure::usage(error.kind().to_string()));
                match parsed.and_then(|args| parse_spec(args, key, end)) {
                    Ok(WatchSpec { create, program }) => {
                        let watch = ResumingWatch::new(client.clone(), create);
                        progress_requests.push(watch.progress_requests());

                        let output = options.output;
                        let failure_sender = failure_sender.clone();
                        tokio::spawn(async move {
                            if let Err(failure) = follow(watch, output, &program).await {
                                drop(failure_sender.try_send(failure));
                            }
                        });
                    }
                    Err(failure) => eprintln!("Invalid command {line} ({})", failure.text),
                }
            }
            Some(b"progress") => progress_requests.iter().for_each(|watch| watch.notify_one()),
            _ => eprintln!("Invalid command {line} (only support watch)"),
        }
    }
}

/// The next line of stdin, without its newline. A last line without a newline may be truncated, so
/// as in etcdctl, it counts as the end of the input.
async fn next_line() -> io::Result<Option<Vec<u8>>> {
    let mut line = read_in_pool(|| Stdin::text()?.lines(LINE_BYTES_MAX).read()).await?;
    Ok((line.pop() == Some(b'\n')).then_some(line))
}

/// Prints the events of a watch and runs `program` for each, until the server cancels the watch.
/// Returns the server's reason.
async fn follow(mut watch: ResumingWatch, output: Output, program: &[OsString]) -> Result<String> {
    loop {
        let response = watch.next().await?;
        if response.canceled {
            let reason = cancel_reason(&response);
            eprintln!("watch was canceled ({reason})");
            print_response(output, &response);
            return Ok(reason);
        }

        print_response(output, &response);
        if !program.is_empty() {
            run(program, &response).await?;
        }
    }
}

fn print_response(output: Output, response: &WatchResponse) {
    let revision = response.header.map_or(0, |header| header.revision);
    let is_progress = response.events.is_empty() && !response.canceled;
    if is_progress && output.format != Format::Protobuf {
        println!("progress notify: {revision}");
    }

    match output.format {
        Format::Simple => {
            let mut texts = BytesFormatter::new(output);
            for event in &response.events {
                texts.line(event.r#type().as_str_name().as_bytes());
                for kv in event.prev_kv.iter().chain(&event.kv) {
                    texts.key_value(kv);
                }
            }
            print(&texts.bytes);
        }
        Format::Json => println!("{}", to_json(response)),
        Format::Protobuf => print(&response.encode_to_vec()),
        Format::Fields | Format::Table => {
            output.print("WatchResponse", response, String::new, |fields| {
                fields.header(response.header.as_ref());
                for event in &response.events {
                    fields.line("Type", event.r#type().as_str_name());
                    if let Some(kv) = &event.prev_kv {
                        fields.key_value("Prev", kv);
                    }
                    if let Some(kv) = &event.kv {
                        fields.key_value("", kv);
                    }
                }
            })
        }
    }
}

/// Uses the field names of Go's `clientv3.WatchResponse`, which etcdctl prints, not protobuf's.
fn to_json(response: &WatchResponse) -> String {
    let header = json::message("ResponseHeader", &response.header.unwrap_or_default());
    json::object(&[
        ("Header", header),
        ("Events", json::events(&response.events).unwrap_or("null".to_string())),
        ("CompactRevision", response.compact_revision.to_string()),
        ("Canceled", response.canceled.to_string()),
        ("Created", response.created.to_string()),
        ("CancelReason", json::string(&response.cancel_reason)),
    ])
}

/// Runs the program once for each event. As in etcdctl, it gets no input.
async fn run(program: &[OsString], response: &WatchResponse) -> Result<()> {
    let revision = response.header.map_or(0, |header| header.revision);
    for Event { kv, r#type, .. } in &response.events {
        let kv = kv.clone().unwrap_or_default();
        let kind = EventType::try_from(*r#type).unwrap_or_default().as_str_name();
        let status = tokio::process::Command::new(&program[0])
            .args(&program[1..])
            .env("ETCD_WATCH_REVISION", revision.to_string())
            .env("ETCD_WATCH_EVENT_TYPE", format!("{kind:?}"))
            .env("ETCD_WATCH_KEY", quote(&kv.key))
            .env("ETCD_WATCH_VALUE", quote(&kv.value))
            .stdin(Stdio::null())
            .status()
            .await;
        let failure = match status {
            Ok(status) if status.success() => continue,
            Ok(status) => describe_exit(status),
            Err(error) => error.to_string(),
        };
        return Err(Failure::new(ERROR, format!("command {program:?} error ({failure})"))
            .because(Cause::Program));
    }
    Ok(())
}
