//! Generates the Debian package's man pages and changelog, which cargo-deb then compresses.

use crate::Result;
use crate::tools::require_binaries;
use std::path::Path;
use xshell::{Shell, cmd};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The output directory. The package's asset list in `Cargo.toml` also refers to it.
const DIR: &str = "target/debian-docs";
/// The `maintainer` in `Cargo.toml`, with a placeholder for the address that the format requires.
const MAINTAINER: &str = "The detcd developers <detcd@example.invalid>";
/// The summary of `detcd`, whose help begins with its usage instead.
const SERVER_SUMMARY: &str = "Distributed key-value store with the etcd v3 API";

/// Replaces `DIR` with the changelog, and a man page for each command of the `binaries` in `built`.
/// `version` is the package's.
pub(crate) fn write(sh: &Shell, built: &Path, binaries: &[&str], version: &str) -> Result {
    require_binaries(&["help2man"]);
    sh.remove_path(DIR)?;
    let dir = sh.create_dir(DIR)?;

    // The commit's date, rather than today's, keeps the package reproducible.
    let date = cmd!(sh, "git log -1 --format=%cD").read()?;
    let _date = sh.push_env("SOURCE_DATE_EPOCH", cmd!(sh, "git log -1 --format=%ct").read()?);
    sh.write_file(dir.join("changelog"), changelog(version, &date))?;

    // help2man passes the program to a shell, so name it without its path.
    let path = sh.var("PATH")?;
    let _path = sh.push_env("PATH", format!("{}:{path}", built.canonicalize()?.display()));
    for binary in binaries {
        write_pages(sh, binary, &[], &dir)?;
    }
    Ok(())
}

/// A changelog in Debian's format, which refers to the project's own for the details.
fn changelog(version: &str, date: &str) -> String {
    format!(
        "detcd ({version}) unstable; urgency=medium\n\n  \
         * Release {VERSION}. Before you upgrade, read\n    \
         /usr/share/doc/detcd/CHANGELOG.md.\n\n \
         -- {MAINTAINER}  {date}\n"
    )
}

/// Writes the page of a command, such as `detcdctl-member.1`, and those of its subcommands.
fn write_pages(sh: &Shell, binary: &str, words: &[&str], dir: &Path) -> Result {
    let help = cmd!(sh, "{binary} {words...} --help").read()?;
    let name = [&[binary], words].concat().join("-");
    let subcommands = subcommands(&help);

    let summary = if binary == "detcd" { Some(SERVER_SUMMARY) } else { help.lines().next() };
    let summary = summary.ok_or(format!("{name} has no help"))?;
    let related: String =
        subcommands.iter().map(|word| format!(".BR {name}-{word} (1),\n")).collect();
    let sections = dir.join("sections");
    let see_also = format!("[SEE ALSO]\n.nh\n.ad l\n{related}/usr/share/doc/detcd/SUMMARY.md");
    sh.write_file(&sections, format!("[NAME]\n{name} \\- {summary}\n{see_also}\n"))?;

    // This command lists the global options itself, and its help does not.
    let arguments = match words {
        ["options"] => "options".to_string(),
        _ => format!("{} --help", words.join(" ")),
    };
    let source = format!("--source=detcd {VERSION}");
    let options = ["--no-info", "--version-string", VERSION, &source, "--help-option", &arguments];
    let page = cmd!(sh, "help2man {options...} --include {sections} {binary}").read()?;
    sh.write_file(dir.join(format!("{name}.1")), with_line_breaks(&page))?;
    sh.remove_path(sections)?;

    for word in subcommands {
        write_pages(sh, binary, &[words, &[word]].concat(), dir)?;
    }
    Ok(())
}

/// Keeps the lines of indented paragraphs (`.IP`) apart, or consecutive examples would be filled
/// into one command.
fn with_line_breaks(page: &str) -> String {
    let mut text = String::new();
    let mut is_indented = false;
    for line in page.lines() {
        text += &format!("{line}\n");
        if line.starts_with('.') {
            is_indented = line == ".IP";
        } else if is_indented {
            text += ".br\n";
        }
    }
    text
}

/// Finds the subcommands in a help text, whose lines read `  NAME  Summary`.
fn subcommands(help: &str) -> Vec<&str> {
    let is_name = |word: &str| {
        word.starts_with(|c: char| c.is_ascii_lowercase())
            && word.chars().all(|c| c.is_ascii_lowercase() || c == '-')
    };
    let rows = help.lines().filter_map(|line| line.strip_prefix("  ")?.split_once("  "));
    rows.map(|(word, _)| word).filter(|word| is_name(word) && *word != "help").collect()
}

#[cfg(test)]
mod tests {
    use super::{subcommands, with_line_breaks};

    #[test]
    fn examples_stay_on_separate_lines_but_prose_is_filled() {
        let page = ".IP\nget a\nget b\n.PP\nSome\nprose";
        let expected = ".IP\nget a\n.br\nget b\n.br\n.PP\nSome\nprose\n";

        assert_eq!(with_line_breaks(page), expected);
    }

    #[test]
    fn options_and_examples_are_not_subcommands() {
        let help = "Commands:\n  get          Get a key\n  move-leader  Transfer leadership\n  \
            help         Print help\n\nOptions:\n  -h  Print help\n      --rev  Revision\n\n\
            Examples:\n  detcdctl get a  # a comment\n";

        assert_eq!(subcommands(help), ["get", "move-leader"]);
    }
}
