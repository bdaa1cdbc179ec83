//! Prints a plan without the settings that have their default values.

use crate::Plan;

impl Plan {
    /// Like [`Plan::to_toml`], but omits each table and each line that the plan does not need.
    ///
    /// A default can depend on other lines: one weight resets the others to 0. Every
    /// omission is therefore verified by parsing.
    pub fn to_short_toml(&self) -> String {
        let full = self.to_toml();
        let tables = full.split("\n\n").map(|table| table.lines().collect());
        let mut tables: Vec<Vec<&str>> = tables.collect();
        let is_equivalent =
            |tables: &[Vec<&str>]| toml::from_str::<Plan>(&join(tables)).as_ref() == Ok(self);

        // Try to omit each table as a whole, and otherwise each of its lines except the header.
        for table in 0..tables.len() {
            let lines = std::mem::take(&mut tables[table]);
            if is_equivalent(&tables) {
                continue;
            }

            tables[table] = lines;
            for position in (0..tables[table].len()).rev() {
                let line = tables[table].remove(position);
                if line.starts_with('[') || !is_equivalent(&tables) {
                    tables[table].insert(position, line);
                }
            }
        }
        join(&tables)
    }
}

fn join(tables: &[Vec<&str>]) -> String {
    let tables = tables.iter().filter(|lines| !lines.is_empty());
    Vec::from_iter(tables.map(|lines| lines.join("\n") + "\n")).join("\n")
}

#[cfg(test)]
mod tests {
    use crate::Plan;
    use crate::options::Size;

    #[test]
    fn only_values_that_differ_from_the_defaults_are_printed() {
        let text = "seed = 7\n\n[options]\nmembers = 5\n\n\
                    [workload.weights]\nput = 6\n\n\
                    [[actions]]\nat_ms = 1\nfault = \"isolate\"\ntarget = \"m4\"\nfor_ms = 2\n";

        assert_eq!(Plan::from_toml(text).unwrap().to_short_toml(), text);
        assert_eq!(Plan::default().to_short_toml(), "");
    }

    #[test]
    fn short_form_describes_the_same_plan() {
        for seed in 0..5 {
            let plan = Plan::generate_sized(seed, None, Size::Small);
            assert_eq!(Plan::from_toml(&plan.to_short_toml()), Ok(plan));
        }
    }
}
