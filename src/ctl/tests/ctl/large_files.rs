//! Tests that a file that does not fit in memory causes an error instead of an abort.

#![cfg(target_os = "linux")]

use crate::{WAIT, start, stdout_of};
use harness::{Run, binary, detcdctl, retry};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The last file in `dir` with this extension.
fn find(dir: &Path, extension: &str) -> Option<PathBuf> {
    let paths = fs::read_dir(dir).ok()?.map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|found| found == extension)).max()
}

/// Extends `file` to 3 GiB, and runs each command line in `dir` with 1 GiB of address space.
fn assert_rejected_if_large(file: &Path, dir: &Path, lines: &[&'static str]) {
    let opened = File::options().write(true).open(file).unwrap();
    let length = opened.metadata().unwrap().len();
    opened.set_len(3 << 30).unwrap();

    let name = file.file_name().unwrap().to_str().unwrap();
    for line in lines {
        let (program, args) = line.split_once(' ').unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "ulimit -v 1048576 && exec \"$@\"", "sh"]).arg(binary(program));
        // Each thread's stack and heap would otherwise count toward the limit.
        command.env("TOKIO_WORKER_THREADS", "2").env("MALLOC_ARENA_MAX", "1");
        let output = command.args(args.split(' ')).current_dir(dir).run();

        let text = output.combined();
        assert!(output.status.code().is_some_and(|code| code != 0), "{line}: {output}");
        assert!(text.contains(name) && text.contains("not fit in memory"), "{line}: {output}");
        assert!(!text.contains("is corrupt"), "{line}: {output}");
    }
    opened.set_len(length).unwrap();
}

#[test]
fn member_file_that_does_not_fit_in_memory_is_named() {
    let mut cluster = start(1, &[]);
    cluster.kill(0).unwrap();
    let dir = &cluster.members[0].dir;

    let lines = [
        "detcdutl verify --data-dir .",
        "detcdutl wal dump --data-dir .",
        "detcdutl triage .",
        "detcdutl salvage --data-dir . --backup ../salvaged.db",
        "detcd --data-dir=. --listen-peer-urls=http://127.0.0.1:0 \
         --listen-client-urls=http://127.0.0.1:0 --advertise-client-urls=http://127.0.0.1:1",
    ];
    assert_rejected_if_large(&find(&dir.join("member/wal"), "wal").unwrap(), dir, &lines);

    let manifest = dir.join("member/runs/00000000000000ff.manifest");
    File::create(&manifest).unwrap();
    assert_rejected_if_large(&manifest, dir, &lines[..1]);
}

#[test]
fn archive_file_that_does_not_fit_in_memory_is_named() {
    let cluster = start(1, &[]);
    let url = &cluster.endpoints()[0];
    let dir = cluster.members[0].dir.parent().unwrap();
    let archive = dir.join("archive");

    let mut command = detcdctl(url);
    command.args(["archive", "run"]).arg(&archive).stdout(Stdio::null()).stderr(Stdio::null());
    let mut archiver = command.spawn().unwrap();
    let archived = retry(WAIT, || {
        stdout_of(url, "put k v", "");
        find(&archive, "base").and(find(&archive, "segment")).ok_or("no base snapshot or segment")
    });
    archiver.kill().unwrap();
    archiver.wait().unwrap();
    archived.unwrap();

    for extension in ["segment", "base", "part"] {
        let file = find(&archive, extension).unwrap();
        assert_rejected_if_large(&file, dir, &["detcdctl archive verify archive"]);
    }
}
