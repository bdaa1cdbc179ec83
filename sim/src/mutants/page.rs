//! Writes `docs/mutants.md` from the list of mutants and the findings.

use super::Mutant;
use super::findings::{Finding, Findings};
use super::seed_search::Verdict;
use std::fmt::Write;

const HEADER: &str = "\
# Mutants

`cargo sim mutants` puts known bugs back into the code, one at a time, and counts the seeds until
the [simulator](simulation.md) catches each. This page is generated from the
[mutants](../sim/mutants.toml) and their [results](../sim/mutants-found.toml). Rows were measured at
different commits; `cargo sim mutants ROW` measures one again.

- **Server:** seeds until a cluster catches it, and the guarantee if it is not the expected one. The
  limit is 2,000 seeds, or 500 if the Raft fuzzer catches it. A P0 row runs three blocks of 500.
- **Raft fuzzer:** the same for mutants of the Raft core, in up to 2,000 seeds.
- **No faults:** the same in 25 seeds without faults; empty if the mutant survives.

A failed assertion (NoPanic) or a run that never ends (Hang) does not count as caught by a checker.

| row | bug | seen in | breaks | server | Raft fuzzer | no faults |
|---|---|---|---|---|---|---|
";

/// The page.
pub(crate) fn page(mutants: &[Mutant], findings: &Findings) -> String {
    let judged: Vec<(&Mutant, &Finding)> =
        mutants.iter().filter_map(|m| Some((m, findings.of(&m.row)?))).collect();
    let mut out = HEADER.to_string();
    for (mutant, finding) in &judged {
        out.push_str(&row(mutant, finding));
    }
    out.push('\n');
    out.push_str(&summary(&judged));
    let names = |rows: Vec<&str>| rows.join(", ");
    let missed: Vec<&str> = judged
        .iter()
        .filter(|(_, finding)| !finding.is_caught_by_checker())
        .map(|(mutant, _)| mutant.row.as_str())
        .collect();
    if !missed.is_empty() {
        let missed = names(missed);
        writeln!(out, "\nNo checker catches: {missed}.").expect("a String takes everything");
    }
    let slow: Vec<&str> = judged
        .iter()
        .filter(|(mutant, finding)| {
            mutant.p0 && finding.is_caught_by_checker() && !finding.is_caught_within(500)
        })
        .map(|(mutant, _)| mutant.row.as_str())
        .collect();
    if !slow.is_empty() {
        let slow = names(slow);
        writeln!(out, "\nP0 rows that take more than 500 seeds: {slow}.").expect("see above");
    }
    let not_run: Vec<&str> = mutants
        .iter()
        .filter(|mutant| findings.of(&mutant.row).is_none())
        .map(|mutant| mutant.row.as_str())
        .collect();
    if !not_run.is_empty() {
        let not_run = names(not_run);
        writeln!(out, "\nNot run yet: {not_run}.").expect("a String takes everything");
    }
    out
}

fn summary(judged: &[(&Mutant, &Finding)]) -> String {
    let count = |what: &dyn Fn(&&(&Mutant, &Finding)) -> bool| judged.iter().filter(what).count();
    let caught = count(&|(_, finding)| finding.is_caught_by_checker());
    let percent = caught * 100 / judged.len().max(1);
    format!(
        "{} mutants were checked. Within 2,000 seeds a checker caught {caught} of them \
         ({percent} %); of the {} P0 rows, {} within 500. Without faults {} of them survived.\n",
        judged.len(),
        count(&|(mutant, _)| mutant.p0),
        count(&|(mutant, finding)| mutant.p0 && finding.is_caught_within(500)),
        count(&|(_, finding)| !finding.control.is_caught()),
    )
}

/// One line of the table.
pub(crate) fn row(mutant: &Mutant, finding: &Finding) -> String {
    let Mutant { row, what, source, guarantee: expected, .. } = mutant;
    let cell = |verdict: &Verdict| match verdict {
        Verdict::Caught { seeds, guarantee } if guarantee == expected => seeds.to_string(),
        Verdict::Caught { seeds, guarantee } => format!("{seeds} ({guarantee})"),
        Verdict::Survived { seeds: 0 } => String::new(),
        Verdict::Survived { seeds } => format!("not in {seeds}"),
    };
    let p0 = if mutant.p0 { " P0" } else { "" };
    let server = finding.blocks.iter().map(cell).collect::<Vec<_>>().join("; ");
    let raft = cell(&finding.cores);
    let control = if finding.control.is_caught() { cell(&finding.control) } else { String::new() };
    format!("| {row}{p0} | {what} | {source} | {expected} | {server} | {raft} | {control} |\n")
}
