//! `watch`: prints the changes of keys as they happen, or runs a program for each.

use crate::detcdctl::args::{bytes, parse_words};
use crate::detcdctl::failure::{BAD_INPUT, Cause, ERROR, Failure, INTERRUPTED, Result};
use crate::detcdctl::keys::below;
use crate::detcdctl::options::Options;
use crate::detcdctl::output::simple::Texts;
use crate::detcdctl::output::{Format, Output, json, print};
use crate::detcdctl::quoting::{quote, split};
use bytes::Bytes;
use clap::Parser;
use detcd_client::{Client, Error};
use detcd_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use detcd_proto::mvccpb::Event;
use detcd_proto::mvccpb::event::EventType;
use prost::Message;
use std::env;
use std::ffi::OsString;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::mpsc;
use tonic::Code;

/// Prints changes of a key, or of the keys from KEY up to END.
#[derive(Parser)]
pub(crate) struct Watch {
    #[arg(value_name = "KEY [END]", value_parser = bytes())]
    words: Vec<Bytes>,
    /// Run this for each change; the variables ETCD_WATCH_... describe it.
    #[arg(last = true, num_args = 0.., value_name = "PROGRAM [ARGUMENT]...")]
    program: Option<Vec<OsString>>,
    /// All keys that begin with KEY.
    #[arg(long)]
    prefix: bool,
    /// Begin with the changes of this revision; 0 for new ones only.
    #[arg(long, default_value_t = 0)]
    rev: i64,
    /// Print the version before too.
    #[arg(long)]
    prev_kv: bool,
    /// Also print from time to time up to where all was seen.
    #[arg(long)]
    progress_notify: bool,
    /// Read `watch ...` and `progress` from the input, one a line.
    #[arg(long, short)]
    interactive: bool,
}

/// A watch, and the program to run for each change.
#[derive(Clone, Debug, PartialEq)]
struct Wanted {
    create: WatchCreateRequest,
    program: Vec<OsString>,
}

/// Reads the words and the variables `ETCDCTL_WATCH_KEY` and `ETCDCTL_WATCH_RANGE_END`.
fn wanted(args: Watch, key: Option<&str>, end: Option<&str>) -> Result<Wanted> {
    if args.program.as_ref().is_some_and(Vec::is_empty) {
        let text = "bad number of arguments (found separator --, but no commands)";
        return Err(Failure::misuse(text));
    }
    let mut words = args.words;
    if let Some(key) = key {
        if !words.is_empty() {
            let text = "bad number of arguments (found conflicting environment key)";
            return Err(Failure::misuse(text));
        }
        words = [Some(key), end].into_iter().flatten().map(|w| w.to_string().into()).collect();
    }
    if words.is_empty() || words.len() > 2 {
        return Err(Failure::misuse("bad number of arguments"));
    }
    let mut range_end = if words.len() == 2 { words.remove(1) } else { Bytes::new() };
    let mut key = words.remove(0);
    if args.prefix {
        if !range_end.is_empty() {
            let text = "`range_end` and `--prefix` are mutually exclusive";
            return Err(Failure::misuse(text));
        }
        (key, range_end) = below(&key);
    }
    let create = WatchCreateRequest {
        key,
        range_end,
        start_revision: args.rev,
        progress_notify: args.progress_notify,
        prev_kv: args.prev_kv,
        ..WatchCreateRequest::default()
    };
    Ok(Wanted { create, program: args.program.unwrap_or_default() })
}

pub(crate) async fn watch(args: Watch, options: &Options) -> Result<()> {
    options.output.refuse_table()?;
    let variable = |name| env::var(name).ok().filter(|value| !value.is_empty());
    let (key, end) = (variable("ETCDCTL_WATCH_KEY"), variable("ETCDCTL_WATCH_RANGE_END"));
    if let (None, Some(end)) = (&key, &end) {
        let text = format!("ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={end:?}");
        return Err(Failure::misuse(text));
    }
    if args.interactive {
        return interactive(options, key.as_deref(), end.as_deref()).await;
    }
    let wanted = wanted(args, key.as_deref(), end.as_deref())?;
    let client = options.connect().await?;
    let reason = follow(client, options.output, wanted, None).await?;
    Err(Failure::new(INTERRUPTED, "watch is canceled by the server")
        .because(Cause::Unprinted(reason)))
}

/// Prints events until the server cancels the watch. Returns its reason.
/// Asks all open watches for their progress.
type Progress = mpsc::UnboundedSender<()>;

async fn interactive(options: &Options, key: Option<&str>, end: Option<&str>) -> Result<()> {
    let client = options.connect().await?;
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let mut watches: Vec<Progress> = Vec::new();
    while let Some(line) = lines.next_line().await? {
        let words = split(&line).map_err(|text| Failure::new(BAD_INPUT, text))?;
        match words.first().map(Vec::as_slice) {
            Some(b"watch") => {
                let parsed = parse_words(words[1..].to_vec());
                let parsed = parsed.map_err(|error| Failure::misuse(error.kind().to_string()));
                match parsed.and_then(|args| wanted(args, key, end)) {
                    Ok(wanted) => {
                        let (progress, asked) = mpsc::unbounded_channel();
                        watches.push(progress);
                        tokio::spawn(follow(client.clone(), options.output, wanted, Some(asked)));
                    }
                    Err(failure) => eprintln!("Invalid command {line} ({})", failure.text),
                }
            }
            Some(b"progress") => watches.retain(|watch| watch.send(()).is_ok()),
            _ => eprintln!("Invalid command {line} (only support watch)"),
        }
    }
    Err(Failure::new(BAD_INPUT, "error reading watch request line: EOF"))
}

/// Prints the events of a watch until the server ends it. After a lost connection it continues at
/// another member, behind the last event.
async fn follow(
    mut client: Client,
    output: Output,
    mut wanted: Wanted,
    mut asked: Option<mpsc::UnboundedReceiver<()>>,
) -> Result<String> {
    let mut has_warned = false;
    loop {
        let mut responses = match client.watch(wanted.create.clone()).await {
            Ok(responses) => responses,
            Err(Error::Status(status)) if status.code() == Code::Unavailable => {
                if !std::mem::replace(&mut has_warned, true) {
                    eprintln!("Warning: {}; the watch waits for a member", Error::Status(status));
                }
                client.reconnect().await;
                continue;
            }
            Err(error) => match client.renew_token(error.wire_error()).await {
                true => continue,
                false => return Err(error.into()),
            },
        };
        loop {
            let response = tokio::select! {
                biased;
                Some(()) = async { asked.as_mut()?.recv().await }, if asked.is_some() => {
                    // If the stream has ended, the next one reports its progress by itself.
                    responses.request_progress();
                    continue;
                }
                response = responses.message() => response,
            };
            let refusal = match &response {
                Ok(Some(response)) => response.cancel_reason.clone(),
                Ok(None) => String::new(),
                Err(error) => error.to_string(),
            };
            let is_stale = client.renew_token(detcd_client::WireError::parse(&refusal)).await;
            let Some(response) = response.ok().flatten().filter(|_| !is_stale) else { break };
            if response.canceled {
                let reason = end_reason(&response);
                eprintln!("watch was canceled ({reason})");
                show(output, &response);
                return Ok(reason);
            }
            if response.created && response.events.is_empty() {
                let revision = response.header.map_or(0, |header| header.revision);
                if wanted.create.start_revision == 0 {
                    wanted.create.start_revision = revision + 1;
                }
                continue;
            }
            show(output, &response);
            if !wanted.program.is_empty() {
                run(&wanted.program, &response)?;
            }
            if let Some(last) = response.events.last().and_then(|event| event.kv.as_ref()) {
                wanted.create.start_revision = last.mod_revision + 1;
            }
        }
        client.reconnect().await;
    }
}

/// Why the server ended a watch.
pub(crate) fn end_reason(response: &WatchResponse) -> String {
    if !response.cancel_reason.is_empty() {
        return response.cancel_reason.clone();
    }
    match response.compact_revision {
        0 => "etcdserver: mvcc: required revision is a future revision".to_string(),
        _ => "etcdserver: mvcc: required revision has been compacted".to_string(),
    }
}

fn show(output: Output, response: &WatchResponse) {
    let revision = response.header.map_or(0, |header| header.revision);
    let is_report = response.events.is_empty() && !response.canceled;
    if is_report && output.format != Format::Protobuf {
        println!("progress notify: {revision}");
    }
    match output.format {
        Format::Simple => {
            let mut texts = Texts::new(output);
            for event in &response.events {
                texts.line(event.r#type().as_str_name().as_bytes());
                event.prev_kv.iter().chain(&event.kv).for_each(|kv| texts.key_value(kv));
            }
            print(&texts.bytes);
        }
        Format::Json => println!("{}", shown_as_json(response)),
        Format::Protobuf => print(&response.encode_to_vec()),
        Format::Fields | Format::Table => {
            output.print("WatchResponse", response, String::new, |f| {
                f.header(response.header.as_ref());
                for event in &response.events {
                    f.line("Type", event.r#type().as_str_name());
                    event.prev_kv.iter().for_each(|kv| f.key_value("Prev", kv));
                    event.kv.iter().for_each(|kv| f.key_value("", kv));
                }
            })
        }
    }
}

/// etcdctl prints a type of its library here, whose fields have other names.
fn shown_as_json(response: &WatchResponse) -> String {
    let header = json::message("ResponseHeader", &response.header.unwrap_or_default());
    let events = WatchResponse { events: response.events.clone(), ..WatchResponse::default() };
    let events = json::message("WatchResponse", &events);
    let events = events.strip_prefix("{\"events\":").and_then(|rest| rest.strip_suffix('}'));
    json::object(&[
        ("Header", header),
        ("Events", events.unwrap_or("null").to_string()),
        ("CompactRevision", response.compact_revision.to_string()),
        ("Canceled", response.canceled.to_string()),
        ("Created", response.created.to_string()),
        ("CancelReason", json::string(&response.cancel_reason)),
    ])
}

/// Runs the program once for each event.
fn run(program: &[OsString], response: &WatchResponse) -> Result<()> {
    let revision = response.header.map_or(0, |header| header.revision);
    for Event { kv, r#type, .. } in &response.events {
        let kv = kv.clone().unwrap_or_default();
        let kind = EventType::try_from(*r#type).unwrap_or_default().as_str_name();
        let status = std::process::Command::new(&program[0])
            .args(&program[1..])
            .env("ETCD_WATCH_REVISION", revision.to_string())
            .env("ETCD_WATCH_EVENT_TYPE", format!("{kind:?}"))
            .env("ETCD_WATCH_KEY", quote(&kv.key))
            .env("ETCD_WATCH_VALUE", quote(&kv.value))
            .status();
        let failure = match status {
            Ok(status) if status.success() => continue,
            Ok(status) => status.to_string(),
            Err(error) => error.to_string(),
        };
        return Err(Failure::new(ERROR, format!("command {program:?} error ({failure})"))
            .because(Cause::Program));
    }
    Ok(())
}
