//! Selects the seeds for `cargo test`, with overrides from madsim's environment variables.

use crate::sweep::Plans;
use sim_report::seeds::{self, InvalidVariable, requested};
use sim_report::sweep::Sweep;

/// The number of seeds that `cargo test` runs, from 0 on.
const DEFAULT_COUNT: u64 = 2_000;

/// The sweep of `cargo test`. `variable` looks up the environment, and `jobs` is `--jobs`.
///
/// As in madsim, `MADSIM_TEST_SEED` without `MADSIM_TEST_NUM` runs only that seed.
pub(crate) fn sweep(
    variable: &dyn Fn(&str) -> Option<String>,
    jobs: usize,
) -> Result<Sweep<'static>, InvalidVariable> {
    let (first, count) = requested(variable)?;
    let threads = seeds::jobs(variable)?;

    let default_count = if first.is_some() { 1 } else { DEFAULT_COUNT };
    let jobs = if jobs > 0 { jobs } else { threads };
    let count = count.unwrap_or(default_count);
    Ok(Sweep::new(first.unwrap_or(0), Some(count), jobs, Plans::default().subject()))
}

/// Whether the environment selects specific seeds, in which case the fixed tests are skipped.
pub(crate) fn are_selected(variable: &dyn Fn(&str) -> Option<String>) -> bool {
    let values = ["MADSIM_TEST_SEED", "MADSIM_TEST_NUM"].map(variable);
    values.iter().flatten().any(|value| !value.is_empty())
}

/// Whether a sweep has all default seeds. Only those are known to reach every coverage point.
pub(crate) fn must_reach_coverage(sweep: &Sweep) -> bool {
    sweep.first == 0 && sweep.seeds.is_some_and(|count| count >= DEFAULT_COUNT)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sweep in an environment such as `SEED=7 NUM=3`.
    fn sweep_with(environment: &str) -> Result<Sweep<'static>, InvalidVariable> {
        let variable = |name: &str| {
            let prefix = format!("{}=", name.strip_prefix("MADSIM_TEST_")?);
            environment.split(' ').find_map(|pair| pair.strip_prefix(&prefix)).map(String::from)
        };
        sweep(&variable, /* jobs */ 0)
    }

    #[test]
    fn env_vars_select_seeds_and_only_defaults_require_coverage() {
        for (environment, first, count, jobs, requires_coverage) in [
            ("", 0, 2_000, 0, true),
            ("SEED=42", 42, 1, 0, false),
            ("NUM=50 JOBS=3", 0, 50, 3, false),
            ("NUM=5000 SEED=", 0, 5_000, 0, true),
            ("SEED=9000 NUM=2000", 9_000, 2_000, 0, false),
        ] {
            let sweep = sweep_with(environment).unwrap();
            assert_eq!((sweep.first, sweep.seeds, sweep.jobs), (first, Some(count), jobs));
            assert_eq!(must_reach_coverage(&sweep), requires_coverage, "{environment}");
        }
    }

    #[test]
    fn invalid_env_values_are_rejected() {
        assert_eq!(sweep_with("SEED=abc").err().unwrap().name, "MADSIM_TEST_SEED");
        assert_eq!(sweep_with("NUM=0").err().unwrap().name, "MADSIM_TEST_NUM");
    }
}
