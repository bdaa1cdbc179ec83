//! Runs cargo from inside a test, for the binaries of other packages.

use std::collections::BTreeMap;
use std::env;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;

/// The path of `detcd`, `detcdctl` or `detcdutl`, built with the profile of the running test.
///
/// Cargo builds only the binaries of a test's own package, so the first call builds this one.
///
/// # Panics
/// If the build fails.
pub fn binary(name: &'static str) -> &'static str {
    static BUILT: Mutex<BTreeMap<&str, &str>> = Mutex::new(BTreeMap::new());
    BUILT.lock().expect("an earlier build failed").entry(name).or_insert_with(|| {
        let test = env::current_exe().expect("a test knows its own path");
        let dir = test.ancestors().nth(2).expect("tests are in TARGET/PROFILE/deps");
        let profile = dir.file_name().filter(|name| *name != "debug").unwrap_or("dev".as_ref());
        let mut build = cargo();
        build.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
        // With a test among its targets, the build has the features of `cargo test` and reuses it.
        build.args(["build", "--quiet", "--bin", name, "--test", "ctl", "--profile"]).arg(profile);
        build.arg("--target-dir").arg(dir.parent().expect("tests are in TARGET/PROFILE/deps"));
        assert!(build.status().is_ok_and(|status| status.success()), "cannot build {name}");
        dir.join(name).display().to_string().leak()
    })
}

pub(crate) fn cargo() -> Command {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // The inner build would take the variables that cargo sets for a test for its own settings.
    // Some packages are built again when one of these variables changes, and everything after them.
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        let outer = ["CARGO_PKG", "CARGO_MANIFEST", "CARGO_BIN_EXE", "CARGO_CRATE_NAME"];
        let others = ["LD_LIBRARY_PATH", "OUT_DIR"];
        if outer.iter().any(|o| text.starts_with(o)) || others.contains(&&*text) {
            command.env_remove(&name);
        }
    }
    command
}
