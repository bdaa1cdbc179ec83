//! Copies the source tree, inserts mutation switches into the server code, and builds
//! `target/instrumented/sim`.
//!
//! The arguments are the path prefixes of the files to instrument. The known bugs of
//! `sim/mutants.toml` always get their switches. Fewer switches speed up the build and its runs.

mod sites;

use sites::{Edit, Sites};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use syn::visit::Visit;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;
/// Contents by path.
type Files = BTreeMap<String, Vec<u8>>;

const OUT: &str = "target/instrumented";
/// The roots of the module trees to instrument.
const ROOTS: [&str; 9] = [
    "src/raft/src/lib.rs",
    "src/state/src/lib.rs",
    "src/storage/src/lib.rs",
    "src/net/src/http2/mod.rs",
    "src/server/src/lib.rs",
    "src/rpc/src/lib.rs",
    "src/daemon/src/lib.rs",
    "src/archive/src/lib.rs",
    "src/client/src/lib.rs",
];
const CRATES: [&str; 10] = [
    "src/raft",
    "src/state",
    "src/storage",
    "src/net",
    "src/server",
    "src/rpc",
    "src/daemon",
    "src/archive",
    "src/client",
    "sim/cli",
];
/// Each file's site numbers start at a multiple of this, so adding a site rarely renumbers other
/// files and forces them to recompile.
const ALIGNMENT: usize = 32;
const MANIFEST: &str = "[package]\nname = \"switches\"\nedition = \"2024\"\n";
const PROBE: &str = "pub(crate) use switches::marks;\n\
    pub(crate) const SITES: &str = include_str!(\"sites.tsv\");\n";

fn main() -> Result {
    std::env::set_current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."))?;
    let mut files = read_tree()?;

    let prefixes: Vec<String> = std::env::args().skip(1).collect();
    instrument(&mut files, &prefixes)?;
    write_copy(&files)?;
    build()
}

/// Reads the files that git does not ignore, except for dot files at the root and the fuzzers.
fn read_tree() -> Result<Files> {
    let list = Command::new("git").args(["ls-files", "-co", "--exclude-standard"]).output()?;
    let list = String::from_utf8(list.stdout)?;
    let needed = list.lines().filter(|path| !path.starts_with('.') && !path.starts_with("fuzz/"));
    Ok(needed.filter_map(|path| Some((path.to_string(), fs::read(path).ok()?))).collect())
}

fn text(files: &Files, path: &str) -> Result<String> {
    let bytes = files.get(path).ok_or(format!("there is no {path}"))?;
    Ok(String::from_utf8(bytes.clone())?)
}

/// Inserts switches for the known bugs, and for all sites in files that match one of `prefixes`.
fn instrument(files: &mut Files, prefixes: &[String]) -> Result {
    let mut table = Vec::new();
    let mut edits = known_bugs(files, &mut table)?;

    let mut waiting: Vec<String> = ROOTS.iter().rev().map(|root| root.to_string()).collect();
    while let Some(path) = waiting.pop() {
        let first_site = table.len().next_multiple_of(ALIGNMENT);
        table.resize(first_site, String::new());
        let source = text(files, &path)?;
        let of_file = edits.entry(path.clone()).or_default();
        let mut sites = Sites {
            path: &path,
            source: &source,
            table: &mut table,
            taken: of_file.iter().map(|edit| edit.range.clone()).collect(),
            edits: Vec::new(),
            modules: Vec::new(),
            unset: Vec::new(),
        };
        sites.visit_file(&syn::parse_file(&source).map_err(|error| format!("{path}: {error}"))?);

        for module in sites.modules {
            let candidates = module_paths(&path, &module);
            waiting.extend(candidates.into_iter().filter(|path| files.contains_key(path)));
        }

        // Other files are parsed only to find their submodules.
        if prefixes.iter().any(|prefix| path.starts_with(prefix)) {
            of_file.extend(sites.edits);
        } else {
            table.truncate(first_site);
        }
    }

    for (path, edits) in edits {
        let edited = apply_edits(text(files, &path)?, edits);
        files.insert(path, edited.into());
    }
    add_switches_crate(files, &table)
}

/// The two files that `mod module;` in the file `parent` may refer to.
fn module_paths(parent: &str, module: &str) -> [String; 2] {
    let endings = ["/lib.rs", "/mod.rs", ".rs"];
    let dir = endings.iter().find_map(|ending| parent.strip_suffix(ending)).unwrap_or("");
    [format!("{dir}/{module}.rs"), format!("{dir}/{module}/mod.rs")]
}

fn apply_edits(mut source: String, mut edits: Vec<Edit>) -> String {
    // The sort is stable, so insertions at the same offset stay correctly nested.
    edits.sort_by_key(|edit| edit.range.start);

    // Editing from the end keeps the offsets of the remaining edits valid.
    for edit in edits.into_iter().rev() {
        source.replace_range(edit.range, &edit.text);
    }
    source
}

/// Adds the crate `switches` to the copy, and gives the simulator the table of sites.
fn add_switches_crate(files: &mut Files, table: &[String]) -> Result {
    for dir in CRATES {
        let path = format!("{dir}/Cargo.toml");
        let dependency = "\n[dependencies.switches]\npath = \"../../src/switches\"\n";
        files.insert(path.clone(), (text(files, &path)? + dependency).into());
    }

    files.insert("src/switches/Cargo.toml".into(), MANIFEST.into());
    files.insert("src/switches/src/lib.rs".into(), include_str!("switches.rs").into());
    files.insert("sim/cli/src/instrumented/probe.rs".into(), PROBE.into());
    files.insert("sim/cli/src/instrumented/sites.tsv".into(), table.join("\n").into());
    Ok(())
}

/// Returns the edits in `sim/mutants.toml` by file. A simulator test checks that they apply.
fn known_bugs(files: &Files, table: &mut Vec<String>) -> Result<BTreeMap<String, Vec<Edit>>> {
    let list: toml::Table = text(files, "sim/mutants.toml")?.parse()?;
    let mut edits: BTreeMap<String, Vec<Edit>> = BTreeMap::new();
    for mutant in list["mutant"].as_array().into_iter().flatten() {
        let row = field(mutant, "row");
        let switch = format!("::switches::on({})", table.len());
        table.push(format!("{row}\tknown\t{}", field(mutant, "what")));

        for edit in mutant["edits"].as_array().into_iter().flatten() {
            let path = field(edit, "file");
            let find = field(edit, "find");
            let start = text(files, &path)?.find(&find).ok_or(format!("{row} does not fit"))?;
            let replacement = field(edit, "replace").replace("{on}", &switch);
            edits.entry(path).or_default().push(Edit {
                range: start..start + find.len(),
                text: keep_line_count(&replacement, &find),
            });
        }
    }
    Ok(edits)
}

fn field(table: &toml::Value, name: &str) -> String {
    table[name].as_str().unwrap_or_default().to_string()
}

/// Collapses `replacement` into one line without comments, then pads it to the line count of
/// `original` so that subsequent line numbers are preserved.
fn keep_line_count(replacement: &str, original: &str) -> String {
    let code = replacement.lines().filter(|line| !line.trim_start().starts_with("//"));
    let line_ends = "\n".repeat(original.matches('\n').count());
    code.collect::<Vec<_>>().join(" ") + &line_ends
}

/// Writes the instrumented tree, touching only changed files to minimize rebuilds.
fn write_copy(files: &Files) -> Result {
    let tree = Path::new(OUT).join("tree");
    let list = Path::new(OUT).join("files");

    // Remove stale files from the previous copy.
    for old in fs::read_to_string(&list).unwrap_or_default().lines() {
        if !files.contains_key(old) && tree.join(old).exists() {
            fs::remove_file(tree.join(old))?;
        }
    }

    for (path, contents) in files {
        let path = tree.join(path);
        if fs::read(&path).ok().as_ref() != Some(contents) {
            fs::create_dir_all(path.parent().unwrap_or(&tree))?;
            fs::write(path, contents)?;
        }
    }

    Ok(fs::write(list, files.keys().cloned().collect::<Vec<_>>().join("\n"))?)
}

fn build() -> Result {
    let out = Path::new(OUT);
    let status = Command::new("cargo")
        .args(["build", "--profile", "simulated", "--package", "detcd-sim", "--keep-going"])
        .args(["--target-dir", "../build", "--config", "build.rustflags=['--cfg','madsim']"])
        .current_dir(out.join("tree"))
        .status()?;
    if !status.success() {
        return Err("the instrumented copy does not build".into());
    }

    // Rename into place so that a search running the old binary is unaffected.
    fs::copy(out.join("build/simulated/sim"), out.join("sim.new"))?;
    Ok(fs::rename(out.join("sim.new"), out.join("sim"))?)
}
