//! Walks the help pages of both tools, checking placeholders, descriptions and examples.

use harness::{Run, assert_stable};
use std::collections::BTreeMap;
use std::process::Command;

/// The placeholders that options may use. clap defaults to the option's name, which rarely
/// describes the value.
const PLACEHOLDERS: &str = "ADDRESS ARCHIVE BOOL BYTES COMMAND COUNT DIR DURATION ENDPOINTS FIELD \
    FILE FORMAT GENERATION INDEX LEASE_ID LEVEL MOMENT NAME NAME=URL,... ORDER PASSWORD PORT \
    PREFIX REVISION SECONDS SIZE TIME TOKEN URLS USER";

/// Builds a command from a line that starts with `detcdctl` or `detcdutl`.
fn tool(line: &str) -> Command {
    let mut args = line.split(' ');
    let mut command = Command::new(match args.next() {
        Some("detcdctl") => env!("CARGO_BIN_EXE_detcdctl"),
        Some("detcdutl") => env!("CARGO_BIN_EXE_detcdutl"),
        _ => panic!("unknown tool: {line}"),
    });
    command.args(args);
    command
}

fn page(command: &str) -> String {
    tool(command).arg("-h").run().into_result().unwrap()
}

/// The lines between `heading` and the next blank line, without indentation.
fn section<'a>(page: &'a str, heading: &str) -> Vec<&'a str> {
    let lines = page.lines().skip_while(|line| *line != heading).skip(1);
    lines.take_while(|line| !line.is_empty()).map(str::trim).collect()
}

/// The help page of every visible command, keyed by its command line.
fn all_pages() -> BTreeMap<String, String> {
    let mut pages = BTreeMap::new();
    let mut pending = vec!["detcdctl".to_string(), "detcdutl".to_string()];
    while let Some(command) = pending.pop() {
        let page = page(&command);

        // The top-level page of detcdctl groups its commands under several headings.
        let rows = if command == "detcdctl" {
            page.lines().filter(|line| line.starts_with("  ")).collect()
        } else {
            section(&page, "Commands:")
        };
        let names = rows.into_iter().filter_map(|row| row.split_whitespace().next());
        for name in names.filter(|name| *name != "help") {
            pending.push(format!("{command} {name}"));
        }
        pages.insert(command, page);
    }
    pages
}

/// Checks that every argument and option has a description and a meaningful placeholder.
fn check_arguments(page: &str) {
    let lines = [section(page, "Arguments:"), section(page, "Options:")].concat();
    assert!(!lines.is_empty(), "{page}");

    let mut lines = lines.into_iter();
    while let Some(line) = lines.next() {
        // If the names are long, clap prints each description on a line of its own.
        let (name, description) =
            line.split_once("  ").unwrap_or_else(|| (line, lines.next().unwrap_or_default()));
        assert!(description.trim().starts_with(char::is_uppercase), "{name}:\n{page}");

        if name.starts_with('-')
            && let Some(placeholder) = name.split(['<', '>']).nth(1)
        {
            assert!(PLACEHOLDERS.split(' ').any(|known| known == placeholder), "{name}:\n{page}");
        }
    }
}

#[test]
fn every_help_page_describes_its_command_and_arguments() {
    let pages = all_pages();
    assert!(pages.contains_key("detcdctl role grant-permission"));
    assert!(pages.contains_key("detcdutl wal dump"));

    for (command, page) in &pages {
        assert!(page.contains(&format!("\n\nUsage: {command}")), "no summary or usage:\n{page}");
        if command != "detcdctl" {
            check_arguments(page);
        }
    }
    check_arguments(&tool("detcdctl options").run().stdout);
}

#[test]
fn stable_commands_and_options_still_exist() {
    let mut pages = all_pages();
    // The overview omits the global options.
    pages.insert("detcdctl".to_string(), tool("detcdctl options").run().stdout);

    let mut names = Vec::new();
    for (command, page) in pages {
        for line in section(&page, "Options:").into_iter().filter(|line| line.starts_with('-')) {
            // A line such as `-w, --write-out <FORMAT>  Output format` names two options.
            let words = line.split(' ').take_while(|word| word.starts_with('-'));
            let options = words.filter_map(|word| word.split([',', '=', '[']).next());
            let options = options.filter(|option| !["-h", "--help"].contains(option));
            names.extend(options.map(|option| format!("{command} {option}")));
        }
        names.push(command);
    }
    assert_stable("command", names);
}

#[test]
fn common_commands_show_required_arguments_and_an_example() {
    for (command, arguments) in [
        ("detcdctl put", "<KEY> [VALUE]"),
        ("detcdctl get", "<KEY> [RANGE_END]"),
        ("detcdctl del", "<KEY> [RANGE_END]"),
        ("detcdctl lease grant", "<TTL>"),
        ("detcdctl member add", "<NAME>"),
        ("detcdctl snapshot save", "<FILE>"),
        ("detcdutl snapshot restore", "<FILE>"),
    ] {
        let page = page(command).replace(" [OPTIONS]", "");
        assert!(page.contains(&format!("Usage: {command} {arguments}\n")), "{page}");
        assert!(page.contains(&format!("Examples:\n  {command} ")), "{page}");
    }
}

/// `packaging/detcd.yaml` can't be changed, and it abbreviates `check-config`. A second command
/// that starts with `check` would make the abbreviation ambiguous.
#[test]
fn command_in_the_packaged_config_works() {
    let config = "../../packaging/detcd.yaml";
    let command = "detcdutl check --config-file";
    assert!(std::fs::read_to_string(config).unwrap().contains(command));

    let output = tool(command).arg(config).run();
    assert!(output.combined().contains("no security warnings"), "{output}");
}
