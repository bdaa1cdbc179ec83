//! Runs cargo from a test to build other packages' binaries.

use std::collections::BTreeMap;
use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

/// The path of `detcd`, `detcdctl` or `detcdutl`, built with the profile of the running test.
///
/// Cargo only builds the binaries of the test's own package, so the first call builds `name`.
///
/// # Panics
/// If the build fails.
pub fn binary(name: &'static str) -> &'static str {
    static BUILT: Mutex<BTreeMap<&str, &str>> = Mutex::new(BTreeMap::new());
    let mut built = BUILT.lock().expect("an earlier build failed");
    built.entry(name).or_insert_with(|| build(name).leak())
}

/// Builds a binary into the target directory of the running test, and returns its path.
fn build(name: &str) -> String {
    let profile_dir = profile_dir().expect("tests are below TARGET/PROFILE");
    let target_dir = profile_dir.parent().expect("tests are below TARGET/PROFILE");
    let profile = match profile_dir.file_name() {
        Some(dir_name) if dir_name != "debug" => dir_name,
        _ => "dev".as_ref(),
    };

    let mut command = cargo();
    command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../.."));
    // Including a test target selects the same features as `cargo test`, so its build is reused.
    command.args(["build", "--quiet", "--bin", name, "--test", "ctl", "--profile"]).arg(profile);
    command.arg("--target-dir").arg(target_dir);
    assert!(command.status().is_ok_and(|status| status.success()), "cannot build {name}");

    profile_dir.join(name).display().to_string()
}

/// The directory TARGET/PROFILE that holds the running test.
pub(crate) fn profile_dir() -> Option<PathBuf> {
    let test = env::current_exe().ok()?;
    // Cargo does not specify how deep a test is in TARGET/PROFILE, but keeps its lock file there.
    test.ancestors().find(|dir| dir.join(".cargo-build-lock").exists()).map(Path::to_path_buf)
}

/// Returns a cargo command without the variables that the outer cargo set for this test. Build
/// scripts track some of them, so keeping them would rebuild most dependencies.
pub(crate) fn cargo() -> Command {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    for (name, _) in env::vars_os() {
        if is_set_by_cargo(&name.to_string_lossy()) {
            command.env_remove(&name);
        }
    }
    command
}

fn is_set_by_cargo(variable: &str) -> bool {
    let prefixes = ["CARGO_PKG", "CARGO_MANIFEST", "CARGO_BIN_EXE", "CARGO_CRATE_NAME"];
    prefixes.iter().any(|prefix| variable.starts_with(prefix))
        || ["LD_LIBRARY_PATH", "OUT_DIR"].contains(&variable)
}
