//! Lists the code that no simulated run reaches, for `cargo sim mutants unreached`.

use super::site::Site;
use super::{MARK_FALSE, MARK_TRUE};
use std::collections::BTreeMap;
use std::fmt;

/// How a set of runs has reached some sites. It displays as one line for each site that was never
/// reached and each condition that had only one outcome, followed by the reached share per crate.
pub(super) struct Reach {
    /// Each site with the union of its marks.
    sites: Vec<(Site, u8)>,
}

/// How many sites were reached, and how many there are.
#[derive(Default)]
struct Share {
    reached: usize,
    total: usize,
}

impl Reach {
    /// `runs` has the marks of each run, indexed by site number.
    pub(super) fn new<'a>(sites: Vec<Site>, runs: impl Iterator<Item = &'a [u8]>) -> Reach {
        let mut sites: Vec<(Site, u8)> = sites.into_iter().map(|site| (site, 0)).collect();
        for run in runs {
            for (site, marks) in &mut sites {
                *marks |= run[site.number];
            }
        }
        Reach { sites }
    }
}

impl fmt::Display for Reach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut crates: BTreeMap<&str, Share> = BTreeMap::new();
        let mut all = Share::default();
        for (site, marks) in &self.sites {
            if let Some(gap) = gap(site, *marks) {
                writeln!(f, "{site}: {gap}")?;
            }

            // A place looks like `src/raft/src/log.rs:280`.
            let name = site.place.split('/').nth(1).unwrap_or(site.place);
            for share in [crates.entry(name).or_default(), &mut all] {
                share.reached += usize::from(*marks != 0);
                share.total += 1;
            }
        }

        writeln!(f, "reached sites:")?;
        for (name, Share { reached, total }) in crates.into_iter().chain([("total", all)]) {
            let percent = 100.0 * reached as f64 / total.max(1) as f64;
            writeln!(f, "{name:8} {reached:5} of {total:5} {percent:5.1}%")?;
        }
        Ok(())
    }
}

/// What the runs have missed at a site, if anything.
fn gap(site: &Site, marks: u8) -> Option<&'static str> {
    match (site.kind, marks) {
        (_, 0) => Some("never reached"),
        ("flip", MARK_TRUE) => Some("always true"),
        ("flip", MARK_FALSE) => Some("always false"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_of_all_runs_are_combined_and_counted_per_crate() {
        // Site 1 is left out, as with `--exclude`.
        let sites = [
            (0, "src/raft/src/a.rs:1\tflip\tboth"),
            (2, "src/raft/src/a.rs:2\tflip\tyes"),
            (3, "src/raft/src/a.rs:3\tdrop\tdead();"),
            (4, "src/client/src/b.rs:1\tflip\tno"),
            (5, "src/client/src/b.rs:2\tdrop\tlive();"),
        ];
        let sites = sites.map(|(number, line)| Site::parse(number, line).unwrap());
        let runs: [&[u8]; 2] = [
            &[MARK_TRUE, 0, MARK_TRUE, 0, 0, MARK_TRUE],
            &[MARK_FALSE, MARK_TRUE, 0, 0, MARK_FALSE, 0],
        ];

        let report = Reach::new(sites.into(), runs.into_iter()).to_string();
        let expected = [
            "src/raft/src/a.rs:2 flip `yes`: always true",
            "src/raft/src/a.rs:3 drop `dead();`: never reached",
            "src/client/src/b.rs:1 flip `no`: always false",
            "reached sites:",
            "client       2 of     2 100.0%",
            "raft         2 of     3  66.7%",
            "total        4 of     5  80.0%",
        ];
        assert_eq!(Vec::from_iter(report.lines()), expected);
    }
}
