//! The stage that checks the dependencies against the RustSec advisory database.

use crate::Result;
use crate::tools::{self, require};
use std::path::Path;
use xshell::{Shell, cmd};

/// The environment variable with the path of a clone of the database, for a machine without
/// internet access.
const LOCAL_DATABASE: &str = "DETCD_ADVISORY_DB";
/// The URL under `db-urls` in `deny.toml`.
const DATABASE_URL: &str = "https://github.com/rustsec/advisory-db";
/// The database changes several times a week, and an old copy would pass a vulnerable release.
const AGE_DAYS_MAX: u32 = 30;

pub(crate) fn run(sh: &Shell) -> Result {
    tools::conda(sh, "cargo-deny", "cargo-deny");
    match sh.var_os(LOCAL_DATABASE) {
        Some(clone) => fetch_local(sh, Path::new(&clone))?,
        None => require(cmd!(sh, "cargo-deny fetch db")),
    }
    Ok(cmd!(sh, "cargo-deny --workspace check --disable-fetch advisories").run()?)
}

/// Fetches the database from a local clone. cargo-deny accepts only remote URLs, so git's
/// `insteadOf` setting redirects the URL.
fn fetch_local(sh: &Shell, clone: &Path) -> Result {
    let clone = clone.canonicalize().map_err(|error| format!("{LOCAL_DATABASE}: {error}"))?;
    let clone = clone.display().to_string();

    let since = format!("--since={AGE_DAYS_MAX}.days");
    let newest = cmd!(sh, "git -C {clone} log -1 {since} --format='%h of %cs'").read()?;
    if newest.is_empty() {
        return Err(format!("{clone} has no commit in the last {AGE_DAYS_MAX} days").into());
    }
    println!("using the advisory database at commit {newest}");

    let redirect = [
        ("GIT_CONFIG_COUNT", "1"),
        ("GIT_CONFIG_KEY_0", &format!("url.file://{clone}.insteadOf")),
        ("GIT_CONFIG_VALUE_0", DATABASE_URL),
    ];
    Ok(cmd!(sh, "cargo-deny fetch db").envs(redirect).run()?)
}
