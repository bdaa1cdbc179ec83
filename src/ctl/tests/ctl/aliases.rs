//! Tests that the former names of renamed commands still work, but are hidden from the help.

use crate::help::{page, tool};
use harness::{Run, scratch_dir};
use std::fs;

#[test]
fn aliases_behave_like_their_commands() {
    let dir = scratch_dir("aliases").unwrap();

    // Each expected message comes from the command itself, after argument parsing.
    for (alias, command, arguments, expected) in [
        ("detcdutl backup", "detcdctl backup", "s3://bucket/a", "must be a directory"),
        ("detcdctl backup --continuous", "detcdctl archive run", "s3:// --retention=1d", "BUCKET"),
        ("detcdutl move-aside", "detcdutl set-aside move", "--data-dir=.", "Nothing was moved"),
        ("detcdutl check", "detcdutl check-config", "--name=a", "no security warnings"),
    ] {
        let [old, new] = [alias, command]
            .map(|name| tool(&format!("{name} {arguments}")).current_dir(&dir).run());

        assert!(new.combined().contains(expected), "{command}: {new}");
        assert!(old.combined().contains(expected), "{alias}: {old}");
        assert_eq!(old.status, new.status, "{alias}");
    }
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn aliases_are_hidden() {
    for (command, alias) in [
        ("detcdutl", "\n  backup "),
        ("detcdutl", "\n  move-aside "),
        ("detcdutl", "\n  check "),
        ("detcdctl backup", "--continuous"),
        ("detcdctl backup", "--retention"),
    ] {
        let page = page(command);
        assert!(!page.contains(alias), "{page}");
    }
}

#[test]
fn one_time_backup_rejects_archiver_flags() {
    let output = tool("detcdctl backup s3://bucket/a --retention=1d").run();
    assert!(!output.status.success() && output.stderr.contains("--continuous"), "{output}");
}
