//! Loads soak test samples, charts them and checks them for growth.

use crate::report::chart::{self, Line, Panel};
use crate::report::{markdown_table, median};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::path::Path;

/// Member names, which prefix their metrics, as in `m0 disk MiB`.
pub(super) const MEMBERS: [&str; 3] = ["m0", "m1", "m2"];
/// How much a figure may grow from the third quarter to the fourth. Latency is noisier.
const RESOURCE_GROWTH_MAX: f64 = 1.10;
const P99_GROWTH_MAX: f64 = 1.25;

/// One line of the file, a JSON object. A figure that could not be measured is null.
type Figures = BTreeMap<String, Option<f64>>;

/// An aggregate over the samples of one quarter.
struct Statistic {
    name: &'static str,
    compute: fn(Vec<f64>) -> f64,
}

const MEAN: Statistic = Statistic { name: "mean", compute: mean };
const MEDIAN: Statistic = Statistic { name: "median", compute: median };
const WORST: Statistic = Statistic { name: "worst", compute: largest };

/// One figure in the third and in the fourth quarter of a run.
struct Trend {
    name: String,
    third: f64,
    fourth: f64,
    /// Without a limit, the figure is only shown.
    growth_max: Option<f64>,
}

/// All samples of a run, in order.
pub(super) struct Samples(Vec<Figures>);

impl Samples {
    /// Fails unless the file has a sample for each quarter.
    pub(super) fn read(path: &Path) -> Result<Samples> {
        let text = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
        let all: Vec<Figures> = text.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
        ensure!(all.len() >= 4, "{} has fewer than four samples", path.display());
        Ok(Samples(all))
    }

    /// Draws memory, disk, open files and latency over time, as SVG.
    pub(super) fn chart(&self) -> Result<String> {
        let latency = Panel {
            title: "p99 latency, ms".to_string(),
            x_label: "minutes".to_string(),
            is_logarithmic: true,
            lines: vec![self.line("writes", "p99 ms"), self.line("disk probe", "probe p99 ms")],
        };
        let panels = [
            self.panel("Memory (RSS), MiB", "memory MiB"),
            self.panel("Disk, MiB", "disk MiB"),
            self.panel("Open files", "open files"),
            latency,
        ];

        let rate = mean(self.series("writes/s"));
        chart::lines(&format!("Three members under churn, {rate:.0} writes per second"), &panels)
    }

    /// Compares the third and fourth quarters. Fails if a metric grew too much, a client saw an
    /// error, or part of the workload did not run.
    pub(super) fn check_growth(&self) -> Result<()> {
        let mut faults = Vec::new();
        let mut table = markdown_table("figure | third quarter | fourth quarter | ratio | verdict");
        for Trend { name, third, fourth, growth_max } in self.trends() {
            let ratio = fourth / third;
            let verdict = match growth_max {
                None => String::new(),
                Some(limit) if ratio <= limit => format!("within {limit:.2}"),
                Some(limit) => {
                    faults.push(format!("{name} is not flat"));
                    format!("ABOVE {limit:.2}")
                }
            };

            table.add_row([
                name,
                format!("{third:.2}"),
                format!("{fourth:.2}"),
                format!("{ratio:.2}"),
                verdict,
            ]);
        }
        println!("\n{table}\n\nIn {:.1} minutes:", largest(self.series("seconds")) / 60.0);

        for name in ["events", "reconnects", "leases", "logins", "pages", "compactions"] {
            println!("  {} {name}", self.series(name).iter().sum::<f64>());
            if largest(self.last_quarters(name).concat()) == 0.0 {
                faults.push(format!("no {name} in the second half"));
            }
        }

        let errors: f64 = self.series("errors").iter().sum();
        if errors != 0.0 {
            faults.push(format!("{errors} errors"));
        }

        ensure!(faults.is_empty(), "FAILED: {}", faults.join("; "));
        println!("PASSED: the second half is flat, and no call or check has failed");
        Ok(())
    }

    /// The rows of the table.
    fn trends(&self) -> Vec<Trend> {
        let mut trends = Vec::new();
        for resource in ["memory MiB", "disk MiB", "open files"] {
            for member in MEMBERS {
                let name = format!("{member} {resource}");
                trends.push(self.trend(&name, MEAN, Some(RESOURCE_GROWTH_MAX)));
            }
        }

        for (name, growth_max) in [("p99 ms", Some(P99_GROWTH_MAX)), ("probe p99 ms", None)] {
            trends.push(self.trend(name, MEDIAN, growth_max));
            trends.push(self.trend(name, WORST, None));
        }

        for name in ["writes/s", "keys", "server cores", "other cores"] {
            trends.push(self.trend(name, MEAN, None));
        }
        trends
    }

    fn trend(&self, name: &str, statistic: Statistic, growth_max: Option<f64>) -> Trend {
        let [third, fourth] = self.last_quarters(name).map(statistic.compute);
        Trend { name: format!("{name}, {}", statistic.name), third, fourth, growth_max }
    }

    fn panel(&self, title: &str, resource: &str) -> Panel {
        Panel {
            title: title.to_string(),
            x_label: "minutes".to_string(),
            is_logarithmic: false,
            lines: MEMBERS.map(|member| self.line(member, &format!("{member} {resource}"))).into(),
        }
    }

    fn line(&self, label: &str, name: &str) -> Line {
        let minutes = self.series("seconds").into_iter().map(|seconds| seconds / 60.0);
        let points = minutes.zip(self.series(name)).filter(|(_, value)| value.is_finite());
        Line { label: label.to_string(), points: points.collect() }
    }

    fn last_quarters(&self, name: &str) -> [Vec<f64>; 2] {
        let mut values = self.series(name);
        let fourth = values.split_off(self.0.len() * 3 / 4);
        let third = values.split_off(self.0.len() / 2);
        [third, fourth]
    }

    fn series(&self, name: &str) -> Vec<f64> {
        let values = self.0.iter().map(|figures| figures.get(name).copied().flatten());
        values.map(|value| value.unwrap_or(f64::NAN)).collect()
    }
}

fn mean(values: Vec<f64>) -> f64 {
    let count = values.len() as f64;
    values.into_iter().sum::<f64>() / count
}

fn largest(values: Vec<f64>) -> f64 {
    values.into_iter().fold(0.0, f64::max)
}
