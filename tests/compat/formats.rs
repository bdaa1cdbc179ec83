//! Runs every command of etcdctl in every output format, with etcdctl and with detcdctl, on etcd
//! and on detcd. All four outputs must be equal, but for ids and times.
//!
//! The outcome is compared with the table in `docs/reference/compatibility.md`, which has a column
//! for each version of etcdctl. `REWRITE=1` rewrites the column.

use crate::settings::{tool, value};
use crate::{script, text};
use harness::Cluster;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

const FORMATS: [&str; 5] = ["simple", "table", "json", "fields", "protobuf"];
const PAGE: &str = "docs/reference/compatibility.md";
/// The first line of the table.
const HEAD: &str = "| command | ";
/// These commands only contain others.
const GROUPS: [&str; 9] =
    ["lease", "member", "endpoint", "alarm", "snapshot", "user", "role", "auth", "downgrade"];

/// For each command, in the order of the script, the formats whose outputs differ.
type Outcome = Vec<(String, BTreeSet<&'static str>)>;

pub(crate) fn run() -> Result<(), String> {
    let (etcd, etcdctl) = (tool("DETCD_ETCD")?, tool("DETCD_ETCDCTL")?);
    let outcome = compare(&etcd, &etcdctl, value("DETCD_VERBOSE", false))?;
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(PAGE);
    let page = std::fs::read_to_string(&path).map_err(text)?;
    let updated = with_column(&page, &version(&etcdctl)?, &outcome)?;
    if std::env::var_os("REWRITE").is_some() {
        std::fs::write(&path, updated).map_err(text)?;
    } else if let Some((old, new)) = page.lines().zip(updated.lines()).find(|(a, b)| a != b) {
        return Err(format!("{PAGE} has\n{old}\nbut it should have\n{new}"));
    }
    Ok(())
}

/// Runs the script four times in each format.
fn compare(etcd: &Path, etcdctl: &Path, is_verbose: bool) -> Result<Outcome, String> {
    let detcd = Path::new(env!("CARGO_BIN_EXE_detcd"));
    let detcdctl = Path::new(harness::binary("detcdctl"));
    let addresses = Cluster::prepare(detcd, 1, &[]).map_err(text)?.addresses();
    let mut runs = Vec::new();
    for (server, client) in [(etcd, etcdctl), (detcd, etcdctl), (etcd, detcdctl), (detcd, detcdctl)]
    {
        let transcripts = FORMATS.into_iter().map(|format| {
            // At the same addresses, members have the same ids.
            let cluster = Cluster::start_like(server, &addresses);
            let cluster = cluster.map_err(|error| format!("{}: {error}", server.display()))?;
            transcript(&cluster, client, format)
        });
        runs.push(transcripts.collect::<Result<Vec<String>, String>>()?);
    }
    let mut outcome = Outcome::new();
    for (number, format) in FORMATS.into_iter().enumerate() {
        let blocks: Vec<Vec<&str>> =
            runs.iter().map(|run| run[number].split("\n> ").collect()).collect();
        for (at, block) in blocks[0].iter().enumerate() {
            let name = name(block.lines().next().unwrap_or_default());
            let row = match outcome.iter().position(|(known, _)| *known == name) {
                Some(row) => row,
                None => {
                    outcome.push((name, BTreeSet::new()));
                    outcome.len() - 1
                }
            };
            let others: Vec<&str> = blocks[1..].iter().map(|run| run[at]).collect();
            if others.iter().any(|other| other != block) {
                outcome[row].1.insert(format);
                if is_verbose {
                    println!("---- {format}\n{block}\n== detcd, etcdctl\n{}", others[0]);
                    println!("== etcd, detcdctl\n{}\n== detcd, detcdctl\n{}", others[1], others[2]);
                }
            }
        }
    }
    Ok(outcome)
}

/// The output of a client for the whole script, on a fresh member.
fn transcript(cluster: &Cluster, etcdctl: &Path, format: &str) -> Result<String, String> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat/testdata/formats.txt");
    let dir = &harness::scratch_dir("formats").map_err(text)?;
    let endpoints = &cluster.endpoints().remove(0);
    let client = script::Client { etcdctl, endpoints, format, dir };
    let transcript = script::run(&script, client, "run");
    std::fs::remove_dir_all(dir).map_err(text)?;
    transcript
}

/// The command of a line in the script, without marks, options and arguments.
fn name(line: &str) -> String {
    let words: Vec<&str> = line.trim_start_matches(['>', '~', '*', ' ']).split(' ').collect();
    let skipped = match words[0] {
        "=" | "&" => 2,
        "@" => 3,
        // The only command in the background is a watch.
        "stop" => return "watch".to_string(),
        _ => 0,
    };
    let count = if GROUPS.contains(&words[skipped]) { 2 } else { 1 };
    words[skipped..].iter().take(count).copied().collect::<Vec<_>>().join(" ")
}

/// The version of etcdctl without its last number.
fn version(etcdctl: &Path) -> Result<String, String> {
    let output = Command::new(etcdctl).arg("version").env("ETCDCTL_API", "3").output();
    let printed = String::from_utf8_lossy(&output.map_err(text)?.stdout).into_owned();
    let version = printed.split_whitespace().nth(2).and_then(|full| full.rsplit_once('.'));
    version.map(|(version, _)| version.to_string()).ok_or(format!("no version in {printed:?}"))
}

/// The page with the outcome for one version of etcdctl in its table.
fn with_column(page: &str, version: &str, outcome: &Outcome) -> Result<String, String> {
    let start = page.find(HEAD).ok_or(format!("{PAGE} has no table of commands"))?;
    let length = page[start..].find("\n\n").ok_or("the table has no end")?;
    let cells = |line: &str| -> Vec<String> {
        line.trim_matches('|').split('|').map(|cell| cell.trim().to_string()).collect()
    };
    let mut lines = page[start..start + length].lines().map(cells);
    let mut head = lines.next().ok_or("the table is empty")?;
    let old: BTreeMap<String, Vec<String>> =
        lines.skip(1).map(|row| (row[0].clone(), row)).collect();
    let column = head.iter().position(|cell| cell == version).unwrap_or_else(|| {
        head.push(version.to_string());
        head.len() - 1
    });
    let mut table = vec![head.clone(), vec!["---".to_string(); head.len()]];
    for (name, differs) in outcome {
        let name = format!("`{name}`");
        let mut row = old.get(&name).cloned().unwrap_or_else(|| vec![name]);
        row.resize(head.len(), "?".to_string());
        let differs: Vec<&str> = differs.iter().copied().collect();
        row[column] = match differs.len() {
            0 => "same".to_string(),
            count if count == FORMATS.len() => "differs".to_string(),
            _ => format!("{} differ", differs.join(", ")),
        };
        table.push(row);
    }
    let table: Vec<String> = table.iter().map(|row| format!("| {} |", row.join(" | "))).collect();
    Ok(format!("{}{}{}", &page[..start], table.join("\n"), &page[start + length..]))
}
