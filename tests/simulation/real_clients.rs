//! Tests `serve` and `exec` with real sockets and processes. `tests/external/simulated` adds the
//! clients of other projects.

use super::root;
use harness::http::Request;
use harness::simulator::simulator;
use harness::{Run, eventually, scratch_dir, signal};
use std::fs;
use std::io::{BufRead, BufReader, ErrorKind};
use std::net::TcpStream;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);
/// A bash script that sends one request.
const ONE_REQUEST: &str = r#"url=${ETCDCTL_ENDPOINTS%%,*}; exec 3<>/dev/tcp/127.0.0.1/${url##*:}
    printf 'GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n' >&3; read -r <&3"#;

/// Installs the simulator in a new directory, and returns that directory.
fn install() -> PathBuf {
    let dir = scratch_dir("detcd-sim").unwrap();
    simulator(root(), &["install"]).arg(&dir).run_ok();
    dir
}

fn installed(dir: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(dir.join("detcd-sim"));
    command.current_dir(dir).args(arguments);
    command
}

/// The first URL after `name` in the JSON line of `serve`.
fn url<'a>(json: &'a str, name: &str) -> &'a str {
    let (_, rest) = json.split_once(name).unwrap();
    rest.split('"').find(|part| part.starts_with("http://")).unwrap()
}

#[test]
fn served_run_with_an_injected_fault_replays_identically() {
    let dir = install();
    let mut serve = installed(&dir, &["serve", "--free-ports", "--tape=run.tape"]);
    let mut serve = serve.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let ready = BufReader::new(serve.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let member = url(&ready, "endpoints");

    // The server must be stopped even if these steps fail.
    let steps = std::panic::catch_unwind(|| {
        let put = Request::post(member, "/v3/kv/put").body(r#"{"key":"YQ=="}"#);
        assert_eq!(put.send().unwrap().status, 200);

        let kill = r#"{"fault":"kill","target":"m0","down_ms":600000}"#;
        Request::post(url(&ready, "control"), "/fault").body(kill).send().unwrap();
        eventually(TIMEOUT, "the port refuses connections", || {
            let connected = TcpStream::connect(member.trim_start_matches("http://"));
            connected.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
        });
    });
    signal(serve.id(), "-INT");
    assert!(serve.wait().unwrap().success() && steps.is_ok());

    let replay = installed(&dir, &["replay", "run.tape"]).run_ok();
    assert!(replay.contains("kill m0") && replay.contains("The replay is identical"), "{replay}");
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn failed_seed_names_its_reason_its_files_and_a_command_that_repeats_it() {
    let dir = install();

    for (script, reason) in [
        ("echo $ETCDCTL_ENDPOINTS", "sent no request"),
        ("echo $ETCDCTL_ENDPOINTS; exit 3", "exit status: 3"),
        ("echo $ETCDCTL_ENDPOINTS; sleep 60", "timed out"),
    ] {
        let arguments = ["exec", "--seeds=1", "--timeout=2", "--", "sh", "-c", script];
        let output = installed(&dir, &arguments).run();

        let repeat = format!("reproduce: detcd-sim exec --seed 0 --timeout 2 -- sh -c '{script}'");
        assert!(!output.status.success() && output.stdout.contains(reason), "{output}");
        assert!(output.stdout.contains(&repeat) && !output.stdout.contains("cargo"), "{output}");
        let saved = |name| fs::read_to_string(dir.join("target/exec").join(name)).unwrap();
        assert!(saved("seed-0.log").starts_with("http://127.0.0.1:"));
        let page = saved("seed-0.html");
        assert!(page.contains(reason) && page.contains("<h1>Seed 0: sh -c 'echo"));
        assert!(page.contains(&format!(">{}</pre>", saved("seed-0.log"))));
    }

    installed(&dir, &["exec", "--seeds=1", "--", "seq", "1000000"]).run();
    let page = fs::read_to_string(dir.join("target/exec/seed-0.html")).unwrap();
    assert!(page.contains("\n1000000\n</pre>") && !page.contains("\n900000\n"));
    assert!(page.contains("bytes are only in target/exec/seed-0.log"));
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn passing_run_keeps_the_files_of_a_failure() {
    let dir = install();
    let exec =
        |script| installed(&dir, &["exec", "--seed=0", "--no-faults", "--", "bash", "-c", script]);

    // The command may also clean the directory in which its files are saved.
    assert!(!exec("rm -r target; echo rare; exit 1").run().status.success());
    exec(ONE_REQUEST).run_ok();

    assert_eq!(fs::read_to_string(dir.join("target/exec/seed-0.log")).unwrap(), "rare\n");
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn serve_survives_closed_outputs_and_completes_its_tape_on_hangup() {
    let dir = install();
    let mut serve = installed(&dir, &["serve", "--free-ports", "--tape=run.tape"]);
    let mut serve = serve.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let ready = BufReader::new(serve.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    drop(serve.stderr.take());

    // The fault is narrated on the closed pipe before its request is answered.
    let kill = r#"{"fault":"kill","target":"m0","down_ms":1}"#;
    let injected = Request::post(url(&ready, "control"), "/fault").body(kill).send();
    signal(serve.id(), "-HUP");

    let status = serve.wait().unwrap();
    assert!(status.success() && injected.is_ok(), "{status}");
    let replay = installed(&dir, &["replay", "run.tape"]).run_ok();
    assert!(replay.contains("The replay is identical"), "{replay}");
    fs::remove_dir_all(dir).unwrap();
}

/// Runs `exec` until `end` makes it die of `expected`, and checks that its command's child is gone.
/// Seed 1 fails as soon as the file `fail` exists.
fn assert_exec_cleans_up(expected: i32, end: impl FnOnce(&mut Child, &Path)) {
    let dir = install();
    let script = "if [ $DETCD_SIM_SEED = 0 ]; then mkfifo alive; sleep 60 > alive & wait
        else until [ -e fail ]; do sleep 0.1; done; fi";
    let mut exec = installed(&dir, &["exec", "--seeds=2", "--jobs=2", "--", "sh", "-c", script]);
    let mut exec = exec.stdout(Stdio::piped()).spawn().unwrap();
    eventually(TIMEOUT, "the command starts", || dir.join("alive").exists());
    let alive = fs::File::open(dir.join("alive")).unwrap();

    let began = std::time::Instant::now();
    end(&mut exec, &dir);

    assert_eq!(exec.wait().unwrap().signal(), Some(expected));
    assert_eq!(std::io::read_to_string(alive).unwrap(), "");
    assert!(began.elapsed() < TIMEOUT / 2, "the command's child has survived");
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn interrupted_exec_ends_the_processes_of_its_command() {
    assert_exec_cleans_up(libc::SIGINT, |exec, _| signal(exec.id(), "-INT"));
    assert_exec_cleans_up(libc::SIGHUP, |exec, _| signal(exec.id(), "-HUP"));
}

#[test]
fn exec_with_a_closed_output_ends_the_processes_of_its_command() {
    assert_exec_cleans_up(libc::SIGPIPE, |exec, dir| {
        drop(exec.stdout.take());
        fs::write(dir.join("fail"), "").unwrap();
    });
}

#[test]
fn empty_tape_is_not_replayed_as_a_plan() {
    let dir = install();
    fs::write(dir.join("run.tape"), "").unwrap();

    let output = installed(&dir, &["replay", "run.tape"]).run();

    assert!(!output.status.success() && output.stderr.contains("empty or damaged"), "{output}");
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn command_that_cannot_be_executed_fails_before_any_seed() {
    let dir = install();
    fs::write(dir.join("script"), "").unwrap();

    for (program, error) in [
        ("./script", "./script is not executable"),
        ("./", "./ is a directory"),
        ("./missing", "command not found"),
    ] {
        let output = installed(&dir, &["exec", "--seeds=1", "--", program]).run();
        assert!(output.stderr.contains(error) && output.stdout.is_empty(), "{output}");
    }
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn seed_that_passes_before_its_first_fault_is_reported() {
    const NOTE: &str = "seeds that passed without any fault: 1;";
    let dir = install();
    let exec = |faults| {
        installed(&dir, &["exec", "--seeds=1", faults, "--", "bash", "-c", ONE_REQUEST]).run_ok()
    };

    // This fault waits for a write, which the command never sends.
    assert!(exec("--faults=lose-response").contains(NOTE));
    assert!(!exec("--no-faults").contains(NOTE));
    fs::remove_dir_all(dir).unwrap();
}
