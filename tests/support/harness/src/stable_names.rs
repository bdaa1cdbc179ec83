//! Compares the public interface with the list of stable names in `tests/tidy/stable.txt`.

use std::collections::BTreeSet;
use std::{env, fs};

/// One line per name, such as `flag data-dir`. The first word is the kind of name.
const LIST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tidy/stable.txt");

/// The prefixes of lines that the stability policy exempts: beta features and debugging metrics.
const UNSTABLE: [&str; 6] = [
    "command detcdctl archive",
    "command detcdctl history",
    "command detcdctl undo",
    "command detcdutl force-new-cluster",
    "flag statefulset",
    "metric etcd_debugging_",
];

/// Asserts that `names` are exactly the listed names of this kind, apart from unstable ones.
///
/// `REWRITE=1` adds new names to the list, but never removes any.
pub fn assert_stable(kind: &str, names: impl IntoIterator<Item = impl AsRef<str>>) {
    let prefix = format!("{kind} ");
    let lines = names.into_iter().map(|name| format!("{prefix}{}", name.as_ref()));
    let current: BTreeSet<String> =
        lines.filter(|line| !UNSTABLE.iter().any(|start| line.starts_with(start))).collect();

    let text = fs::read_to_string(LIST).expect("the list of stable names should exist");
    let mut listed: BTreeSet<String> = text.lines().map(String::from).collect();
    if env::var_os("REWRITE").is_some() {
        listed.extend(current.iter().cloned());
        let text: String = listed.iter().map(|line| format!("{line}\n")).collect();
        fs::write(LIST, text).expect("the list of stable names should be writable");
    }
    listed.retain(|line| line.starts_with(&prefix));

    let removed = Vec::from_iter(listed.difference(&current));
    assert!(removed.is_empty(), "docs/reference/stability.md forbids removing {removed:#?}");

    let added = Vec::from_iter(current.difference(&listed));
    assert!(added.is_empty(), "run with REWRITE=1 to add to tests/tidy/stable.txt: {added:#?}");
}
