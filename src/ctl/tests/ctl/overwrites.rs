//! Tests that a command deletes or replaces only the files that the user means it to.

use crate::{run, split_args, start, stdout_of};
use harness::{Output, Run, detcdutl};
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
    let mut command = harness::detcdctl(url);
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
