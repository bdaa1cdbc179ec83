//! Measures which lines of the server the simulator's part of `cargo test` and the Raft fuzzer run.
//!
//! It prints a share for each crate, and writes the lines that never ran to [`MISSED`].

use crate::Result;
use crate::tools::{require, work};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use xshell::{Shell, cmd};

const MISSED: &str = "target/lines-never-run.txt";
const SIMULATOR: &str = "target/sim/simulated/sim";

/// The measured crates, each with the percentage below which the stage fails.
const CRATES: [(&str, f64); 4] =
    [("src/raft", 95.0), ("src/state", 95.0), ("src/storage", 90.0), ("src/server", 90.0)];

/// The files that `docs/internals/simulation.md` declares as not simulated.
const NOT_SIMULATED: [&str; 4] = [
    // The import of etcd's data directories.
    "src/storage/src/backup/etcd_wal.rs",
    "src/server/src/startup/adopt.rs",
    "src/server/src/startup/etcd_leftovers.rs",
    "src/server/src/startup/import_advice.rs",
];

/// For each file, whether each of its lines with code has run.
type Lines = BTreeMap<PathBuf, Vec<(usize, bool)>>;

pub(crate) fn run(sh: &Shell) -> Result {
    let llvm = llvm_tools(sh)?;
    let counts = sh.create_dir(work("counts"))?;
    sh.set_var("LLVM_PROFILE_FILE", counts.join("%p.profraw"));

    // Only our own crates get counters, so the dependencies of `cargo sim` are used again.
    let wrapper = sh.current_dir().join("target/instrument-coverage.sh");
    sh.write_file(&wrapper, "#!/bin/sh\nexec \"$@\" -C instrument-coverage\n")?;
    cmd!(sh, "chmod +x {wrapper}").run()?;
    cmd!(sh, "cargo sim test").env("RUSTC_WORKSPACE_WRAPPER", wrapper).run()?;

    let profile = work("profile");
    cmd!(sh, "{llvm}/llvm-profdata merge {counts} --output {profile}").run()?;
    let export = cmd!(sh, "{llvm}/llvm-cov export {SIMULATOR} --instr-profile {profile}");
    let lcov = export.args(["--format=lcov", "--skip-functions"]).read()?;
    report(sh, &parse(&lcov, &sh.current_dir()))
}

/// Fetches the tools of the compiler's version of LLVM, and returns their directory.
fn llvm_tools(sh: &Shell) -> Result<PathBuf> {
    let compiler = cmd!(sh, "rustc --version --verbose").read()?;
    let (_, version) = compiler.split_once("LLVM version: ").ok_or("rustc names no LLVM")?;
    let major = version.split('.').next().unwrap_or_default();

    let dir = work("llvm");
    require(cmd!(sh, "micromamba create -q -y -p {dir} -c conda-forge llvm-tools={major}"));
    Ok(dir.join("bin"))
}

/// Reads the format of lcov: `SF:PATH` begins a file, and `DA:LINE,COUNT` is one of its lines.
fn parse(lcov: &str, root: &Path) -> Lines {
    let mut lines = Lines::new();
    let mut file = Path::new("");
    for record in lcov.lines() {
        if let Some(path) = record.strip_prefix("SF:").map(Path::new) {
            file = path.strip_prefix(root).unwrap_or(path);
        }
        if let Some((number, count)) = record.strip_prefix("DA:").and_then(|it| it.split_once(','))
            && let Ok(number) = number.parse()
        {
            lines.entry(file.to_path_buf()).or_default().push((number, count != "0"));
        }
    }

    lines.retain(|path, _| !NOT_SIMULATED.iter().any(|other| path == Path::new(other)));
    lines
}

fn report(sh: &Shell, lines: &Lines) -> Result {
    let mut missed_text = String::new();
    let mut is_enough = true;
    for (dir, percent_min) in CRATES {
        let mut total = 0;
        let mut missed = 0;
        for (path, lines) in lines.iter().filter(|(path, _)| path.starts_with(dir)) {
            let source = sh.read_file(path)?;
            let source: Vec<&str> = source.lines().collect();

            total += lines.len();
            for (number, _) in lines.iter().filter(|(_, has_run)| !has_run) {
                missed += 1;
                missed_text += &format!("{}:{number}: {}\n", path.display(), source[number - 1]);
            }
        }

        let percent = 100.0 * (total - missed) as f64 / total as f64;
        println!("{dir:12} {percent:5.1} % of {total} lines; at least {percent_min} % must run");
        is_enough &= percent >= percent_min;
    }

    sh.write_file(MISSED, missed_text)?;
    println!("{MISSED} lists the others");
    if is_enough { Ok(()) } else { Err("too few lines have run".into()) }
}
