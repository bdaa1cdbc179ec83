//! Compares the spellings of endpoints, lists, durations, booleans and integers that etcdctl and
//! detcdctl accept. The cases are in `testdata/syntax.txt`, and describe etcdctl 3.7.

use crate::support::{no_failures, settings};
use anyhow::{Result, anyhow, bail};
use harness::certificates::Certificates;
use harness::{Cluster, Output, Run, detcdctl, free_ports, scratch_dir};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, thread};

const CASES: &str = include_str!("../../testdata/syntax.txt");
/// The shell functions of the cases. `$0` is the tool.
const FUNCTIONS: &str = r#"
    ctl() { timeout 30 "$0" "$@"; }
    get() { ctl get k --endpoints=127.0.0.1:$PORT "$@"; }
"#;
/// Cases run concurrently, because most rejected endpoints fail only after a timeout.
const CONCURRENT_CASES: usize = 16;

/// A member that listens on TCP and on a Unix socket, each with and without TLS.
struct Server {
    _cluster: Cluster,
    certificates: Certificates,
    /// Contains the sockets, and is the working directory of the cases.
    dir: PathBuf,
    port: u16,
    tls_port: u16,
}

impl Server {
    fn start() -> Result<Server> {
        let certificates = Certificates::new().map_err(|error| anyhow!("{error}"))?;
        let dir = scratch_dir("syntax")?;
        // etcdctl verifies the server's certificate against the socket's file name.
        fs::create_dir(dir.join("tls"))?;

        let ports = free_ports(2)?;
        let port = ports[0];
        let tls_port = ports[1];
        let urls = [
            format!("http://127.0.0.1:{port}"),
            format!("https://127.0.0.1:{tls_port}"),
            format!("unix://{}/plain.sock", dir.display()),
            format!("unixs://{}/tls/localhost", dir.display()),
        ];
        let flags = [
            format!("--listen-client-urls={}", urls.join(",")),
            format!("--advertise-client-urls={}", urls[0]),
            format!("--cert-file={}", certificates.certificate()),
            format!("--key-file={}", certificates.key()),
        ];

        let cluster = Cluster::start(&settings::server(), 1, &flags.each_ref().map(|it| &**it))?;
        detcdctl(&urls[0]).args(["put", "k", "v"]).try_run_ok()?;
        Ok(Server { _cluster: cluster, certificates, dir, port, tls_port })
    }

    fn run(&self, tool: &Path, command: &str) -> Output {
        // `-f` turns off globbing, because endpoints contain brackets and question marks.
        Command::new("sh")
            .args(["-fc", &format!("{FUNCTIONS}{command}")])
            .arg(tool)
            .env("PORT", self.port.to_string())
            .env("TLS_PORT", self.tls_port.to_string())
            .env("CA", self.certificates.ca())
            .current_dir(&self.dir)
            .run_with_input("")
    }
}

/// Checks that each case is accepted by the tools that it names, and that their outputs agree.
pub(crate) fn run() -> Result<()> {
    let etcdctl = settings::tool("DETCD_ETCDCTL")?;
    let server = Server::start()?;
    let cases = Vec::from_iter(CASES.lines().filter(|it| !it.is_empty() && !it.starts_with('#')));

    let mut faults = 0;
    for batch in cases.chunks(CONCURRENT_CASES) {
        thread::scope(|scope| {
            let checks = batch.iter().map(|case| scope.spawn(|| check(&server, &etcdctl, case)));
            for thread in Vec::from_iter(checks) {
                if let Err(error) = thread.join().unwrap() {
                    println!("DIFFERENT: {error}");
                    faults += 1;
                }
            }
        });
    }

    println!("{} spellings compared", cases.len());
    fs::remove_dir_all(&server.dir)?;
    no_failures(faults)
}

fn check(server: &Server, etcdctl: &Path, case: &str) -> Result<()> {
    let (expected, command) = case.split_once(' ').unwrap();
    let theirs = server.run(etcdctl, command);
    let ours = server.run(Path::new(harness::binary("detcdctl")), command);

    let found = match (theirs.status.success(), ours.status.success()) {
        (true, true) if theirs.stdout != ours.stdout => "both, with different output",
        (true, true) => "both",
        (true, false) => "etcdctl",
        (false, true) => "detcdctl",
        (false, false) => "neither",
    };
    if found != expected {
        bail!("{case}\naccepted by {found}\netcdctl: {theirs}\ndetcdctl: {ours}");
    }
    Ok(())
}
