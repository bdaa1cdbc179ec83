//! A blocked log, hung file I/O, a slow metrics scraper or a stray signal never stops or stalls a
//! member.

use super::script::{TIMEOUT, WAIT, prepare_script, start_script};
use crate::support::client::{put, wait_writable};
use harness::http2::{
    END_HEADERS, END_STREAM, HEADERS, ZERO_WINDOW, authority, frame, get_headers, preface_with,
    read_frame_of,
};
use harness::{Cluster, eventually, faults, http, metrics};
use std::io::Write;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

/// Makes the pipe `p`, with a reader that never reads, and fills it.
const FULL_PIPE: &str =
    "mkfifo p; exec 3<>p; dd if=/dev/zero of=p bs=512 count=9000 oflag=nonblock 2>/dev/null";

/// Checks that the member accepts writes, passes its liveness probe, and exits on SIGTERM.
async fn assert_serves_and_stops(cluster: &mut Cluster, url: &str) {
    for _ in 0..20 {
        put(url, "a", "b").await.unwrap();
    }
    assert_eq!(http::get(url, "/livez").status, 200);

    cluster.terminate(0).unwrap();
    let status = cluster.wait_exit(0, TIMEOUT).unwrap();
    assert!(status.is_some_and(|status| status.success()), "{status:?}");
}

/// Checks that a member started by `script` serves requests and shuts down cleanly.
async fn assert_survives(script: &str) {
    let (mut cluster, _) = prepare_script(script);
    let url = start_script(&mut cluster).await;
    assert_serves_and_stops(&mut cluster, &url).await;
}

#[tokio::test]
async fn blocked_pipes_do_not_delay_requests_shutdown_or_other_outputs() {
    let flags = "--audit-log=p --log-outputs=stdout,stderr,p,log";
    let (mut cluster, dir) = prepare_script(&format!(r#"{FULL_PIPE}; exec "$@" {flags} >&3 2>&3"#));
    let url = start_script(&mut cluster).await;
    assert_serves_and_stops(&mut cluster, &url).await;

    let log = std::fs::read_to_string(dir.join("log")).unwrap();
    assert!(log.contains("received signal; shutting down"), "{log}");
}

#[tokio::test]
async fn member_survives_closed_streams_and_broken_pipes() {
    // Both outputs are closed.
    assert_survives(r#"exec "$@" --log-outputs=stdout,stderr >&- 2>&-"#).await;

    // Both outputs are a pipe whose only reader has closed it.
    assert_survives(
        r#"mkfifo p; exec 3<>p 4>p 3<&-; exec "$@" --log-outputs=stdout,stderr >&4 2>&4"#,
    )
    .await;
}

#[tokio::test]
async fn audit_lines_are_buffered_until_the_pipe_has_a_reader() {
    let (mut cluster, dir) = prepare_script(r#"mkfifo p; exec "$@" --audit-log=p"#);
    start_script(&mut cluster).await;
    assert!(cluster.log(0).unwrap().contains("it has no reader"));

    // `start_script` has made a put.
    let pipe = std::io::BufReader::new(std::fs::File::open(dir.join("p")).unwrap());
    let first = std::io::BufRead::lines(pipe).next().unwrap().unwrap();
    assert!(first.contains("KV/Put"), "{first}");
}

#[tokio::test]
async fn log_lines_lost_to_a_full_disk_are_counted() {
    let (mut cluster, _) = prepare_script(r#"exec "$@" --audit-log=/dev/full 2>/dev/full"#);
    let url = start_script(&mut cluster).await;
    for name in ["detcd_log_lost_lines_total", "detcd_audit_lost_lines_total"] {
        eventually(WAIT, name, || metrics::value(&url, name).unwrap() > 0.0);
    }
    assert_serves_and_stops(&mut cluster, &url).await;
}

/// Prepares a member whose `open` calls hang for any path that contains `path`.
fn prepare_with_hung_path(library: &Path, path: &str, flags: &str) -> Cluster {
    let launcher = faults::launcher(library, &format!("HANG_PATH={path}")).join(" ");
    let (cluster, _) = prepare_script(&format!(r#"exec {launcher} "$@" {flags}"#));
    cluster
}

#[tokio::test]
async fn hung_log_or_recording_io_does_not_stall_the_member() {
    let scratch = harness::scratch_dir("preload").unwrap();
    let library = faults::library(&scratch).unwrap();
    let flags = "--log-outputs=flight/log --enable-log-rotation --audit-log=flight/audit";
    let mut cluster = prepare_with_hung_path(&library, "flight/", flags);
    let url = start_script(&mut cluster).await;

    // The fault injection library prints each path whose `open` call hangs.
    for file in ["flight/log\n", "flight/audit\n", ".jsonl\n"] {
        cluster.wait_for_log(0, file, WAIT).await;
    }
    assert_serves_and_stops(&mut cluster, &url).await;
    std::fs::remove_dir_all(scratch).unwrap();
}

#[tokio::test]
async fn hung_metrics_io_does_not_stall_the_member() {
    let scratch = harness::scratch_dir("preload").unwrap();
    let library = faults::library(&scratch).unwrap();
    let mut cluster = prepare_with_hung_path(&library, "/proc/self/limits", "");
    let url = start_script(&mut cluster).await;

    let request = http::Request::get(&url, "/metrics");
    let scraper = tokio::spawn(async move { request.send_async().await });
    cluster.wait_for_log(0, "hangs: /proc/self/limits", WAIT).await;

    put(&url, "a", "b").await.unwrap();
    assert_eq!(http::get(&url, "/livez").status, 200);
    scraper.abort();
    assert_serves_and_stops(&mut cluster, &url).await;
    std::fs::remove_dir_all(scratch).unwrap();
}

/// Sends `GET /metrics` on the HTTP/2 stream `id`, and waits for the headers of the response.
async fn request_metrics(stream: &mut TcpStream, id: usize) {
    let headers = [get_headers("/metrics"), authority("localhost")].concat();
    stream.write_all(&frame(HEADERS, END_HEADERS | END_STREAM, id, &headers)).await.unwrap();
    read_frame_of(stream, HEADERS).await.unwrap();
}

/// When many metrics responses are waiting to be read, the member reuses one rendered body instead
/// of buffering a new one per request.
#[tokio::test]
async fn unread_metrics_responses_share_one_body() {
    let (mut cluster, _) = prepare_script(r#"exec "$@""#);
    let url = start_script(&mut cluster).await;

    // The health check counter increases in every freshly rendered body.
    let checks = || {
        http::get(&url, "/health");
        metrics::value(&url, "etcd_server_health_success").unwrap()
    };
    assert!(checks() < checks(), "metrics should be fresh when no responses are pending");

    let mut stream = TcpStream::connect(&url["http://".len()..]).await.unwrap();
    stream.write_all(&preface_with(ZERO_WINDOW)).await.unwrap();
    for id in (1..140).step_by(2) {
        tokio::time::timeout(TIMEOUT, request_metrics(&mut stream, id)).await.unwrap();
    }

    eventually(WAIT, "the metrics body is reused", || checks() == checks());

    assert_serves_and_stops(&mut cluster, &url).await;
}

#[tokio::test]
async fn full_notify_socket_does_not_stall_the_member() {
    let (mut cluster, dir) = prepare_script(r#"NOTIFY_SOCKET="$0/notify" exec "$@""#);
    let _supervisor = UnixDatagram::bind(dir.join("notify")).unwrap();

    // A send from a new socket fails only when the receiver's queue is full.
    let send = || {
        let sender = UnixDatagram::unbound().unwrap();
        sender.set_nonblocking(true).unwrap();
        sender.send_to(b"x", dir.join("notify"))
    };
    while send().is_ok() {}

    let url = start_script(&mut cluster).await;
    assert_serves_and_stops(&mut cluster, &url).await;
}

#[test]
fn fatal_errors_and_panics_exit_even_if_stderr_is_blocked() {
    let scratch = harness::scratch_dir("preload").unwrap();
    let library = faults::library(&scratch).unwrap();
    let panics = faults::launcher(&library, "NO_ENTROPY=1").join(" ");

    // Each case has a command, its exit code or fatal signal (6 is SIGABRT), and the logged reason.
    let cases = [
        (r#""$@" --no-such-flag 2>&3"#.to_string(), (Some(2), None), ""),
        (r#""$@" --data-dir=/dev/null/x 2>&3"#.to_string(), (Some(1), None), "/dev/null/x"),
        (format!(r#"{panics} "$@" 2>&3"#), (None, Some(6)), "panicked at"),
    ];

    let spawned = cases.map(|(command, ending, reason)| {
        let script = format!("ulimit -c 0; {FULL_PIPE}; exec {command} --log-outputs=stderr,log");
        let (mut cluster, dir) = prepare_script(&script);
        cluster.spawn(0).unwrap();
        (cluster, dir, ending, reason)
    });

    for (mut cluster, dir, ending, reason) in spawned {
        let status = cluster.wait_exit(0, TIMEOUT).unwrap().unwrap();
        assert_eq!((status.code(), status.signal()), ending, "{reason}");
        let log = std::fs::read_to_string(dir.join("log")).unwrap_or_default();
        let is_reported = |line: &str| line.contains(r#""level":"fatal""#) && line.contains(reason);
        assert!(reason.is_empty() || log.lines().any(is_reported), "{log}");
    }
    std::fs::remove_dir_all(scratch).unwrap();
}

#[tokio::test]
async fn signals_ignored_by_go_are_ignored_and_sigquit_exits_with_2() {
    // The member waits for its configuration.
    let (mut cluster, dir) = prepare_script(r#"mkfifo p; exec "$1" --config-file=p"#);
    cluster.spawn(0).unwrap();
    eventually(WAIT, "the pipe is created", || dir.join("p").exists());
    let mut file = std::fs::File::create(dir.join("p")).unwrap();

    let send_all = |cluster: &Cluster| {
        for name in "HUP USR1 USR2 PIPE ALRM XCPU XFSZ VTALRM PROF 29 30 40".split(' ') {
            cluster.signal(0, &format!("-{name}")).unwrap();
        }
    };
    send_all(&cluster);

    // Writing the flags as YAML lets startup continue.
    for flag in cluster.flags(0) {
        writeln!(file, "{}", flag[2..].replacen('=', ": ", 1)).unwrap();
    }
    drop(file);

    let url = cluster.endpoints().remove(0);
    assert!(wait_writable(&url, TIMEOUT).await, "{:?}", cluster.log(0));
    send_all(&cluster);
    put(&url, "a", "b").await.unwrap();

    cluster.signal(0, "-QUIT").unwrap();
    assert_eq!(cluster.wait_exit(0, TIMEOUT).unwrap().and_then(|s| s.code()), Some(2));
}
