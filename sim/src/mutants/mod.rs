//! Puts known bugs back ("mutants") and measures how many seeds it takes to catch each.
//!
//! It copies the tree, makes the edits of all mutants behind one switch, builds the copy once, and
//! runs seeds with one mutant at a time: on the whole server, and on consensus cores alone. The
//! switch exists only in the copy. A failed assertion near the mutant does not count as caught by a
//! checker.

pub(crate) mod cpu_time;
pub(crate) mod findings;
pub(crate) mod page;
pub(crate) mod runner;
pub(crate) mod seed_search;

use serde::Deserialize;

/// The placeholder for the switch in an edit.
const SWITCH: &str = "{on}";

/// One known bug, as `sim/mutants.toml` describes it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Mutant {
    /// The row of the list of known bugs.
    pub(crate) row: String,
    pub(crate) what: String,
    /// Where the bug was seen.
    pub(crate) source: String,
    /// The guarantee that it breaks.
    pub(crate) guarantee: String,
    /// Must be caught within 500 seeds.
    #[serde(default)]
    pub(crate) p0: bool,
    pub(crate) edits: Vec<Edit>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Edit {
    pub(crate) file: String,
    pub(crate) find: String,
    /// The new text. `{on}` in it is true if the mutant is active.
    pub(crate) replace: String,
}

#[derive(Deserialize)]
struct Mutants {
    mutant: Vec<Mutant>,
}

/// Reads the list.
pub(crate) fn parse(text: &str) -> Result<Vec<Mutant>, String> {
    let mutants: Mutants = toml::from_str(text).map_err(|e| e.to_string())?;
    Ok(mutants.mutant)
}

/// Makes one edit of a mutant in a source file.
pub(crate) fn edit(source: &str, mutant: &Mutant, edit: &Edit) -> Result<String, String> {
    let found = source.matches(&edit.find).count();
    if found != 1 {
        let (row, file) = (&mutant.row, &edit.file);
        return Err(format!("{row}: the text to replace occurs {found} times in {file}"));
    }
    let switch = format!("crate::mutant::on({:?})", mutant.row);
    Ok(source.replacen(&edit.find, &edit.replace.replace(SWITCH, &switch), 1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::path::Path;

    /// Every edit must find its text exactly once in the tree, so that the list stays usable.
    #[test]
    fn the_edits_fit_the_tree() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let text = fs::read_to_string(root.join("sim/mutants.toml")).expect("the list is there");
        let mutants = parse(&text).expect("the list can be read");
        assert!(mutants.len() >= 7);
        let mut sources = std::collections::BTreeMap::new();
        for mutant in &mutants {
            let switched = mutant.edits.iter().any(|one| one.replace.contains(SWITCH));
            assert!(switched, "{}: no switch", mutant.row);
            for one in &mutant.edits {
                let source = sources.entry(one.file.clone()).or_insert_with(|| {
                    fs::read_to_string(root.join(&one.file)).expect("an edited file exists")
                });
                *source = edit(source, mutant, one).expect("the edit fits");
            }
        }
    }
}
