//! Collects the license texts of the third-party code in the release binaries.
//!
//! `cargo tree` selects the crates and `cargo vendor` provides their files. The search includes
//! subdirectories, because C libraries such as AWS-LC and mimalloc have their own license files.

use crate::Result;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use xshell::{Shell, cmd};

/// The output directory. The Debian package's asset list in `Cargo.toml` also refers to it.
pub(crate) const DIR: &str = "target/licenses";
/// musl's copyright file, which is installed along with `musl-tools`.
const MUSL: &str = "/usr/share/doc/musl/copyright";
/// The lowercase prefixes of the names of license files.
const FILE_PREFIXES: [&str; 6] =
    ["authors", "copying", "copyright", "licen", "notice", "unlicense"];
const HEADER: &str = "\
The license texts of the Rust crates in detcd, detcdctl, detcdutl and detcd-sim, including the C
libraries that they bundle. Each text follows the list of crates that use it. Where a crate offers
a choice of licenses, all of them are included.
";
const LLVM_HEADER: &str = "\
The static programs include libunwind and the startup code of compiler-rt, which the Rust toolchain
builds from the LLVM Project (https://llvm.org). Their license is Apache-2.0 WITH LLVM-exception.
";
/// The toolchain's copies of the texts that `LLVM_HEADER` names.
const LLVM_LICENSES: [&str; 2] = ["Apache-2.0.txt", "LLVM-exception.txt"];

/// Replaces `DIR` with the licenses of the crates, the Rust standard library, LLVM and musl.
/// `binaries` are the cargo options that select the packages and target of the static binaries.
pub(crate) fn write(sh: &Shell, binaries: &[&str]) -> Result {
    sh.remove_path(DIR)?;
    let dir = sh.create_dir(DIR)?;
    sh.write_file(dir.join("crates.txt"), crate_licenses(sh, binaries)?)?;

    let sysroot = cmd!(sh, "rustc --print sysroot").read()?;
    let rust_docs = Path::new(&sysroot).join("share/doc/rust");
    sh.copy_file(rust_docs.join("COPYRIGHT-library.html"), dir.join("rust-std.html"))?;

    // The standard library's page omits what the musl target links in addition.
    let mut llvm = vec![LLVM_HEADER.to_string()];
    for file in LLVM_LICENSES {
        llvm.push(sh.read_file(rust_docs.join("licenses").join(file))?);
    }
    sh.write_file(dir.join("llvm.txt"), llvm.join("\n"))?;

    Ok(sh.copy_file(MUSL, dir.join("musl.txt"))?)
}

/// Concatenates the crates' license files, printing each distinct text only once.
fn crate_licenses(sh: &Shell, binaries: &[&str]) -> Result<String> {
    let temporary = sh.create_temp_dir()?;
    let vendor = temporary.path();
    cmd!(sh, "cargo vendor --quiet --locked --versioned-dirs {vendor}").ignore_stdout().run()?;

    let mut users_by_text: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, version) in linked_crates(sh, binaries)? {
        let dir = vendor.join(format!("{name}-{version}"));
        let mut files = license_files(sh, &dir)?;
        if files.is_empty() {
            files.push(substitute_license(vendor, &name, &version)?);
        }

        for file in files {
            let path = file.strip_prefix(&dir).unwrap_or(Path::new("the project's license"));
            let text = sh.read_file(&file)?.replace("\r\n", "\n");
            let users = users_by_text.entry(text.trim_matches('\n').to_string()).or_default();
            users.push(format!("{name} {version} ({})", path.display()));
        }
    }

    let mut sections = Vec::from_iter(users_by_text);
    sections.sort_by(|(_, left), (_, right)| left.cmp(right));

    let rule = "=".repeat(80);
    let mut page = HEADER.to_string();
    for (text, users) in sections {
        page += &format!("\n{rule}\n{}\n{rule}\n\n{text}\n", users.join("\n"));
    }
    Ok(page)
}

/// The names and versions of the third-party crates in the static binaries and the simulator.
fn linked_crates(sh: &Shell, binaries: &[&str]) -> Result<BTreeSet<(String, String)>> {
    let tree = ["tree", "--locked", "--edges=normal,no-proc-macro", "--prefix=none"];
    let simulated = "--config=build.rustflags=['--cfg','madsim']";
    let binaries = cmd!(sh, "cargo {tree...} {binaries...}").read()?;
    let simulator = cmd!(sh, "cargo {tree...} --package=detcd-sim {simulated}").read()?;

    // Workspace crates are followed by their path.
    let lines = binaries.lines().chain(simulator.lines()).filter(|line| !line.contains(" (/"));
    let crates = lines.filter_map(|line| line.trim_end_matches(" (*)").split_once(" v"));
    Ok(crates.map(|(name, version)| (name.to_string(), version.to_string())).collect())
}

/// Finds the license files in a directory and its subdirectories.
fn license_files(sh: &Shell, dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for path in sh.read_dir(dir)? {
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        if path.is_dir() {
            files.extend(license_files(sh, &path)?);
        } else if FILE_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
            files.push(path);
        }
    }
    Ok(files)
}

/// The license text of a crate that is published without one.
fn substitute_license(vendor: &Path, name: &str, version: &str) -> Result<PathBuf> {
    match name {
        // Our own license file is the unmodified Apache License 2.0.
        "madsim" | "madsim-tokio" | "madsim-tonic" => Ok(PathBuf::from("LICENSE")),
        "mimalloc" => Ok(vendor.join(format!("libmimalloc-sys-{version}/mimalloc/LICENSE"))),
        "tonic-prost" => Ok(vendor.join(format!("tonic-{version}/LICENSE"))),
        _ => Err(format!("{name} has no license file: add it to `substitute_license`").into()),
    }
}
