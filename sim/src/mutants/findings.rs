//! The findings for each mutant. They are saved in a file, so that a single row can be checked
//! again.

use super::Mutant;
use super::seed_search::Verdict;
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::{Path, PathBuf};

const HEADER: &str = "\
# What `cargo sim mutants` found of each row of sim/mutants.toml; docs/mutants.md is made of it.
# Blocks: the whole server; cores: bare consensus cores; control: the whole server without faults.
";

/// The findings for one mutant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Finding {
    pub(crate) row: String,
    /// The results for the whole server, one for each block of seeds.
    #[serde(with = "lines")]
    pub(crate) blocks: Vec<Verdict>,
    /// The result for consensus cores alone.
    #[serde(with = "line")]
    pub(crate) cores: Verdict,
    #[serde(with = "line")]
    pub(crate) control: Verdict,
}

/// All findings, in the order of the list of mutants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Findings {
    #[serde(default)]
    pub(crate) finding: Vec<Finding>,
}

/// The file with the findings of a tree.
pub(crate) fn path(root: &Path) -> PathBuf {
    root.join("sim/mutants-found.toml")
}

impl Findings {
    /// Reads the file of a tree. A missing file counts as an empty one.
    pub(crate) fn read(root: &Path) -> Result<Findings, String> {
        let path = path(root);
        if !path.exists() {
            return Ok(Findings::default());
        }
        let failed = |e: String| format!("{}: {e}", path.display());
        let text = fs::read_to_string(&path).map_err(|e| failed(e.to_string()))?;
        toml::from_str(&text).map_err(|e| failed(e.to_string()))
    }

    /// Replaces the previous finding, and drops the findings of mutants that no longer exist.
    pub(crate) fn put(&mut self, mutants: &[Mutant], finding: Finding) {
        self.finding.retain(|old| old.row != finding.row);
        self.finding.push(finding);
        let place = |row: &str| mutants.iter().position(|mutant| mutant.row == row);
        self.finding.retain(|one| place(&one.row).is_some());
        self.finding.sort_by_key(|one| place(&one.row));
    }

    pub(crate) fn of(&self, row: &str) -> Option<&Finding> {
        self.finding.iter().find(|finding| finding.row == row)
    }

    pub(crate) fn write(&self, root: &Path) -> Result<(), String> {
        let text = toml::to_string(self).expect("findings consist of what TOML has");
        let path = path(root);
        fs::write(&path, HEADER.to_string() + &text).map_err(|e| format!("{}: {e}", path.display()))
    }
}

impl Finding {
    pub(crate) fn is_caught_by_server(&self) -> bool {
        self.blocks.iter().any(Verdict::is_by_checker)
    }

    pub(crate) fn is_caught_by_checker(&self) -> bool {
        self.is_caught_by_server() || self.cores.is_by_checker()
    }

    /// Whether a checker catches it within `limit` seeds: in most blocks of the whole server, or
    /// among consensus cores alone.
    pub(crate) fn is_caught_within(&self, limit: u64) -> bool {
        let in_time = |verdict: &&Verdict| {
            verdict.is_by_checker() && verdict.seeds().is_some_and(|seeds| seeds <= limit)
        };
        let blocks = self.blocks.iter().filter(in_time).count();
        blocks * 2 > self.blocks.len() || in_time(&&self.cores)
    }
}

mod line {
    use super::Verdict;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(verdict: &Verdict, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(verdict)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Verdict, D::Error> {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    }
}

mod lines {
    use super::Verdict;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(verdicts: &[Verdict], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(verdicts.iter().map(ToString::to_string))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Vec<Verdict>, D::Error> {
        let lines = Vec::<String>::deserialize(from)?;
        lines.iter().map(|line| line.parse().map_err(D::Error::custom)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caught(seeds: u64, guarantee: &str) -> Verdict {
        Verdict::Caught { seeds, guarantee: guarantee.into() }
    }

    fn finding(blocks: &[Verdict], cores: Verdict) -> Finding {
        let control = Verdict::Survived { seeds: 100 };
        Finding { row: "R1".into(), blocks: blocks.to_vec(), cores, control }
    }

    #[test]
    fn most_blocks_must_catch_a_mutant_in_time() {
        let survived = Verdict::Survived { seeds: 500 };
        let (early, late) = (caught(4, "Watch"), caught(300, "Liveness"));
        let two = finding(&[early.clone(), survived.clone(), late.clone()], survived.clone());
        let one = finding(&[survived.clone(), survived.clone(), late], survived.clone());
        assert!(two.is_caught_within(300) && !two.is_caught_within(299));
        assert!(!one.is_caught_within(500));
        let cores = finding(&[survived.clone(), survived], early);
        assert!(cores.is_caught_within(4));
    }

    #[test]
    fn an_assertion_is_told_from_a_checker() {
        let survived = Verdict::Survived { seeds: 500 };
        let by_checker =
            |name| finding(&[caught(4, name)], survived.clone()).is_caught_by_checker();
        assert_eq!(["Liveness", "NoPanic", "Hang"].map(by_checker), [true, false, false]);
    }

    #[test]
    fn findings_survive_their_file() {
        let one = finding(&[caught(4, "Watch")], Verdict::Survived { seeds: 7 });
        let all = Findings { finding: vec![one] };
        let text = HEADER.to_string() + &toml::to_string(&all).expect("it can be written");
        assert_eq!(toml::from_str(&text), Ok(all));
    }
}
