//! Writes one comparison into the repository: a chart and a short table for the README, and the
//! whole table for `docs/performance.md`.

use crate::compare::{Loss, Measured, figure, full_table, measure};
use crate::options::{CompareOptions, PublishOptions};
use crate::secure::Security;
use crate::stats::{Report, median};
use std::fmt::Write;
use std::path::Path;
use std::process::Command;

const CHART: &str = "docs/benchmark.svg";
/// The generated part of a page lies between these lines.
const BEGIN: &str = "<!-- `load publish` writes from here -->\n";
const END: &str = "<!-- to here -->\n";
/// The groups of the chart, each with its label.
const BARS: [(&str, &str); 5] = [
    ("put-1", "Puts, 1 client"),
    ("put-1000", "Puts, 1,000 clients"),
    ("txn-1000", "Transactions, 1,000 clients"),
    ("range-1000-l", "Linearizable reads, 1,000 clients"),
    ("range-1000-s", "Serializable reads, 1,000 clients"),
];
/// The group of the short table: both get the same load.
const STEADY: &str = "put-rate-5000";
const COLOURS: [&str; 2] = ["#9aa4af", "#1f6feb"];

/// Measures, and then changes the pages. A run in which a request failed changes nothing.
pub(crate) async fn run(publish: &PublishOptions) -> Result<(), String> {
    let groups = BARS.iter().map(|(group, _)| *group).chain([STEADY]).map(str::to_string);
    let options = CompareOptions { groups: groups.collect(), ..publish.compare.clone() };
    if options.security != Security::None || !options.rtt.is_empty() || options.members != 3 {
        return Err("the README shows three members on loopback, without TLS".to_string());
    }
    let etcd = options.etcd.as_ref().expect("clap requires it");
    let names = [version(etcd, "etcd")?, version(&options.detcd, "detcd")?];
    let both = measure(&options).await?;
    for (measured, name) in both.iter().zip(&names) {
        for group in &options.groups {
            let reports = measured.reports.get(&group[..]).map_or(&[][..], Vec::as_slice);
            if reports.len() < options.rounds || reports.iter().any(|one| !one.errors.is_empty()) {
                return Err(format!("{group} has failed on {name}: repeat it on an idle machine"));
            }
        }
    }
    let cores = std::thread::available_parallelism().map_err(|error| error.to_string())?;
    let setting = format!(
        "Three members each of {} and {}, in turn, on one machine with {cores} cores that the\n\
         load generator shares. Values have 256 bytes. Figures are medians of {} rounds.\n",
        names[0], names[1], options.rounds
    );
    let short = short_table(&both, &names);
    let picture = format!("![Operations a second of etcd and detcd, in five workloads]({CHART})");
    let root = &publish.root;
    write(&root.join(CHART), &chart(&both, &names))?;
    replace(&root.join("README.md"), &format!("{picture}\n\n{short}\n{setting}"))?;
    replace(&root.join("docs/performance.md"), &format!("{setting}\n{}\n", full_table(&both)))?;
    println!("\n{short}\nwritten: {CHART}, README.md, docs/performance.md");
    Ok(())
}

/// The name and the version, such as `etcd 3.7.1`.
fn version(binary: &Path, name: &str) -> Result<String, String> {
    let output = Command::new(binary).arg("--version").output();
    let output = output.map_err(|error| format!("{}: {error}", binary.display()))?;
    let (text, label) = (String::from_utf8_lossy(&output.stdout), format!("{name} Version: "));
    let version = text.lines().find_map(|line| line.strip_prefix(&label)?.split(' ').next());
    Ok(format!("{name} {}", version.ok_or(format!("{} is no {name}", binary.display()))?))
}

fn middle(measured: &Measured, group: &str, pick: fn(&Report) -> f64) -> f64 {
    median(measured.reports[group].iter().map(pick).collect())
}

fn short_table(both: &[Measured; 2], names: &[String; 2]) -> String {
    let mut text = format!("| less is better | {} |\n|---|--:|--:|\n", names.join(" | "));
    let mut row = |title: &str, unit: &str, value: &dyn Fn(&Measured) -> f64| {
        let [theirs, ours] = both.each_ref().map(|one| figure(value(one)));
        writeln!(text, "| {title} | {theirs} {unit} | {ours} {unit} |").expect(STRING);
    };
    let steady = |pick| move |one: &Measured| middle(one, STEADY, pick);
    row("Latency at 5,000 puts a second, median", "ms", &steady(|run| run.percentiles_ms[0]));
    row("The same, 99th percentile", "ms", &steady(|run| run.percentiles_ms[2]));
    row("CPU time for 10,000 of these puts", "s", &steady(Report::server_cpu_per_10k));
    row("Peak memory of all three members", "MiB", &steady(|run| run.server_peak_mib));
    for (loss, title) in [(Loss::Killed, "is killed"), (Loss::Frozen, "freezes")] {
        let pause =
            |one: &Measured| median(one.failovers_ms.get(&loss).cloned().unwrap_or_default());
        row(&format!("Pause of writes when the leader {title}"), "ms", &pause);
    }
    text
}

const STRING: &str = "a string takes all";

/// Two bars for each group, all on one scale from zero. Sizes are pixels.
fn chart(both: &[Measured; 2], names: &[String; 2]) -> String {
    const LEFT: f64 = 250.0;
    const BAR_MAX: f64 = 440.0;
    let rates =
        BARS.map(|(group, _)| both.each_ref().map(|one| middle(one, group, Report::per_second)));
    let highest = rates.into_iter().flatten().fold(0.0, f64::max);
    let height = 56 + 52 * BARS.len();
    let mut svg = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='760' height='{height}' fill='#1f2328'\n \
         font-family='sans-serif' font-size='14'>\n\
         <rect width='760' height='{height}' rx='6' fill='white'/>\n\
         <text x='16' y='28' font-weight='bold'>Operations a second (more is better)</text>\n"
    );
    let mut bar = |x: f64, y: usize, width: f64, side: usize, label: &str| {
        let (colour, text_x, text_y) = (COLOURS[side], x + width + 6.0, y + 14);
        writeln!(svg, "<rect x='{x}' y='{y}' width='{width:.1}' height='18' fill='{colour}'/>")
            .and_then(|()| writeln!(svg, "<text x='{text_x:.1}' y='{text_y}'>{label}</text>"))
            .expect(STRING);
    };
    for (side, name) in names.iter().enumerate() {
        bar(480.0 + 130.0 * side as f64, 14, 18.0, side, name);
        for (row, rate) in rates.iter().map(|pair| pair[side]).enumerate() {
            let y = 52 + 52 * row + 20 * side;
            bar(LEFT, y, rate / highest * BAR_MAX, side, &format!("{rate:.0}"));
        }
    }
    for (row, (_, label)) in BARS.iter().enumerate() {
        writeln!(svg, "<text x='16' y='{}'>{label}</text>", 76 + 52 * row).expect(STRING);
    }
    svg + "</svg>\n"
}

/// Replaces the generated part of a page.
fn replace(page: &Path, text: &str) -> Result<(), String> {
    let old = std::fs::read_to_string(page).map_err(|e| format!("{}: {e}", page.display()))?;
    let parts =
        old.split_once(BEGIN).and_then(|(head, rest)| Some((head, rest.split_once(END)?.1)));
    let (head, tail) = parts.ok_or(format!("{} lacks the line {BEGIN}", page.display()))?;
    write(page, &format!("{head}{BEGIN}\n{text}\n{END}{tail}"))
}

fn write(path: &Path, text: &str) -> Result<(), String> {
    std::fs::write(path, text).map_err(|error| format!("{}: {error}", path.display()))
}
