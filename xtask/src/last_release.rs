//! Builds the previous release from git history for the upgrade tests.

use crate::Result;
use crate::tools::{cargo_deb, require, work};
use std::path::PathBuf;
use xshell::{Shell, cmd};

/// 1.0.0.
const COMMIT: &str = "38915207376ac2acc13ce8ebab7b19028f87b4d0";

/// Builds the previous release's binaries without optimization and returns their directory.
pub(crate) fn build(sh: &Shell) -> Result<PathBuf> {
    // The commit is missing in a shallow clone.
    require(cmd!(sh, "git cat-file -e {COMMIT}"));
    let source = sh.create_dir(source_dir())?;
    cmd!(sh, "git archive --output {source}.tar {COMMIT}").run()?;
    cmd!(sh, "tar -xf {source}.tar -C {source}").run()?;

    let packages = ["--package=detcd", "--package=detcdctl"];
    let build = cmd!(sh, "cargo build --locked {packages...} --manifest-path {source}/Cargo.toml");
    build.env("CARGO_TARGET_DIR", target_dir(sh)).env("CARGO_PROFILE_DEV_DEBUG", "false").run()?;
    Ok(target_dir(sh).join("debug"))
}

/// Builds the previous release's Debian package, with its own units and scripts. Returns the path.
pub(crate) fn package(sh: &Shell) -> Result<PathBuf> {
    cargo_deb(sh);
    build(sh)?;

    let file = work("old.deb");
    let target = target_dir(sh);
    let _source = sh.push_dir(source_dir());

    // The package includes license texts, which the release's own xtask collects.
    cmd!(sh, "cargo xtask licenses").env("CARGO_TARGET_DIR", &target).run()?;
    cmd!(sh, "cargo deb --package detcd --no-build --profile dev --fast --output {file}")
        .env("CARGO_TARGET_DIR", target)
        .run()?;
    Ok(file)
}

fn source_dir() -> PathBuf {
    work("old")
}

fn target_dir(sh: &Shell) -> PathBuf {
    sh.current_dir().join("target/old")
}
