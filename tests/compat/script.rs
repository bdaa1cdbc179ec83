//! Runs scripts of etcdctl commands, and records what they print.
//!
//! A line is a command, quoted as in a shell. Lines with `| text` after it are its input. A command
//! may begin with one of these marks:
//! - `~`: its output is compared with numbers masked and lines sorted.
//! - `*`: like `~`, with ids masked too, and with the words of each line sorted.
//! - `= NAME`: the new id in its output becomes `$NAME`. One of the marks above may come first.
//! - `@ NAME FIELD`: the same for this field of its output with `-w fields`.
//! - `& NAME`: it runs in the background until `stop NAME LINES`, which waits for this many lines,
//!   and for the end of those that come at the same time.
//!
//! `#` begins a comment. `RUN` is replaced by a word that only this run uses, for keys that no
//! other run has touched.

use crate::wire;
use harness::wait_or_kill;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Limit for a command in the foreground, and for the silence of one in the background.
const COMMAND_MAX: Duration = Duration::from_secs(30);

/// A command in the background, with its output so far.
struct Background {
    child: Child,
    output: Arc<Mutex<Vec<u8>>>,
}

/// The program that runs the commands.
#[derive(Clone, Copy)]
pub(crate) struct Client<'a> {
    pub(crate) etcdctl: &'a Path,
    pub(crate) endpoints: &'a str,
    /// The form of its output; commands that do not have it use `simple`.
    pub(crate) format: &'a str,
    /// Where the commands run.
    pub(crate) dir: &'a Path,
}

/// Whether a command can print its response in this form. etcdctl does the work all the same, and
/// detcdctl does not.
fn has_form(command: &str, format: &str) -> bool {
    let is = |names: &[&str]| names.iter().any(|name| command.starts_with(name));
    match format {
        "table" => is(&["member list", "endpoint ", "snapshot status"]),
        "fields" => !is(&["member ", "move-leader", "downgrade "]) || is(&["member list"]),
        _ => true,
    }
}

/// A script that is being run.
struct Run<'a> {
    client: Client<'a>,
    names: BTreeMap<String, String>,
    background: BTreeMap<String, Background>,
    transcript: String,
}

/// Runs a script. Returns its transcript.
pub(crate) fn run(path: &Path, client: Client<'_>, run: &str) -> Result<String, String> {
    let text = std::fs::read_to_string(path).map_err(|e| format!("{}: {e}", path.display()))?;
    let text = text.replace("RUN", run);
    let lines: Vec<&str> =
        text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let mut run = Run {
        client,
        names: BTreeMap::new(),
        background: BTreeMap::new(),
        transcript: String::new(),
    };
    let mut at = 0;
    while at < lines.len() {
        let line = lines[at];
        at += 1;
        let mut input = String::new();
        while let Some(more) = lines.get(at).and_then(|line| line.strip_prefix('|')) {
            input.push_str(more.strip_prefix(' ').unwrap_or(more));
            input.push('\n');
            at += 1;
        }
        run.line(line, &input)?;
    }
    for (_, mut background) in std::mem::take(&mut run.background) {
        end(&mut background.child);
    }
    Ok(run.transcript)
}

/// Ends a process that this test started. It may already have ended by itself.
fn end(child: &mut Child) {
    drop(child.kill());
    drop(child.wait());
}

impl Run<'_> {
    fn line(&mut self, line: &str, input: &str) -> Result<(), String> {
        self.transcript.push_str(&format!("> {line}\n"));
        let words = words(line);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let (masked, words) = match words.as_slice() {
            [mark @ ("~" | "*"), rest @ ..] => (Some(*mark), rest),
            all => (None, all),
        };
        let (new, words) = match words {
            ["=", name, rest @ ..] => (Some(*name), rest),
            all => (None, all),
        };
        match words {
            ["@", name, field, command @ ..] => {
                let (_, printed) = self.foreground(command, input)?;
                let mark = format!("\"{field}\" : ");
                let value = printed.split(&mark).nth(1).and_then(|rest| rest.lines().next());
                let value = value.unwrap_or("nothing");
                self.names.insert((*name).to_string(), value.to_string());
            }
            ["&", name, command @ ..] => self.start(name, command)?,
            ["stop", name, count] => {
                let count = count.parse().map_err(|_| format!("{line}: no number"))?;
                self.stop(name, count)?;
            }
            command => {
                let (status, printed) = self.foreground(command, input)?;
                if let Some(name) = new {
                    let id = self.new_id(&printed).unwrap_or("nothing".to_string());
                    self.names.insert(name.to_string(), id);
                }
                match masked {
                    Some(mark) => {
                        let named = self.with_names(&printed);
                        self.transcript.push_str(&mask(&named, mark == "*"));
                    }
                    None => self.print(&printed),
                }
                if masked.is_none() && status != Some(0) {
                    self.transcript.push_str(&format!("status {status:?}\n"));
                }
            }
        }
        Ok(())
    }

    /// The first id in the output that no output had before.
    fn new_id(&self, printed: &str) -> Option<String> {
        let words = printed.split(|letter: char| !letter.is_ascii_alphanumeric());
        let id = words.filter(|word| is_id(word)).find(|word| !self.transcript.contains(word))?;
        Some(id.to_string())
    }

    /// Adds the output to the transcript, without the parts that differ between servers.
    fn print(&mut self, printed: &str) {
        let named = self.with_names(printed);
        self.transcript.push_str(&scrub(&named));
    }

    /// Replaces values by their names. Some formats print these values in decimal.
    fn with_names(&self, printed: &str) -> String {
        let mut printed = printed.to_string();
        // Skip short values: they are revisions, which are equal on both servers and occur inside
        // other numbers.
        for (name, value) in self.names.iter().filter(|(_, value)| value.len() > 8) {
            // Some commands fill it up with zeros or spaces.
            for shown in [format!("{value:0>16}"), format!("{value:>16}"), value.clone()] {
                printed = printed.replace(&shown, &format!("${name}"));
            }
            if let Ok(number) = u64::from_str_radix(value, 16) {
                printed = printed.replace(&number.to_string(), &format!("${name}"));
            }
        }
        printed
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(self.client.etcdctl);
        let format = self.client.format;
        if format != "simple" && !words.contains(&"-w") && has_form(&words.join(" "), format) {
            command.args(["-w", format]);
        }
        for word in words {
            let value = word.strip_prefix('$').and_then(|name| self.names.get(name));
            let named = word
                .split_once("=$")
                .and_then(|(flag, name)| Some(format!("{flag}={}", self.names.get(name)?)));
            command.arg(named.as_deref().or(value.map(String::as_str)).unwrap_or(word));
        }
        command.env("ETCDCTL_API", "3").env("ETCDCTL_ENDPOINTS", self.client.endpoints);
        command.current_dir(self.client.dir);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn foreground(&self, words: &[&str], input: &str) -> Result<(Option<i32>, String), String> {
        let failed = |error: std::io::Error| format!("{words:?}: {error}");
        let mut child = self.command(words).spawn().map_err(failed)?;
        let mut stdin = child.stdin.take().expect("a pipe");
        // A command that reads no input may already have ended.
        let _ = stdin.write_all(input.as_bytes());
        drop(stdin);
        let output = collect(&mut child);
        let status = wait_or_kill(&mut child, COMMAND_MAX).map_err(failed)?.code();
        let mut errors = String::new();
        child.stderr.take().expect("a pipe").read_to_string(&mut errors).map_err(failed)?;
        let _ = output.1.join();
        let output = output.0.lock().expect("the reader does not panic");
        let mut printed = self.readable(&output);
        // The client's own log contains times and addresses. Only detcdctl gives hints.
        for line in
            errors.lines().filter(|line| !line.starts_with('{') && !line.starts_with("Hint: "))
        {
            printed.push_str(&format!("{line}\n"));
        }
        Ok((status, printed))
    }

    fn readable(&self, output: &[u8]) -> String {
        match self.client.format {
            "protobuf" => wire::text(output),
            _ => String::from_utf8_lossy(output).into_owned(),
        }
    }

    fn start(&mut self, name: &str, words: &[&str]) -> Result<(), String> {
        let mut child = self.command(words).spawn().map_err(|e| format!("{words:?}: {e}"))?;
        let (output, _) = collect(&mut child);
        self.background.insert(name.to_string(), Background { child, output });
        Ok(())
    }

    fn stop(&mut self, name: &str, lines: usize) -> Result<(), String> {
        let mut background =
            self.background.remove(name).ok_or(format!("{name} was not started"))?;
        let begin = Instant::now();
        let mut before = 0;
        let printed = loop {
            let output = background.output.lock().expect("the reader does not panic").clone();
            let printed = self.readable(&output);
            let is_complete = printed.lines().count() >= lines && output.len() == before;
            let is_over = !matches!(background.child.try_wait(), Ok(None));
            if is_complete || is_over || begin.elapsed() > COMMAND_MAX {
                break printed;
            }
            before = output.len();
            std::thread::sleep(Duration::from_millis(50));
        };
        end(&mut background.child);
        self.print(&printed);
        Ok(())
    }
}

type Reader = std::thread::JoinHandle<()>;

/// Collects the output of a process while it runs.
fn collect(child: &mut Child) -> (Arc<Mutex<Vec<u8>>>, Reader) {
    let mut stdout = child.stdout.take().expect("a pipe");
    let output = Arc::new(Mutex::new(Vec::new()));
    let sink = output.clone();
    let read = move || {
        let mut chunk = [0_u8; 4096];
        while let Ok(count @ 1..) = stdout.read(&mut chunk) {
            sink.lock().expect("no panic here").extend_from_slice(&chunk[..count]);
        }
    };
    let reader = std::thread::Builder::new().spawn(read).expect("a thread to read with");
    (output, reader)
}

/// Removes the leader and the term, which are random, and how etcdctl 3.7 draws a table.
fn scrub(printed: &str) -> String {
    let plain = |letter| match letter {
        '\u{2500}' => '-',
        '\u{2502}' => '|',
        '\u{2503}'..='\u{257f}' => '+',
        letter => letter,
    };
    let mut printed: String = printed.chars().map(plain).collect();
    for mark in ["\"raft_term\":", "\"RaftTerm\" : ", "\"leader\":", "\"Leader\" : "] {
        let mut parts = printed.split(mark);
        let mut scrubbed = parts.next().unwrap_or_default().to_string();
        for part in parts {
            scrubbed.push_str(mark);
            scrubbed.push('_');
            scrubbed.push_str(part.trim_start_matches(|letter: char| letter.is_ascii_digit()));
        }
        printed = scrubbed;
    }
    printed
}

/// Ids have 64 bits, few of them zeros at the front. They are printed in hexadecimal or decimal.
fn is_id(word: &str) -> bool {
    word.len() >= 12 && word.chars().all(|letter| letter.is_ascii_hexdigit())
}

/// Masks numbers, units and booleans, and sorts the lines. Where ids are masked too, their order is
/// another one each time, so the words of each line are sorted.
fn mask(printed: &str, masks_ids: bool) -> String {
    let printed = scrub(printed);
    let mut lines: Vec<String> = printed.lines().map(|line| mask_line(line, masks_ids)).collect();
    if masks_ids {
        for line in &mut lines {
            let mut words: Vec<&str> = line.split(|c: char| !c.is_alphanumeric()).collect();
            words.sort_unstable();
            *line = words.join(" ");
        }
    }
    lines.sort();
    lines.iter().map(|line| format!("{line}\n")).collect()
}

fn mask_line(line: &str, masks_ids: bool) -> String {
    let mut masked = String::new();
    let mut word = String::new();
    for letter in line.chars().chain([' ']) {
        if letter.is_alphanumeric() || letter == '.' {
            word.push(letter);
            continue;
        }
        let is_hash = word.len() > 5 && word.chars().all(|c| c.is_ascii_hexdigit());
        let figure =
            word.starts_with(|c: char| c.is_ascii_digit()) || word.contains('.') || is_hash;
        let varies = ["kB", "MB", "B", "ms", "s", "true", "false"].contains(&word.as_str());
        // Most ids are computed from addresses, so they must be equal.
        let id = is_id(&word);
        let is_masked = if id { masks_ids } else { figure || varies };
        masked.push_str(if is_masked { "_" } else { &word });
        word.clear();
        // The width of a table depends on its numbers.
        if !((letter == ' ' || letter == '-') && masked.ends_with(letter)) {
            masked.push(letter);
        }
    }
    masked.trim_end().replace("_ _", "_").replace("__", "_")
}

/// Splits a line into words like a shell: at spaces, except within quotes.
fn words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quoted = false;
    let mut any = false;
    for letter in line.chars() {
        match letter {
            '"' => {
                quoted = !quoted;
                any = true;
            }
            ' ' if !quoted => {
                if any {
                    words.push(std::mem::take(&mut word));
                }
                any = false;
            }
            other => {
                word.push(other);
                any = true;
            }
        }
    }
    if any {
        words.push(word);
    }
    words
}
