//! The `install` command, which copies this program so that nothing is built twice.

use anyhow::{Context, Result};
use std::path::PathBuf;
use std::{env, fs};

pub(super) fn execute(dir: Option<PathBuf>) -> Result<()> {
    let cargo_home = env::var_os("CARGO_HOME").map(PathBuf::from);
    let cargo_home = cargo_home.or_else(|| Some(env::home_dir()?.join(".cargo")));
    let dir = dir.or(cargo_home.map(|home| home.join("bin"))).context("specify a directory")?;
    let path = dir.join("detcd-sim");

    // A running program cannot be overwritten, but it can be replaced.
    let partial = path.with_extension("partial");
    fs::create_dir_all(&dir)
        .and_then(|()| fs::copy(env::current_exe()?, &partial))
        .and_then(|_| fs::rename(&partial, &path))
        .with_context(|| format!("cannot install {}", path.display()))?;

    println!("installed {}", path.display());
    if !env::split_paths(&env::var_os("PATH").unwrap_or_default()).any(|listed| listed == dir) {
        println!("note: {} is not in your PATH", dir.display());
    }
    Ok(())
}
