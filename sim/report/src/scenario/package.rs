//! The package of the running test, which decides how to repeat it and where its files go.

use super::settings::{FAULTS_VARIABLE, format_faults};
use crate::page::PAGES;
use crate::sweep::Origin;
use anyhow::{Context, Result};
use std::env;
use std::path::{Path, PathBuf};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Package {
    /// detcd's own scenarios, which `cargo sim scenario` runs.
    Scenarios,
    /// Any other crate, including the examples in detcd's source tree.
    User,
}

impl Package {
    /// The package that has `file`, a path as the compiler reports it.
    pub(super) fn of(file: &str) -> Package {
        let is_ours = file.starts_with("tests/scenarios/src/") && source_root().join(file).exists();
        if is_ours { Package::Scenarios } else { Package::User }
    }

    /// Identifies the test `name` with these random faults, and says how to repeat a seed of it.
    pub(super) fn origin(self, name: &str, faults: Option<&[usize]>) -> Result<Origin> {
        let (repeat, filters) = match self {
            Package::Scenarios => {
                let alias = if is_dev_build()? { "sim-dev" } else { "sim" };
                (format!("cargo {alias} scenario {name} --seed {{seed}} --trace"), String::new())
            }
            Package::User => (cargo_test()?, format!("-- --exact {name} --include-ignored")),
        };
        let repeat = match faults {
            Some(faults) => format!("{FAULTS_VARIABLE}={} {repeat}", format_faults(faults)),
            None => repeat,
        };

        // Only a checksum of the program identifies a user's build.
        let package = env::var("CARGO_PKG_NAME").unwrap_or_else(|_| "test".into());
        Ok(Origin { build: format!("{package}+unknown"), filters, repeat })
    }

    /// The directory for timelines and traces.
    pub(super) fn pages_dir(self) -> Result<PathBuf> {
        match self {
            Package::Scenarios => Ok(source_root().join(PAGES)),
            Package::User => {
                let profile_dir = profile_dir()?.context("the test has no target directory")?;
                Ok(profile_dir.with_file_name("timelines"))
            }
        }
    }
}

/// The command that runs the tests of the current package with one seed.
fn cargo_test() -> Result<String> {
    // Without RUSTFLAGS, the user's Cargo configuration has set `--cfg madsim`.
    let mut command = "MADSIM_TEST_SEED={seed}".to_string();
    if let Ok(flags) = env::var("RUSTFLAGS") {
        command += &format!(" RUSTFLAGS='{}'", flags.replace('\'', r"'\''"));
    }
    command += " cargo test";
    if let Ok(package) = env::var("CARGO_PKG_NAME") {
        command += &format!(" -p {package}");
    }

    if let Some(profile) = profile_dir()?.as_deref().and_then(Path::file_name)
        && profile != "debug"
    {
        command += &format!(" --profile {}", profile.display());
    }
    Ok(command)
}

/// Whether `cargo sim-dev` built this program or test.
pub fn is_dev_build() -> Result<bool> {
    Ok(profile_dir()?.is_some_and(|dir| dir.ends_with("debug")))
}

/// The directory `TARGET/PROFILE` in which Cargo built this program, unless it has been copied.
/// Cargo does not specify how deep a test is in that directory, but keeps its lock file there.
fn profile_dir() -> Result<Option<PathBuf>> {
    let program = env::current_exe()?;
    Ok(program.ancestors().find(|dir| dir.join(".cargo-build-lock").exists()).map(Path::to_owned))
}

pub fn source_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this is sim/report").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn example_in_the_source_tree_is_a_users_package() {
        assert_eq!(Package::of("tests/scenarios/src/applications.rs"), Package::Scenarios);
        assert_eq!(Package::of("tests/simulation.rs"), Package::User);
    }
}
