//! Runs real clients against detcd and against a real etcd, and compares what they print.

use crate::settings::{self, tool};
use crate::{Outcome, held, no_faults, script, text};
use harness::certificates::Certificates;
use harness::{Cluster, wait_or_kill};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// The parts that a program can run. A program without this part exits with the status
/// `NO_SUCH_PART`.
const PARTS: [&str; 7] = ["kv", "lease", "watch", "lock", "election", "gateway", "patroni"];
const NO_SUCH_PART: i32 = 64;
/// A client that takes longer is considered hung.
const CLIENT_MAX: Duration = Duration::from_secs(90);

/// The outputs of clients on one server, each with a name.
type Transcripts = Vec<(&'static str, String)>;

/// etcdctl runs the scripts in `testdata/` on both servers. Then `detcdctl` runs them on detcd, and
/// must print the same.
pub(crate) fn etcdctl() -> Outcome {
    let etcdctl = tool("DETCD_ETCDCTL")?;
    let (addresses, mut expected) = on_both(|cluster| scripts(&etcdctl, cluster))?;
    let cluster = Cluster::start_like(&settings::server(), &addresses).map_err(text)?;
    let mut found = scripts(Path::new(harness::binary("detcdctl")), &cluster)?;
    // Each version of etcdctl has other columns for the state of the members.
    expected.retain(|(name, _)| *name != "cluster");
    found.retain(|(name, _)| *name != "cluster");
    for (_, output) in &mut expected {
        // These names have changed in etcdctl 3.7.
        *output = output.replace("\"ResponseRange\"", "\"response_range\"");
        *output = output.replace("\"ResponsePut\"", "\"response_put\"");
    }
    println!("detcdctl against etcdctl:");
    compare(&expected, &found)
}

/// Runs the clients in `python/`.
pub(crate) fn python() -> Outcome {
    let (python, client) = (tool("DETCD_PYTHON")?, Path::new("tests/compat/python/client.py"));
    on_both(|cluster| parts(&[&python, client], cluster))?;
    // These clients need TLS and a password, on a member of their own.
    let secure = |server: &Path| {
        let certificates = Certificates::new().map_err(text)?;
        let cluster = certificates.start(server, 1, false).map_err(text)?;
        let mut command = Command::new(&python);
        command.arg(client).args(["secure", &cluster.members[0].client_url, &certificates.ca()]);
        let output = bounded_output(&mut command)?.ok_or("python has no part `secure`")?;
        match output.ends_with("ended with Some(0)\n") {
            true => Ok(vec![("secure", output)]),
            false => Err(format!("{}: python secure: {output}", server.display())),
        }
    };
    compare(&secure(&tool("DETCD_ETCD")?)?, &secure(&settings::server())?)
}

/// Runs the client in `go/` or `rust/`.
pub(crate) fn binary() -> Outcome {
    let client = tool("DETCD_CLIENT")?;
    on_both(|cluster| {
        let mut all = parts(&[&client], cluster)?;
        for (part, output) in &all {
            assert!(output.ends_with("ended with Some(0)\n"), "{part}: {output}");
        }
        all.extend(held::run(&client, cluster)?.map(|output| ("held", output)));
        Ok(all)
    })?;
    Ok(())
}

/// Runs clients on three members of each server, and compares the outputs. Returns the addresses of
/// the members, and the outputs.
fn on_both(
    clients: impl Fn(&mut Cluster) -> Outcome<Transcripts>,
) -> Outcome<(Vec<(String, String)>, Transcripts)> {
    let start = Cluster::start(&tool("DETCD_ETCD")?, 3, &[]);
    let mut cluster = start.map_err(|error| format!("etcd: {error}"))?;
    let (addresses, theirs) = (cluster.addresses(), clients(&mut cluster)?);
    drop(cluster);
    // Use the same addresses, so that ids computed from them must be the same.
    let start = Cluster::start_like(&settings::server(), &addresses);
    let ours = clients(&mut start.map_err(|error| format!("detcd: {error}"))?)?;
    compare(&theirs, &ours)?;
    Ok((addresses, ours))
}

fn scripts(etcdctl: &Path, cluster: &Cluster) -> Outcome<Transcripts> {
    // Use one endpoint, so that all headers come from the same member. Commands that need all
    // members find them by themselves.
    let (endpoints, dir) = (&cluster.endpoints().remove(0), &std::env::temp_dir());
    let run = |name| {
        let path = format!("{}/tests/compat/testdata/{name}.txt", env!("CARGO_MANIFEST_DIR"));
        let client = script::Client { etcdctl, endpoints, format: "simple", dir };
        Ok((name, script::run(Path::new(&path), client, "run0")?))
    };
    ["kv", "cluster", "lease", "watch", "lock"].into_iter().map(run).collect()
}

/// Calls a command line once for each part, with the endpoints.
fn parts(words: &[&Path], cluster: &Cluster) -> Outcome<Transcripts> {
    let mut all = Vec::new();
    for part in PARTS {
        let mut command = Command::new(words[0]);
        command.args(&words[1..]).args([part, &cluster.endpoints().join(",")]);
        all.extend(bounded_output(&mut command)?.map(|output| (part, output)));
    }
    Ok(all)
}

/// The output of the command and how it ended. None if it does not have the part.
fn bounded_output(command: &mut Command) -> Result<Option<String>, String> {
    let binary = command.get_program().to_os_string();
    let failed = |error: std::io::Error| format!("{binary:?}: {error}");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().map_err(failed)?;
    wait_or_kill(&mut child, CLIENT_MAX).map_err(failed)?;
    let output = child.wait_with_output().map_err(|error| error.to_string())?;
    if output.status.code() == Some(NO_SUCH_PART) {
        return Ok(None);
    }
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(Some(format!("{text}ended with {:?}\n", output.status.code())))
}

/// Prints the first lines that differ in each pair of outputs.
fn compare(expected: &Transcripts, found: &Transcripts) -> Outcome {
    assert!(!expected.is_empty(), "a client ran");
    assert_eq!(expected.len(), found.len(), "the same clients ran on both");
    let mut faults = 0;
    for ((name, expected), (_, found)) in expected.iter().zip(found) {
        if settings::value("DETCD_VERBOSE", false) {
            println!("{expected}");
        }
        let (a, b): (Vec<_>, Vec<_>) = (expected.lines().collect(), found.lines().collect());
        let verdict = if expected == found { "same" } else { "DIFFERENT" };
        println!("{verdict}: {name}, {} lines", a.len());
        for at in (0..a.len().max(b.len())).filter(|at| a.get(*at) != b.get(*at)).take(8) {
            println!("  line {at}\n    expected: {:?}\n    found:    {:?}", a.get(at), b.get(at));
        }
        faults += u64::from(expected != found);
    }
    no_faults(faults)
}
