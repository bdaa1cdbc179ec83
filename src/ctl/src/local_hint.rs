//! What to do about an error that arose on this machine: in a file, or in the command line.

use crate::command_line;
use clap::Command;

/// Parts of errors, with their cures. The first that fits counts.
const CURES: [(&str, &str); 15] = [
    ("No such file or directory", "Check the path. Its directory must exist."),
    ("there is no file", "Check the path, in the option or in its ETCDCTL_ variable."),
    ("Permission denied (os", "Run it as the owner of the files, or choose another path."),
    ("Read-only file system", "Choose a path that can be written."),
    ("No space left", "Free some space on that disk, or choose a path on another."),
    ("Is a directory", "Name a file, not a directory."),
    ("Not a directory", "Name a directory, not a file."),
    ("no database of etcd", "Name a backup, as `detcdctl snapshot save FILE` writes it."),
    ("(SHA-256) does not match", "Copy the backup again, or use an older one."),
    (
        "not empty or could not",
        "Move the old data away (`detcdutl move-aside`), or name a new directory.",
    ),
    ("of them are corrupt", "Keep the directory, and see docs/runbooks/corruption.md"),
    ("couldn't find local name", "List all members with --initial-cluster NAME=PEER_URL,..."),
    ("open to unauthenticated clients", "Each line above names its fix. See docs/secure.md"),
    ("holds no write-ahead log", DATA_DIR),
    ("is no data directory", DATA_DIR),
];
const DATA_DIR: &str = "Name a member's --data-dir, which holds the directory member.";

/// The cure for an error about a file, if it is one.
pub(crate) fn for_file(error: &str) -> Option<&'static str> {
    CURES.iter().find(|(sign, _)| error.contains(sign)).map(|(_, cure)| *cure)
}

/// Points to the help of the command that this process was called with. `None` if the error does.
pub(crate) fn for_usage(error: &str, root: &Command) -> Option<String> {
    let called = command_line::called(root);
    (!error.contains("--help'")).then(|| format!("`{called} --help` shows what it takes."))
}
