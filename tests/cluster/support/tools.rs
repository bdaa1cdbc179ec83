//! Runs `detcdctl` and `detcdutl`: backups, restores, salvage and doctor.

use super::client::{put, wait_writable};
use super::timeouts::TIMEOUT;
use crate::binary;
use harness::{Cluster, Member, Run, detcdctl, detcdutl};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Runs a `detcdctl` command that must succeed, and returns its output.
pub(crate) fn ctl(url: &str, words: &str) -> String {
    detcdctl(url).arg("--command-timeout=60s").args(words.split(' ')).run_ok()
}

/// The `member rejoin` command for `member`, through the member at `url`.
pub(crate) fn rejoin(url: &str, member: &Member) -> Command {
    let mut command = detcdctl(url);
    command.args(["--command-timeout=60s", "member", "rejoin", "--peer-urls", &member.peer_url]);
    command.arg("--data-dir").arg(&member.dir);
    command
}

/// Runs `detcdutl salvage`, which must succeed, and returns its report.
pub(crate) fn salvage(dir: &Path, flags: &[&str]) -> String {
    detcdutl().args(["salvage", "--data-dir"]).arg(dir).args(flags).run_ok()
}

/// Starts a three-member cluster, writes one key, and takes a backup.
pub(crate) async fn start_with_backup() -> (Cluster, PathBuf) {
    let cluster = Cluster::start(&binary(), 3, &[]).unwrap();
    let file = cluster.members[0].dir.with_file_name("backup.db");
    put_and_save(&cluster, "saved", &file).await;
    (cluster, file)
}

/// Sets the key `key` to this value, and saves a backup in `file`.
pub(crate) async fn put_and_save(cluster: &Cluster, value: &str, file: &Path) {
    let url = &cluster.members[0].client_url;
    assert!(wait_writable(url, TIMEOUT).await, "cluster should accept writes");
    put(url, "key", value).await.unwrap();
    detcdctl(url).args(["snapshot", "save"]).arg(file).run_ok();
}

/// Restores a backup using the member's own flags plus `more`, and returns stderr.
pub(crate) fn restore(cluster: &Cluster, index: usize, file: &Path, more: &[&str]) -> String {
    let mut flags = cluster.flags(index);
    flags.retain(|flag| is_restore_flag(flag));
    flags.retain(|flag| !more.iter().any(|other| flag_name(other) == flag_name(flag)));

    let output = detcdutl().args(["snapshot", "restore"]).arg(file).args(more).args(flags).run();
    assert!(output.status.success(), "{output}");
    output.stderr
}

/// Whether this server flag also applies to `snapshot restore`.
fn is_restore_flag(flag: &str) -> bool {
    !["listen", "client", "state"].iter().any(|word| flag_name(flag).contains(word))
}

fn flag_name(flag: &str) -> &str {
    flag.split_once('=').map_or(flag, |(name, _)| name)
}

/// Runs a tool, which may fail, and returns its standard output.
pub(crate) fn output_of(tool: &'static str, words: &[&str]) -> String {
    Command::new(harness::binary(tool)).args(words).run().stdout
}

/// The report of `detcdctl doctor` on one line, so that a search does not depend on line breaks.
pub(crate) fn doctor(url: &str) -> String {
    let words = output_of("detcdctl", &["--endpoints", url, "doctor"]);
    words.split_whitespace().collect::<Vec<_>>().join(" ")
}
