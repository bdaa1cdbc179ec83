//! Tests that a command deletes or replaces only the files that the user means it to.

use crate::{WAIT, run, split_args, start, stdout_of};
use harness::{Output, Run, detcdctl, detcdutl, eventually};
use std::fs;
use std::os::unix::fs::{FileTypeExt, symlink};
use std::process::Command;

#[track_caller]
fn assert_fails(output: &Output, reason: &str) {
    assert!(!output.status.success() && output.stderr.contains(reason), "{output}");
}

#[test]
fn backup_deletes_only_with_keep_and_names_each_file() {
    let cluster = start(1, &[]);
    let url = &cluster.endpoints()[0];
    let dir = cluster.members[0].dir.with_file_name("backups");
    let line = format!("backup {} --command-timeout=60s", dir.display());

    let printed = stdout_of(url, &line, "");
    let first = printed.split(':').next().unwrap();
    let old =
        Vec::from_iter((1..=28).map(|day| dir.join(format!("detcd-202001{day:02}-000000.db"))));
    for path in &old {
        fs::copy(first, path).unwrap();
    }

    stdout_of(url, &line, "");
    assert!(old.iter().all(|path| path.exists()));

    let output = run(url, &split_args(&format!("{line} --keep 1")), "");
    for path in &old {
        assert!(output.stderr.contains(&format!("deleted {}\n", path.display())), "{output}");
        assert!(!path.exists());
    }
}

#[test]
fn backups_in_the_same_second_get_different_names() {
    let cluster = start(1, &[]);
    let url = &cluster.endpoints()[0];
    let dir = cluster.members[0].dir.with_file_name("backups");
    let line = format!("backup {} --command-timeout=60s", dir.display());

    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| stdout_of(url, &line, ""));
        }
    });
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 4);
}

#[test]
fn snapshot_replaces_only_a_snapshot_or_an_empty_file() {
    let cluster = start(1, &[]);
    let url = &cluster.endpoints()[0];
    let path = |name| cluster.members[0].dir.with_file_name(name);
    let save = |name| run(url, &split_args(&format!("snapshot save {}", path(name).display())), "");

    Command::new("mkfifo").arg(path("pipe")).run_ok();
    assert_fails(&save("pipe"), "not a regular file");
    assert!(path("pipe").metadata().unwrap().file_type().is_fifo());

    symlink("/dev/null", path("device")).unwrap();
    assert_fails(&save("device"), "not a regular file");
    assert!(path("device").is_symlink());

    // This link works like `/dev/stdout`, which leads to a regular file after a redirection.
    symlink("/dev/fd/1", path("stdout")).unwrap();
    let mut command = detcdctl(url);
    command.args(["snapshot", "save"]).arg(path("stdout"));
    let output = command.stdout(fs::File::create(path("redirected")).unwrap()).run();
    assert_fails(&output, "not a regular file");

    fs::write(path("notes"), "mine").unwrap();
    assert_fails(&save("notes"), "is not a snapshot");
    assert_eq!(fs::read(path("notes")).unwrap(), b"mine");

    fs::write(path("empty"), "").unwrap();
    for _ in 0..2 {
        save("empty").into_result().unwrap();
    }

    // An etcd member's database is a snapshot without the checksum.
    let snapshot = fs::read(path("empty")).unwrap();
    let database = &snapshot[..snapshot.len() - 32];
    fs::write(path("db"), database).unwrap();
    assert_fails(&save("db"), "database of an etcd member");
    assert!(fs::read(path("db")).unwrap() == database);
}

#[test]
fn offline_commands_replace_only_their_own_output() {
    let mut cluster = start(2, &[]);
    cluster.kill(0).unwrap();
    cluster.kill(1).unwrap();
    let dir = cluster.members[0].dir.parent().unwrap();
    let utl = |line: &str| {
        let line = line.replace("DIR0", cluster.members[0].dir.to_str().unwrap());
        let line = line.replace("DIR1", cluster.members[1].dir.to_str().unwrap());
        detcdutl().current_dir(dir).args(split_args(&line)).run()
    };

    for line in [
        "triage DIR0 --save 0.json",
        "triage DIR0 --save 0.json",
        "salvage --data-dir DIR0 --backup 0.db",
    ] {
        utl(line).into_result().unwrap();
    }
    let contents = || ["0.json", "0.db"].map(|name| fs::read(dir.join(name)).unwrap());
    let before = contents();

    assert_fails(&utl("triage DIR0 --save 0.db"), "already exists");
    assert_fails(&utl("triage DIR1 --save 0.json"), "already exists");
    assert_fails(&utl("triage DIR1 0.json --save ./0.json"), "also an input");
    assert_fails(&utl("salvage --data-dir DIR0 --backup 0.json"), "File exists");
    assert!(contents() == before);

    // A report may have passed through an editor on its way from another machine.
    fs::write(dir.join("marked.json"), [b"\xef\xbb\xbf", &before[0][..]].concat()).unwrap();
    assert_eq!(utl("triage marked.json").stdout, utl("triage 0.json").stdout);
}

#[test]
fn snapshot_of_a_lagging_member_does_not_replace_a_newer_one() {
    let mut cluster = start(3, &[]);
    let urls = cluster.endpoints();
    let file = cluster.members[0].dir.with_file_name("latest.db");
    let line = format!("snapshot save {} --command-timeout=60s", file.display());

    // Restarting the others closes their connections, which would buffer the put for the third.
    cluster.freeze(2).unwrap();
    for index in 0..2 {
        cluster.kill(index).unwrap();
        cluster.spawn(index).unwrap();
    }
    eventually(WAIT, "a put", || run(&urls[0], &split_args("put k v"), "").status.success());
    stdout_of(&urls[0], &line, "");
    let newer = fs::read(&file).unwrap();

    cluster.kill(0).unwrap();
    cluster.kill(1).unwrap();
    cluster.signal(2, "-CONT").unwrap();
    assert_fails(&run(&urls[2], &split_args(&line), ""), "it is at 1.");
    assert!(fs::read(&file).unwrap() == newer);

    // A damaged snapshot is not worth keeping.
    fs::write(&file, &newer[..100]).unwrap();
    stdout_of(&urls[2], &line, "");
}

#[test]
fn backups_with_writes_that_a_restore_has_lost_are_kept() {
    let mut cluster = start(1, &[]);
    let url = &cluster.endpoints()[0];
    let member = &cluster.members[0];
    let dir = member.dir.parent().unwrap().to_path_buf();
    let ctl = |line: &str| detcdctl(url).current_dir(&dir).args(split_args(line)).run();

    for line in ["snapshot save early.db", "put precious 1", "snapshot save late.db"] {
        ctl(line).into_result().unwrap();
    }
    let late = dir.join("backups/detcd-20200101-000000.db");
    let early = dir.join("backups/detcd-20190101-000000.db");
    fs::create_dir(dir.join("backups")).unwrap();
    fs::copy(dir.join("late.db"), &late).unwrap();
    fs::copy(dir.join("early.db"), &early).unwrap();

    let mut restore = detcdutl();
    restore.current_dir(&dir).args(["snapshot", "restore", "early.db", "--name=m0", "--data-dir"]);
    restore.arg(&member.dir).arg(format!("--initial-cluster=m0={}", member.peer_url));
    restore.arg(format!("--initial-advertise-peer-urls={}", member.peer_url));
    cluster.kill(0).unwrap();
    cluster.wipe(0).unwrap();
    restore.run_ok();
    cluster.spawn(0).unwrap();
    cluster.wait_ready(0, std::time::Duration::from_secs(60)).unwrap();

    // The jump has taken the revision past that of the lost put.
    assert_fails(&ctl("snapshot save late.db"), "was not replaced");
    ctl("backup backups --keep 1").into_result().unwrap();
    assert!(late.exists() && !early.exists());
}

#[test]
#[cfg(target_os = "linux")]
fn backup_fails_if_its_directory_entry_may_not_be_durable() {
    use rustix::io::Errno;

    let cluster = start(1, &[]);
    let dir = cluster.members[0].dir.parent().unwrap();
    let library = harness::faults::library(dir).unwrap();

    for line in ["snapshot save a.db", "backup backups"] {
        let run_with = |errno: Errno| {
            let mut command = detcdctl(&cluster.endpoints()[0]);
            command.env("LD_PRELOAD", &library).current_dir(dir).args(split_args(line));
            command.env("DIR_SYNC_ERRNO", errno.raw_os_error().to_string()).run()
        };
        assert_fails(&run_with(Errno::IO), "cannot fsync its directory");
        run_with(Errno::INVAL).into_result().unwrap();
        run_with(Errno::NOTSUP).into_result().unwrap();
    }
}

#[test]
fn dash_is_not_taken_for_a_file_name() {
    let mut cluster = start(1, &[]);
    let dir = cluster.members[0].dir.clone();

    for (line, reason) in [
        ("snapshot save -", "standard output"),
        ("timeline --page -", "standard output"),
        ("archive restore archive -", "standard output"),
        ("backup -", "must be a directory"),
    ] {
        let mut command = detcdctl(&cluster.endpoints()[0]);
        assert_fails(&command.current_dir(&dir).args(split_args(line)).run(), reason);
    }

    cluster.kill(0).unwrap();
    for line in ["salvage --data-dir . --backup -", "triage . --save -", "timeline . --page -"] {
        assert_fails(&detcdutl().current_dir(&dir).args(split_args(line)).run(), "standard output");
    }
    assert!(!dir.join("-").exists());
}
