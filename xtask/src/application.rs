//! Tests the example services, which are not part of the workspace.

use crate::Result;
use crate::tools::{self, work};
use xshell::{Shell, cmd};

const PATH_DEPENDENCY: &str = r#"path = "../../sim/scenario""#;

/// Tests `examples/election` as a user's crate: with a fresh lockfile, and with the simulator from
/// a git URL. For these few seeds, the tutorial's optimized build would not pay off.
pub(crate) fn run(sh: &Shell) -> Result {
    tools::conda(sh, "protoc", "libprotobuf");
    cmd!(sh, "cargo fmt --manifest-path=examples/election/Cargo.toml -- --check").run()?;

    // Cargo cannot fetch from a shallow clone, so the files get a repository of their own.
    let repository = work("detcd.git");
    cmd!(sh, "git init --quiet --bare {repository}").run()?;
    let git = || cmd!(sh, "git --git-dir={repository} --work-tree=.");
    git().args(["add", "--all"]).run()?;
    git()
        .args(["-c", "user.name=ci", "-c", "user.email=", "commit", "--quiet", "-m", "."])
        .run()?;

    let user_crate = work("election");
    cmd!(sh, "git clone --quiet {repository} {user_crate}.clone").run()?;
    cmd!(sh, "cp -R {user_crate}.clone/examples/election {user_crate}").run()?;
    let _inside = sh.push_dir(&user_crate);
    let url = format!(r#"git = "file://{}""#, repository.display());
    sh.write_file("Cargo.toml", sh.read_file("Cargo.toml")?.replace(PATH_DEPENDENCY, &url))?;

    let _flags = sh.push_env("RUSTFLAGS", "--cfg madsim");
    let _target = sh.push_env("CARGO_TARGET_DIR", user_crate.join("target"));
    let _shrinking = sh.push_env("DETCD_SCENARIO_SHRINK_SECONDS", "20");
    let test = || cmd!(sh, "cargo test").env("MADSIM_TEST_NUM", "6");
    test().args(["--", "--skip", "buggy"]).run()?;

    let hang = cmd!(sh, "cargo test --test channel watchdog -- --ignored").ignore_status();
    let hang = hang.env("DETCD_SCENARIO_WATCHDOG_SECONDS", "1").read_stderr()?;
    if !hang.contains("repeat: MADSIM_TEST_SEED=0") {
        return Err(format!("the watchdog has not named the seed:\n{hang}").into());
    }

    // The buggy version must fail, and the report's command must repeat that failure.
    let report = test().arg("buggy").ignore_status().read()?;
    let field = |name: &str| {
        let value = report.lines().find_map(|line| line.trim_start().strip_prefix(name));
        value.ok_or_else(|| format!("the report has no `{name}`:\n{report}"))
    };
    let (repeat, violation) = (field("repeat: ")?, field("Assertion at ")?);
    let repeated = cmd!(sh, "sh -c {repeat}").ignore_status().read()?;
    if !violation.contains("split brain") || !repeated.contains(violation) {
        return Err(format!("`{repeat}` does not repeat a split brain:\n{repeated}").into());
    }

    let timeline = std::path::Path::new(field("timeline: ")?);
    if !timeline.starts_with(user_crate.join("target")) || !sh.read_file(timeline)?.contains("bob")
    {
        return Err(format!("{} is misplaced, or lacks the application", timeline.display()).into());
    }
    Ok(cmd!(sh, "cargo clippy --all-targets -- -D warnings").run()?)
}

/// Checks that service tests are sharp, raise no false alarm, and fail as in production.
pub(crate) fn services(sh: &Shell) -> Result {
    tools::conda(sh, "protoc", "libprotobuf");
    cmd!(sh, "cargo build --bin detcd").run()?;
    let server = sh.current_dir().join("target/debug/detcd");

    let _target = sh.push_env("CARGO_TARGET_DIR", work("services"));
    let election = "--manifest-path=examples/election/Cargo.toml";
    cmd!(sh, "cargo test {election} --test failover -- --ignored").env("SERVER", server).run()?;

    let _flags = sh.push_env("RUSTFLAGS", "--cfg madsim");
    let queue = "--manifest-path=examples/work-queue/Cargo.toml";
    for (manifest, filter, seeds) in [
        (election, "simulated_channel", "20"),
        (election, "fixed_election", "200"),
        (queue, "bug_", "20"),
        (queue, "correct_version", "200"),
    ] {
        let test = cmd!(sh, "cargo test {manifest} --profile sim {filter}");
        test.env("MADSIM_TEST_NUM", seeds).run()?;
    }
    cmd!(sh, "cargo fmt {queue} -- --check").run()?;
    Ok(cmd!(sh, "cargo clippy {queue} --all-targets -- -D warnings").run()?)
}
