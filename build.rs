//! Sets `DETCD_VERSION` for the binaries: the version and the commit, as in `0.3.0+1a2b3c4d`.
//!
//! Only packages with binaries run this script, and only when their sources change, so a commit
//! triggers no rebuild and no library depends on the version. Uncommitted changes add `.dirty`. Set
//! `DETCD_COMMIT` to override the commit reported by git.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

/// The programs and their tests need the real runtime, and do not compile with `--cfg madsim`.
const NO_MADSIM_FLAG: &str = "type `cargo test` or `cargo sim test` without `--cfg madsim` in \
                              RUSTFLAGS: both build the simulator with that flag by themselves";

fn main() {
    let package = env::var("CARGO_MANIFEST_DIR").expect("cargo sets it");
    let is_server = env!("CARGO_PKG_NAME") == "detcd";
    let is_simulator = env!("CARGO_PKG_NAME") == "detcd-sim";
    if !is_simulator && env::var_os("CARGO_CFG_MADSIM").is_some() {
        return println!("cargo::error={NO_MADSIM_FLAG}");
    }

    let root = Path::new(&package).join(if is_server { "." } else { "../.." });
    let crates = fs::read_dir(root.join("src")).expect("the sources are there").flatten();
    let crates = crates.map(|entry| format!("src/{}", entry.file_name().display()));
    let unused: &[&str] = if is_server || is_simulator {
        &["src/ctl"]
    } else {
        &["src/server", "src/rpc", "src/daemon", "src/main.rs"]
    };
    let mut sources = ["proto", "Cargo.toml", "Cargo.lock"].map(String::from).to_vec();
    sources.extend(crates.filter(|path| !unused.contains(&path.as_str())));
    if is_simulator {
        sources.push("sim".to_string());
    }
    for path in &sources {
        println!("cargo::rerun-if-changed={}", root.join(path).display());
    }
    println!("cargo::rerun-if-env-changed=DETCD_COMMIT");
    let commit = env::var("DETCD_COMMIT").ok().or_else(|| commit(&root, &sources));
    let commit = commit.unwrap_or_else(|| "unknown".to_string());
    println!("cargo::rustc-env=DETCD_VERSION={}+{commit}", env!("CARGO_PKG_VERSION"));
}

fn commit(root: &Path, sources: &[String]) -> Option<String> {
    let git = |words: &[&str], paths: &[String]| {
        let mut git = Command::new("git");
        git.current_dir(root).arg("--no-optional-locks").args(words).args(paths);
        let output = git.output().ok().filter(|output| output.status.success())?;
        String::from_utf8(output.stdout).ok()
    };
    // An unpacked source archive may be inside another project's repository.
    let head = git(&["rev-parse", "HEAD"], &[]).filter(|_| root.join(".git").exists())?;
    let is_clean = git(&["status", "--porcelain", "--"], sources)?.is_empty();
    Some(format!("{}{}", head.get(..8)?, if is_clean { "" } else { ".dirty" }))
}
