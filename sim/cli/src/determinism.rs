//! Checks that a seed always produces the same trace.

use crate::run;
use crate::sweep::Plans;
use anyhow::{Context, Result, bail};
use sim_plan::Plan;
use sim_report::files;
use std::path::Path;

/// Runs a plan twice, and checks that both traces are the same.
pub(crate) fn check_determinism(plan: &Plan) -> Result<()> {
    let first = run::run(plan, true);
    let second = run::run(plan, true);

    for (number, (expected, found)) in first.trace.iter().zip(&second.trace).enumerate() {
        if expected != found {
            bail!("seed {}: line {number} differs:\n{expected}{found}", plan.seed);
        }
    }
    if first.trace_hash != second.trace_hash || first.trace.len() != second.trace.len() {
        bail!("seed {}: the traces differ in length", plan.seed);
    }

    println!(
        "seed {}: both runs produced the same {} lines, hash {:016x}",
        plan.seed, first.trace_lines, first.trace_hash
    );
    Ok(())
}

/// Checks that the seeds in `file`, whose lines are `SEED = "HASH"`, still have these trace hashes.
/// With `REWRITE=1`, it updates the file instead of failing.
pub(crate) fn check_trace_hashes(file: &str) -> Result<()> {
    let text = files::read_to_string(Path::new(file))?;
    let known: toml::Table = text.parse().with_context(|| file.to_string())?;

    // The seeds run backwards and then forwards. This finds state that leaks between runs.
    let mut backwards = Vec::new();
    for seed in known.keys().rev() {
        backwards.push(trace_hash(file, seed)?);
    }

    let header = text.lines().take_while(|line| line.starts_with('#'));
    let mut rewritten: String = header.flat_map(|line| [line, "\n"]).collect();
    let mut mismatches = Vec::new();
    for ((seed, expected), found_before) in known.iter().zip(backwards.iter().rev()) {
        let found = trace_hash(file, seed)?;
        if found != *found_before {
            bail!(
                "seed {seed}: trace hash is {found}, but {found_before} when run in reverse order"
            );
        }
        if expected.as_str() != Some(found.as_str()) {
            mismatches.push(format!("seed {seed}: trace hash {found}, expected {expected}"));
        }
        rewritten.push_str(&format!("{seed} = \"{found}\"\n"));
    }

    if mismatches.is_empty() {
        println!("{} trace hashes match {file}", known.len());
        return Ok(());
    }
    if std::env::var_os("REWRITE").is_some() {
        return std::fs::write(file, rewritten).with_context(|| file.to_string());
    }
    bail!("{}\nif the change is intended, rerun with REWRITE=1", mismatches.join("\n"))
}

/// Runs a seed that is listed in `file`, and returns its trace hash in hexadecimal.
fn trace_hash(file: &str, seed: &str) -> Result<String> {
    let Ok(number) = seed.parse() else { bail!("{file}: {seed} is not a valid seed") };
    let outcome = run::run(&Plans::default().generate(number), false);
    Ok(format!("{:016x}", outcome.trace_hash))
}
