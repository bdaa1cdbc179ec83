//! Log outputs, formats and rotation. Tests named `as_in_etcd` also pass with etcd 3.7 as
//! `DETCD_PROGRAM`.

use super::script::{TIMEOUT, WAIT, prepare_script, start_script};
use harness::terminal::Terminal;
use harness::{Run, eventually, free_ports, scratch_dir, skip};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

const READY: &str = "ready to serve client requests";

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Logs to stdout and to the files `a` and `b`. An existing file is appended to, and stderr gets
/// nothing.
#[tokio::test]
async fn every_output_gets_each_line_as_in_etcd() {
    let outputs = "--log-outputs=stdout,a,a,file://$0/b --log-format=console --log-level=INFO";
    let (mut cluster, dir) =
        prepare_script(&format!(r#"echo old >a; exec "$@" {outputs} >out 2>err"#));
    start_script(&mut cluster).await;

    for name in ["out", "a", "b"] {
        eventually(WAIT, name, || read(&dir.join(name)).contains(READY));
    }

    let text = read(&dir.join("a"));
    assert!(text.starts_with("old\n") && !read(&dir.join("err")).contains(READY), "{text}");

    let line = text.lines().find(|line| line.contains(READY)).unwrap();
    let columns: Vec<&str> = line.split('\t').collect();
    assert_eq!((columns[1], columns[3]), ("info", READY));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs util-linux's `script`")]
fn terminal_gets_the_console_format_unless_a_format_is_given() {
    for (flag, is_json) in [("", false), ("--log-format=json", true)] {
        let dir = scratch_dir("terminal").unwrap();
        let ports = free_ports(2).unwrap();
        let client_url = format!("http://127.0.0.1:{}", ports[0]);
        let line = format!(
            "{} --data-dir={} --listen-client-urls={client_url} \
             --advertise-client-urls={client_url} --listen-peer-urls=http://127.0.0.1:{} {flag}",
            harness::binary("detcd"),
            dir.display(),
            ports[1]
        );

        let mut terminal = Terminal::start(&line, 400, 100).unwrap();
        let screen = terminal.wait_for(|text| text.contains(READY), || {});
        terminal.press("\x03").unwrap();
        terminal.wait_exit().unwrap();

        assert_eq!(screen.contains(r#""level":"info""#), is_json, "{screen}");
        fs::remove_dir_all(dir).unwrap();
    }
}

#[test]
fn invalid_log_settings_are_rejected_as_in_etcd() {
    let rotated = "--enable-log-rotation --log-outputs=a --log-rotation-config-json";
    let cases = [
        ("--log-outputs=default,stdout", "multi logoutput for"),
        ("--log-outputs=systemd/journal,stderr", "running with systemd/journal but other"),
        ("--log-outputs=ftp://a/b", "no sink found for scheme"),
        ("--log-outputs=missing/a", "o such file or directory"),
        ("--enable-log-rotation", "requires a single file path"),
        ("--enable-log-rotation --log-outputs=a,b", "requires a single file path"),
        (&format!("{rotated}={{"), "improperly formatted log rotation config"),
        (&format!(r#"{rotated}='{{"maxsize":true}}'"#), "invalid log rotation config"),
        ("--logger=capnslog", "is removed in v3.5"),
        ("--logger=other", "unknown logger option"),
        ("--log-format=xml", "unknown log format: xml"),
    ];

    for (flags, words) in cases {
        let (mut cluster, _) = prepare_script(&format!(r#"exec "$@" {flags}"#));
        cluster.spawn(0).unwrap();
        let code = cluster.wait_exit(0, TIMEOUT).unwrap().and_then(|end| end.code());
        let log = cluster.log(0).unwrap();
        assert!(code == Some(1) && log.contains(words), "{flags}: {code:?} {log}");
    }
}

/// Returns the name prefix of files rotated during the current hour in `zone`.
fn rotated_prefix(zone: &str) -> String {
    let date = Command::new("date").arg("+e-%FT%H-").env("TZ", zone).output();
    String::from_utf8(date.unwrap().stdout).unwrap().trim().to_string()
}

/// The log file is nearly at its 1 MiB limit, so startup rotates it. Of the existing backups, the
/// ancient one is pruned, first by age and then by count.
#[tokio::test]
async fn full_log_is_rotated_and_old_files_are_pruned_as_in_etcd() {
    const ANCIENT: &str = "e-2001-01-01T00-00-00.000.log.gz";
    const UNRELATED: &str = "e-notes.log";
    let future = ["e-2201-01-01T00-00-00.000.log", "e-2202-01-01T00-00-00.000.log"];
    let full = "head -c 1048000 /dev/zero | tr '\\0' '\\n' >e.log; chmod 640 e.log";

    // UTC and this zone always differ in the date or the hour.
    for (json, zone) in [
        (r#"{"MaxSize":1,"maxage":7,"compress":true,"localtime":true}"#, "Etc/GMT-14"),
        (r#"{"maxsize":1,"maxbackups":3,"other":1}"#, "UTC"),
    ] {
        let flags = format!("--enable-log-rotation --log-rotation-config-json='{json}'");
        let files = format!("{full}; touch {ANCIENT} {UNRELATED} {}", future.join(" "));
        let script = format!(r#"{files}; TZ=Etc/GMT-14 exec "$@" --log-outputs=e.log {flags}"#);

        let (mut cluster, dir) = prepare_script(&script);
        let before = rotated_prefix(zone);

        start_script(&mut cluster).await;

        let suffix = if json.contains("compress") { ".log.gz" } else { ".log" };
        let mut backups: Vec<String> = Vec::new();
        eventually(WAIT, json, || {
            let names = fs::read_dir(&dir).unwrap().flatten();
            let names = names.map(|entry| entry.file_name().display().to_string());
            backups = names.filter(|name| name.starts_with("e-2")).collect();
            backups.sort();
            backups.len() == 3 && backups.iter().all(|name| name.ends_with(suffix))
        });

        // The hour may have changed since the member started.
        let prefixes = [before, rotated_prefix(zone)];
        assert!(prefixes.iter().any(|prefix| backups[0].starts_with(prefix)), "{backups:?}");
        let plain = Command::new("gzip").arg("-dcf").arg(dir.join(&backups[0])).output();
        assert!((1_048_000..=1 << 20).contains(&plain.unwrap().stdout.len()));

        for name in ["e.log", &backups[0]] {
            let mode = fs::metadata(dir.join(name)).unwrap().permissions().mode();
            assert_eq!(mode & 0o707, 0o600, "{name}");
        }

        eventually(WAIT, "logging continues", || read(&dir.join("e.log")).contains(READY));
        assert!(dir.join(UNRELATED).exists());
    }
}

#[tokio::test]
async fn sighup_reopens_log_files() {
    let script = r#"exec "$@" --log-outputs=log --audit-log=audit --log-level=fatal"#;
    let (mut cluster, dir) = prepare_script(script);
    start_script(&mut cluster).await;
    eventually(WAIT, "the put is recorded", || read(&dir.join("audit")).contains("KV/Put"));
    assert_eq!(read(&dir.join("log")), "");

    for name in ["log", "audit"] {
        fs::rename(dir.join(name), dir.join(name).with_extension("1")).unwrap();
    }
    cluster.signal(0, "-HUP").unwrap();

    eventually(WAIT, "logs reopen", || dir.join("log").exists() && dir.join("audit").exists());
    assert_eq!(cluster.find_exited().unwrap(), None);
}

#[test]
fn the_journal_gets_lines_with_their_priorities_as_in_etcd() {
    let mount = "mount -t tmpfs none /run && mkdir /run/systemd";
    if !Command::new("unshare").args(["-rm", "sh", "-c", mount]).succeeds() {
        return skip("this process may not mount a file system");
    }

    // In a private mount namespace, make the script's directory stand in for the journal's.
    let inner = format!(r#"{mount} && ln -s "$PWD" /run/systemd/journal && exec "$@""#);
    let script =
        format!(r#"exec unshare -rm sh -c '{inner}' sh "$@" --log-outputs=systemd/journal"#);
    let (mut cluster, dir) = prepare_script(&script);

    cluster.spawn(0).unwrap();
    // The journal's socket does not exist yet, so startup fails.
    assert!(cluster.wait_exit(0, TIMEOUT).unwrap().is_some_and(|end| !end.success()));
    assert!(cluster.log(0).unwrap().contains("can't find journal"));

    let journal = std::os::unix::net::UnixDatagram::bind(dir.join("socket")).unwrap();
    journal.set_read_timeout(Some(TIMEOUT)).unwrap();
    cluster.spawn(0).unwrap();

    let mut bytes = vec![0; 1 << 16];
    let entry = loop {
        let length = journal.recv(&mut bytes).unwrap();
        let entry = String::from_utf8_lossy(&bytes[..length]).into_owned();
        if entry.contains(READY) {
            break entry;
        }
    };
    // 6 is the syslog priority `info`.
    assert!(entry.contains("PRIORITY=6\n") && entry.contains("SYSLOG_IDENTIFIER="), "{entry}");
}
