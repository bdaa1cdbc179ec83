//! Suggests corrections for misspelled names in plan files.

/// The minimum Jaro similarity of a suggestion, on a scale from 0 to 1.
const SIMILARITY_MIN: f64 = 0.8;

/// Returns the candidate that most resembles `name`, or `None` if no candidate is close.
pub fn closest<'a>(name: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    candidates
        .map(|candidate| (similarity(name, candidate), candidate))
        .filter(|(score, _)| *score >= SIMILARITY_MIN)
        .max_by(|left, right| left.0.total_cmp(&right.0))
        .map(|(_, candidate)| candidate)
}

/// Also tries the reverse word order, so that `stall-fsync` matches `fsync-stall`.
fn similarity(name: &str, candidate: &str) -> f64 {
    let reversed = name.rsplit('-').collect::<Vec<_>>().join("-");
    strsim::jaro(name, candidate).max(strsim::jaro(&reversed, candidate))
}

/// Formats a parse error, replacing serde's list of all valid names with the closest one.
pub(crate) fn with_suggestion(error: &toml::de::Error) -> String {
    let text = error.to_string();

    // serde exposes the names only in its message: "unknown variant `x`, expected one of `a`, ...".
    if let Some((problem, expected)) = error.message().split_once(", expected ")
        && problem.starts_with("unknown ")
        && let Some(name) = quoted(problem).next()
        && let Some(suggestion) = closest(name, quoted(expected))
    {
        return text.replace(error.message(), &format!("{problem}; did you mean `{suggestion}`?"));
    }
    text
}

/// The parts of `text` between backticks.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

#[cfg(test)]
mod tests {
    use crate::{InvalidPlan, Plan};

    fn parse_action(fields: &str) -> Result<Plan, InvalidPlan> {
        Plan::from_toml(&format!("actions = [{{ at_ms = 1, for_ms = 1, {fields} }}]"))
    }

    #[test]
    fn common_fault_names_and_member_names_are_accepted() {
        for (fields, class) in [
            ("fault = 'partition'", "isolate"),
            ("fault = 'crash'", "power-cut"),
            ("fault = 'slow-fsync', from_ms = 1, to_ms = 2", "fsync-slow"),
            ("fault = 'clock-skew', per_mille = 1500", "clock-rate"),
        ] {
            let by_name = parse_action(&format!("{fields}, target = 'm1'")).unwrap();
            let by_number = parse_action(&format!("{fields}, target.member = 1")).unwrap();

            assert_eq!(by_name.actions[0].fault.class(), class);
            assert_eq!(by_name, by_number);
        }
    }

    #[test]
    fn errors_suggest_the_closest_name() {
        for (fields, expected) in [
            ("fault = 'partiton'", "did you mean `partition`?"),
            ("fault = 'stall-fsync'", "did you mean `fsync-stall`?"),
            ("fault = 'pause', target = 'leeder'", "did you mean `leader`?"),
            ("fault = 'pause', traget = 'm1'", "did you mean `target`?"),
            ("fault = 'pause', target = 'm3'", "must be from 0 to 2"),
            ("fault = 'xyz'", "expected one of"),
        ] {
            let error = parse_action(fields).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
