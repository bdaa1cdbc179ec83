//! `cargo xtask release` builds all release artifacts for the host architecture.
//!
//! The release workflow runs it on amd64 and arm64 and combines the results.

use crate::tools::{cargo_deb, require, require_binaries};
use crate::{Result, debian_docs, licenses};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{env, os};
use xshell::{Cmd, Shell, cmd};

pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
pub(crate) const BINARIES: [&str; 3] = ["detcd", "detcdctl", "detcdutl"];
pub(crate) const CHART: &str = "packaging/helm/detcd";
/// The host's public CA bundle, copied into the image for access to S3 archives.
pub(crate) const PUBLIC_CAS: &str = "/etc/ssl/certs/ca-certificates.crt";
const PUBLIC_CAS_LICENSE: &str = "/usr/share/doc/ca-certificates/copyright";
/// The source paths that affect the binaries.
const SOURCES: [&str; 5] = ["src", "proto", "build.rs", "Cargo.toml", "Cargo.lock"];
const PACKAGES: [&str; 2] = ["--package=detcd", "--package=detcdctl"];
/// etcd's binary names and the detcd binary that each links to.
const LINKS: [(&str, &str); 3] =
    [("etcd", "detcd"), ("etcdctl", "detcdctl"), ("etcdutl", "detcdctl")];

/// The command-line options.
pub(crate) struct Release<'a> {
    /// The image name without a tag, also used in the chart.
    pub(crate) image: &'a str,
    /// The output directory. Its existing contents are deleted.
    pub(crate) out: PathBuf,
}

/// The host architecture, as named by Debian and container images.
pub(crate) fn architecture() -> &'static str {
    match env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Runs buildah with its images in `dir`, so that it needs no registry, daemon or overlay.
pub(crate) fn buildah<'a>(sh: &'a Shell, dir: &Path) -> Cmd<'a> {
    cmd!(sh, "buildah --root {dir}/images --runroot {dir}/run --storage-driver vfs")
}

/// The target of the static binaries.
fn target() -> String {
    format!("{}-unknown-linux-musl", env::consts::ARCH)
}

/// Builds the static binaries, keeping symbols for backtraces, and returns their directory.
pub(crate) fn build(sh: &Shell) -> Result<PathBuf> {
    let target = target();
    require_binaries(&["musl-gcc"]);
    require(cmd!(sh, "rustup target add {target}"));

    // Embed the last commit that changed the sources rather than HEAD.
    let commit = cmd!(sh, "git log -1 --format=%H -- {SOURCES...}").read()?;
    cmd!(sh, "cargo build --locked --release --target {target} {PACKAGES...} --target-dir=target")
        .env("DETCD_COMMIT", &commit[..8])
        .run()?;

    Ok(sh.current_dir().join("target").join(target).join("release"))
}

/// Builds the simulator, and returns its path. It can't be static, because madsim finds the C
/// library's clock and random numbers with `dlsym`.
fn build_simulator(sh: &Shell) -> Result<PathBuf> {
    cmd!(sh, "cargo --locked sim incidents").ignore_stdout().run()?;
    Ok(sh.current_dir().join("target/sim/simulated/sim"))
}

/// Collects the license texts of the third-party code in the binaries.
pub(crate) fn write_licenses(sh: &Shell) -> Result {
    licenses::write(sh, &[&PACKAGES[..], &["--target", &target()]].concat())
}

/// Generates the Debian package's changelog, and man pages for the binaries in `built`.
pub(crate) fn write_debian_docs(sh: &Shell, built: &Path) -> Result {
    debian_docs::write(sh, built, &BINARIES, &debian_version(VERSION))
}

/// Packages the output of `build` and `write_licenses` for Debian.
pub(crate) fn package(sh: &Shell, built: &Path, file: &Path) -> Result {
    cargo_deb(sh);
    write_debian_docs(sh, built)?;
    let pack = cmd!(sh, "cargo deb --package detcd --no-build --no-strip");
    let version = debian_version(VERSION);
    Ok(pack.args(["--target", &target(), "--deb-version", &version, "--output"]).arg(file).run()?)
}

/// Debian sorts `1.0.0~rc.1` before `1.0.0`, but `1.0.0-rc.1` after it, so apt would treat the
/// final release as a downgrade.
fn debian_version(version: &str) -> String {
    version.replacen('-', "~", 1)
}

impl<'a> Release<'a> {
    pub(crate) fn parse(sh: &Shell, arguments: &[&'a str]) -> Result<Release<'a>> {
        let out = sh.current_dir().join("target/publish");
        match arguments {
            [] => Ok(Release { image: "detcd", out }),
            ["--image", image] => Ok(Release { image, out }),
            _ => Err("release takes only --image NAME".into()),
        }
    }

    pub(crate) fn make(&self, sh: &Shell) -> Result {
        if !cmd!(sh, "git status --porcelain").read()?.is_empty() {
            return Err("a version names one program: commit your changes first".into());
        }

        require_binaries(&["buildah", "help2man"]);
        require(cmd!(sh, "helm version --short"));

        let out = &self.out;
        let staging = sh.create_temp_dir()?;
        let built = build(sh)?;
        write_licenses(sh)?;
        sh.remove_path(out)?;
        sh.create_dir(out)?;

        self.archive(sh, &built, staging.path())?;
        package(sh, &built, &out.join(format!("detcd_{VERSION}_{}.deb", architecture())))?;
        self.image(sh, &built, staging.path())?;
        self.chart(sh, staging.path())?;
        let sbom = format!("detcd-{VERSION}-linux-{}.cdx.json", architecture());
        sh.write_file(out.join(sbom), bill_of_materials(sh, &target())?)?;
        self.checksums(sh)
    }

    /// Writes `SHA256SUMS` for all files of the release, and prints it.
    fn checksums(&self, sh: &Shell) -> Result {
        let out = &self.out;
        let files = sh.read_dir(out)?;
        let names = files.iter().filter_map(|file| file.file_name());

        let _dir = sh.push_dir(out);
        let sums = cmd!(sh, "sha256sum").args(names).read()?;
        sh.write_file("SHA256SUMS", format!("{sums}\n"))?;
        println!("{}:\n{sums}", out.display());
        Ok(())
    }

    fn archive(&self, sh: &Shell, built: &Path, staging: &Path) -> Result {
        let name = format!("detcd-{VERSION}-linux-{}", architecture());
        let dir = sh.create_dir(staging.join(&name))?;
        let out = &self.out;

        let binaries = BINARIES.map(|binary| built.join(binary));
        let pages = ["README", "ARCHITECTURE", "CHANGELOG", "CONTRIBUTING", "SECURITY", "STYLE"];
        let pages = pages.map(|page| format!("{page}.md"));
        cmd!(sh, "cp -R {binaries...} {pages...} LICENSE docs examples packaging {dir}").run()?;
        cmd!(sh, "cp -R").arg(licenses::DIR).arg(&dir).run()?;
        sh.copy_file(build_simulator(sh)?, dir.join("detcd-sim"))?;

        let owner = ["--owner=0", "--group=0", "--numeric-owner", "--sort=name"];
        Ok(cmd!(sh, "tar {owner...} -czf {out}/{name}.tar.gz -C {staging} {name}").run()?)
    }

    fn image(&self, sh: &Shell, built: &Path, staging: &Path) -> Result {
        let context = staging.join("context");
        let bin = sh.create_dir(context.join("bin"))?;
        sh.create_dir(context.join("empty"))?;
        let tmp = sh.create_dir(context.join("root/tmp"))?;
        cmd!(sh, "chmod 1777 {tmp}").run()?;
        sh.copy_file("LICENSE", &context)?;
        cmd!(sh, "cp -R").arg(licenses::DIR).arg(&context).run()?;
        sh.copy_file(PUBLIC_CAS, &context)?;
        sh.copy_file(PUBLIC_CAS_LICENSE, context.join("licenses/ca-certificates.txt"))?;
        for binary in BINARIES {
            sh.copy_file(built.join(binary), &bin)?;
        }
        for (link, binary) in LINKS {
            os::unix::fs::symlink(binary, bin.join(link))?;
        }

        let tag = format!("{}:{VERSION}", self.image);
        let file = self.out.join(format!("detcd-{VERSION}-image-{}.tar", architecture()));
        buildah(sh, staging)
            .args(["build", "--isolation=chroot", "--file=packaging/Containerfile", "--tag", &tag])
            .arg(format!("--build-arg=VERSION={VERSION}"))
            .arg(context)
            .run()?;

        let archive = format!("oci-archive:{}:{tag}", file.display());
        buildah(sh, staging).args(["push", "--quiet", &tag, &archive]).run()?;

        // Without root, only buildah may delete the files of other users.
        Ok(buildah(sh, staging).args(["rmi", "--all"]).run()?)
    }

    fn chart(&self, sh: &Shell, staging: &Path) -> Result {
        let chart = staging.join("chart");
        let out = &self.out;
        cmd!(sh, "cp -RL {CHART} {chart}").run()?;

        let values = sh.read_file(chart.join("values.yaml"))?;
        let named = values.replace("repository: detcd", &format!("repository: {}", self.image));
        sh.write_file(chart.join("values.yaml"), named)?;
        Ok(cmd!(sh, "helm package {chart} --destination {out}").run()?)
    }
}

/// Generates a CycloneDX 1.5 SBOM for the binaries, excluding test dependencies.
fn bill_of_materials(sh: &Shell, target: &str) -> Result<String> {
    let shape = ["--edges=normal,no-proc-macro", "--prefix=none", "--format={p}|{l}|"];
    let tree = cmd!(sh, "cargo tree --locked {PACKAGES...} --target {target} {shape...}").read()?;
    let components: BTreeSet<String> = tree.lines().filter_map(component).collect();
    let components = Vec::from_iter(components).join(",\n");
    Ok(format!(
        r#"{{"bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1,
"metadata": {{"component": {{"type": "application", "name": "detcd", "version": "{VERSION}"}}}},
"components": [
{components}
]}}
"#
    ))
}

/// Converts a line such as `bytes v1.10.1|MIT|` to an SBOM component.
fn component(line: &str) -> Option<String> {
    let (package, rest) = line.split_once('|')?;
    let mut words = package.split(' ');
    let name = words.next()?;
    let version = words.next()?.strip_prefix('v')?;
    let license = rest.split('|').next()?.replace('/', " OR ").replace("  ", " ");

    // Workspace crates have a path in this position and are not in the registry.
    let purl = match words.next() {
        Some(_) => String::new(),
        None => format!(r#""purl": "pkg:cargo/{name}@{}", "#, version.replace('+', "%2B")),
    };

    let licenses = format!(r#""licenses": [{{"expression": "{license}"}}]"#);
    Some(format!(
        r#"{{"type": "library", "name": "{name}", "version": "{version}", {purl}{licenses}}}"#
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_component_has_a_license_expression_and_no_path() {
        let foreign = component("fnv v1.0.7|Apache-2.0 / MIT| (*)").unwrap();
        assert!(foreign.contains(r#""pkg:cargo/fnv@1.0.7""#), "{foreign}");
        assert!(foreign.contains(r#""Apache-2.0 OR MIT""#), "{foreign}");
        let own = component("detcd-raft v0.3.0 (/home/ann/raft)|Apache-2.0|").unwrap();
        assert!(!own.contains("ann") && !own.contains("purl"), "{own}");
    }

    #[test]
    fn debian_version_marks_a_release_candidate_with_a_tilde() {
        assert_eq!(debian_version("1.0.0-rc.1"), "1.0.0~rc.1");
        assert_eq!(debian_version("1.0.0"), "1.0.0");
    }

    #[test]
    fn chart_version_matches_the_binaries() {
        let chart = include_str!("../../packaging/helm/detcd/Chart.yaml");
        assert!(chart.contains(&format!("\nversion: {VERSION}\nappVersion: {VERSION}\n")));
    }
}
