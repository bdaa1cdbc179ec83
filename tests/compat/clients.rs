//! Runs real clients against detcd and against a real etcd, and compares what they print.
//!
//! `cargo test --features compat --test clients -- --etcd PATH [--etcdctl PATH]... [--python PATH]
//! [--program PATH]...`: etcdctl runs the scripts in `testdata/`, and python runs the program in
//! `python/`. A program (those in `go/` and `rust/`) is called once for each part, with the
//! endpoints.

mod held;
mod script;
mod wire;

use process::Cluster;
use process::certificates::Certificates;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

/// The parts that a program can run. A program without this part exits with the status
/// `NO_SUCH_PART`.
const PARTS: [&str; 7] = ["kv", "lease", "watch", "lock", "election", "gateway", "patroni"];
const NO_SUCH_PART: i32 = 64;
/// A client that takes longer is considered hung.
const CLIENT_MAX: Duration = Duration::from_secs(90);

/// The command line.
#[derive(Default)]
struct Options {
    etcd: PathBuf,
    other: PathBuf,
    etcdctls: Vec<PathBuf>,
    python: Option<PathBuf>,
    binaries: Vec<PathBuf>,
    /// Print what the clients printed.
    verbose: bool,
}

/// The output of one client on one server, with a name.
struct Transcript {
    name: String,
    text: String,
}

fn options() -> Result<Options, String> {
    let detcd = PathBuf::from(env!("CARGO_BIN_EXE_detcd"));
    let mut options = Options { other: detcd, ..Default::default() };
    let mut words = std::env::args().skip(1);
    while let Some(word) = words.next() {
        if word == "--verbose" {
            options.verbose = true;
            continue;
        }
        let value = words.next().map(PathBuf::from).ok_or(format!("{word} needs a value"))?;
        match word.as_str() {
            "--etcd" => options.etcd = value,
            "--other" => options.other = value,
            "--etcdctl" => options.etcdctls.push(value),
            "--python" => options.python = Some(value),
            "--program" => options.binaries.push(value),
            unknown => return Err(format!("no option {unknown}")),
        }
    }
    if options.etcd.as_os_str().is_empty() {
        return Err("name a real etcd: --etcd PATH".to_string());
    }
    Ok(options)
}

fn main() -> ExitCode {
    match options().and_then(|options| run(&options)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs all clients on both servers. Returns true if their outputs are equal.
fn run(options: &Options) -> Result<bool, String> {
    let start = Cluster::start(&options.etcd, 3, &[]);
    let mut cluster = start.map_err(|error| format!("etcd: {error}"))?;
    let addresses = cluster.addresses();
    let mut theirs = transcripts(options, &mut cluster)?;
    drop(cluster);
    theirs.extend(secure(options, &options.etcd)?);
    // Use the same addresses, so that ids computed from them must be the same.
    let start = Cluster::start_like(&options.other, &addresses);
    let mut cluster = start.map_err(|error| format!("detcd: {error}"))?;
    let mut ours = transcripts(options, &mut cluster)?;
    drop(cluster);
    ours.extend(secure(options, &options.other)?);
    assert_eq!(theirs.len(), ours.len(), "the same clients ran on both");
    let (more_theirs, more_ours) = own_client(options, &addresses, &ours)?;
    theirs.extend(more_theirs);
    ours.extend(more_ours);
    let (mut passed, mut failed) = (0, 0);
    for (theirs, ours) in theirs.iter().zip(&ours) {
        if options.verbose {
            println!("---- {}\n{}", theirs.name, theirs.text);
        }
        if theirs.text == ours.text {
            println!("same: {}, {} lines", theirs.name, theirs.text.lines().count());
            passed += 1;
        } else {
            print_difference(theirs, ours);
            failed += 1;
        }
    }
    // In the format of cargo's own tests, so that both can be added up.
    let verdict = if failed == 0 { "ok" } else { "FAILED" };
    println!("test result: {verdict}. {passed} passed; {failed} failed;");
    Ok(failed == 0)
}

/// Runs all clients on one cluster. Returns their outputs.
fn transcripts(options: &Options, cluster: &mut Cluster) -> Result<Vec<Transcript>, String> {
    let endpoints = cluster.endpoints().join(",");
    // Use one endpoint, so that all headers come from the same member. Commands that need all
    // members find them by themselves.
    let first = cluster.endpoints().remove(0);
    let mut all = Vec::new();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat");
    for (number, etcdctl) in options.etcdctls.iter().enumerate() {
        let run = format!("run{number}");
        for name in ["kv", "cluster", "lease", "watch", "lock"] {
            let path = root.join("testdata").join(format!("{name}.txt"));
            let dir = &std::env::temp_dir();
            let client = script::Client { etcdctl, endpoints: &first, format: "simple", dir };
            let text = script::run(&path, client, &run)?;
            all.push(Transcript { name: format!("{} {name}", etcdctl.display()), text });
        }
    }
    for part in PARTS {
        let mut commands = Vec::new();
        if let Some(python) = &options.python {
            let mut command = Command::new(python);
            command.arg(root.join("python/client.py"));
            commands.push((format!("python {part}"), command));
        }
        for binary in &options.binaries {
            commands.push((format!("{} {part}", binary.display()), Command::new(binary)));
        }
        for (name, mut command) in commands {
            command.args([part, &endpoints]);
            if let Some(text) = bounded_output(&mut command)? {
                all.push(Transcript { name, text });
            }
        }
    }
    for binary in &options.binaries {
        if let Some(text) = held::run(binary, cluster)? {
            let name = format!("{} held, while the leader is killed", binary.display());
            all.push(Transcript { name, text });
        }
    }
    Ok(all)
}

/// Runs the scripts with `detcdctl` on fresh members at the same addresses. What it prints must be
/// what the first etcdctl has printed. Only the state of the members has other columns in each
/// version of etcdctl.
fn own_client(
    options: &Options,
    addresses: &[(String, String)],
    ours: &[Transcript],
) -> Result<(Vec<Transcript>, Vec<Transcript>), String> {
    let Some(etcdctl) = options.etcdctls.first() else { return Ok((Vec::new(), Vec::new())) };
    let own = PathBuf::from(process::binary("detcdctl"));
    let own = Options { etcdctls: vec![own], ..Options::default() };
    let start = Cluster::start_like(&options.other, addresses);
    let mut cluster = start.map_err(|error| format!("detcd: {error}"))?;
    let (mut expected, mut found) = (Vec::new(), Vec::new());
    for transcript in transcripts(&own, &mut cluster)? {
        let script = transcript.name.rsplit(' ').next().unwrap_or_default();
        let name = format!("{} {script}", etcdctl.display());
        let theirs = ours.iter().find(|one| one.name == name).ok_or("each script ran")?;
        if script != "cluster" {
            let name = format!("detcdctl and {name}");
            // These names have changed in etcdctl 3.7.
            let text = theirs.text.replace("\"ResponseRange\"", "\"response_range\"");
            let text = text.replace("\"ResponsePut\"", "\"response_put\"");
            expected.push(Transcript { name, text });
            found.push(transcript);
        }
    }
    Ok((expected, found))
}

/// Runs clients that need TLS and a password, on a member of their own.
fn secure(options: &Options, binary: &Path) -> Result<Option<Transcript>, String> {
    let Some(python) = &options.python else { return Ok(None) };
    let certificates = Certificates::new().map_err(|error| error.to_string())?;
    let start = certificates.start(binary, 1, false);
    let cluster = start.map_err(|error| format!("{}: {error}", binary.display()))?;
    let mut command = Command::new(python);
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat/python/client.py"));
    command.args(["secure", &cluster.members[0].client_url, &certificates.ca()]);
    let text = bounded_output(&mut command)?.ok_or("python has no part `secure`")?;
    if !text.ends_with("ended with Some(0)\n") {
        return Err(format!("{}: python secure: {text}", binary.display()));
    }
    Ok(Some(Transcript { name: "python secure".to_string(), text }))
}

/// The output of the command and how it ended. None if it does not have the part.
fn bounded_output(command: &mut Command) -> Result<Option<String>, String> {
    let binary = command.get_program().to_os_string();
    let failed = |error: std::io::Error| format!("{binary:?}: {error}");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().map_err(failed)?;
    let begin = Instant::now();
    while child.try_wait().map_err(|error| error.to_string())?.is_none() {
        if begin.elapsed() > CLIENT_MAX {
            child.kill().map_err(|error| error.to_string())?;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    let output = child.wait_with_output().map_err(|error| error.to_string())?;
    if output.status.code() == Some(NO_SUCH_PART) {
        return Ok(None);
    }
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(Some(format!("{text}ended with {:?}\n", output.status.code())))
}

fn print_difference(theirs: &Transcript, ours: &Transcript) {
    println!("DIFFERENT: {}", theirs.name);
    let (a, b): (Vec<&str>, Vec<&str>) =
        (theirs.text.lines().collect(), ours.text.lines().collect());
    let mut shown = 0;
    for number in 0..a.len().max(b.len()) {
        let (left, right) = (a.get(number), b.get(number));
        if left != right && shown < 8 {
            shown += 1;
            println!("  line {number}\n    etcd:  {left:?}\n    detcd: {right:?}");
        }
    }
}
