//! Fetches third-party tools with their native package managers. A stage is skipped if one of its
//! tools cannot be fetched.

use crate::Result;
use crate::runner::{WORK_DIR, skip};
use std::env;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use xshell::{Cmd, Shell, cmd};

/// The etcd releases built by the nightly stages: the latest patches of the oldest and newest
/// series that the archiver supports.
pub(crate) const OLD_ETCD: &str = "v3.5.37";
pub(crate) const NEW_ETCD: &str = "v3.7.5";

/// A path in the temporary directory that all stages of a run share.
pub(crate) fn work(name: &str) -> PathBuf {
    PathBuf::from(env::var_os(WORK_DIR).expect("runner should set the work directory")).join(name)
}

/// Skips the stage if the command fails.
pub(crate) fn require(command: Cmd) {
    if command.run().is_err() {
        skip(format_args!("`{command}` fails here"));
    }
}

fn is_installed(binary: &str) -> bool {
    is_in(&env::var_os("PATH").unwrap_or_default(), binary)
}

fn is_in(path: &OsStr, binary: &str) -> bool {
    env::split_paths(path).any(|dir| dir.join(binary).exists())
}

/// Adds a conda-forge package to the shell's `PATH`, unless `binary` is already installed.
pub(crate) fn conda(sh: &Shell, binary: &str, package: &str) {
    let mut path = sh.var_os("PATH").unwrap_or_default();
    if is_in(&path, binary) {
        return;
    }

    let dir = work(binary);
    if !dir.exists() {
        require(cmd!(sh, "micromamba create -q -y -p {dir} -c conda-forge {package}"));
    }

    path.push(":");
    path.push(dir.join("bin"));
    sh.set_var("PATH", path);
}

/// Skips the stage unless all of these binaries are installed.
pub(crate) fn require_binaries(binaries: &[&str]) {
    if let Some(missing) = binaries.iter().find(|binary| !is_installed(binary)) {
        skip(format_args!("{missing} is not installed"));
    }
}

/// Skips the stage unless tests can create network namespaces and filter their packets.
pub(crate) fn require_network_namespaces(sh: &Shell) {
    /// Exercises every kernel feature that the tests need.
    const PROBE: &str = "mount -t tmpfs tmpfs /run; ip netns add m0; \
        ip link add bridge type bridge; ip link add port0 type veth peer name eth0 netns m0; \
        tc qdisc add dev bridge clsact; tc filter add dev bridge ingress protocol ip pref 1 \
        handle 1 bpf direct-action bytecode '1,6 0 0 0'; \
        nsenter --net=/run/netns/m0 setpriv --pdeathsig KILL true";
    require(cmd!(sh, "unshare --mount --net sh -ec {PROBE}"));
}

/// Unpacks a Debian package without touching the system. Returns the path of a binary in it.
pub(crate) fn debian(sh: &Shell, package: &str, binary: &str) -> Result<PathBuf> {
    let dir = sh.create_dir(work(package))?;
    let paths = ["usr/bin", "usr/sbin"].map(|folder| dir.join(folder).join(binary));
    if !paths.iter().any(|path| path.exists()) {
        unpack_debian(sh, &[package], &dir)?;
    }
    Ok(paths.into_iter().find(|path| path.exists()).ok_or("the package lacks the binary")?)
}

/// Unpacks Debian's containerd, its dependencies and iptables into one directory, and returns it.
pub(crate) fn container_runtime(sh: &Shell) -> Result<PathBuf> {
    const CONTAINERD: [&str; 3] = ["containerd", "runc", "containernetworking-plugins"];
    const IPTABLES: [&str; 4] = ["iptables", "libxtables12", "libip4tc2", "libip6tc2"];

    let dir = work("container-runtime");
    if !dir.exists() {
        sh.create_dir(&dir)?;
        unpack_debian(sh, &[&CONTAINERD[..], &IPTABLES].concat(), &dir)?;
    }
    Ok(dir)
}

/// Downloads packages into an empty directory, and unpacks them there.
pub(crate) fn unpack_debian(sh: &Shell, packages: &[&str], dir: &Path) -> Result {
    let _dir = sh.push_dir(dir);
    if cmd!(sh, "apt-get -qq download {packages...}").run().is_err() {
        require(cmd!(sh, "apt-get -qq update"));
        require(cmd!(sh, "apt-get -qq download {packages...}"));
    }

    for deb in sh.read_dir(".")? {
        cmd!(sh, "dpkg -x {deb} .").run()?;
    }
    Ok(())
}

/// Points the tests at Debian's etcd and etcdctl.
pub(crate) fn etcd(sh: &Shell) -> Result {
    let etcd = debian(sh, "etcd-server", "etcd")?;
    require(cmd!(sh, "{etcd} --version"));
    sh.set_var("DETCD_ETCD", etcd);
    sh.set_var("DETCD_ETCDCTL", debian(sh, "etcd-client", "etcdctl")?);
    Ok(())
}

/// Builds an etcd release, such as `v3.7.1`, from its Go module and returns the output directory.
pub(crate) fn etcd_release(sh: &Shell, version: &str) -> Result<PathBuf> {
    let dir = sh.create_dir(work(version))?;
    let server = "go.etcd.io/etcd/server/v3";
    let _dir = sh.push_dir(&dir);
    sh.write_file("go.mod", "module release\n")?;
    require(cmd!(sh, "go get {server}@{version}"));
    cmd!(sh, "go build -buildvcs=false -o etcd {server}").run()?;
    Ok(dir)
}

/// Builds a release's `etcdutl` in the same directory as `etcd_release`.
pub(crate) fn etcdutl_release(sh: &Shell, version: &str) -> Result {
    let tool = "go.etcd.io/etcd/etcdutl/v3";
    let _dir = sh.push_dir(work(version));
    require(cmd!(sh, "go get {tool}@{version}"));
    Ok(cmd!(sh, "go build -buildvcs=false -o etcdutl {tool}").run()?)
}

/// Builds a release's `etcdctl` from its Go module, and returns the binary.
pub(crate) fn etcdctl_release(sh: &Shell, version: &str) -> Result<PathBuf> {
    let dir = sh.create_dir(work(&format!("etcdctl-{version}")))?;
    let tool = "go.etcd.io/etcd/etcdctl/v3";
    let _dir = sh.push_dir(&dir);
    sh.write_file("go.mod", "module release\n")?;
    require(cmd!(sh, "go get {tool}@{version}"));
    cmd!(sh, "go build -buildvcs=false -o etcdctl {tool}").run()?;
    Ok(dir.join("etcdctl"))
}

/// Creates a virtual environment, passes `packages` to `pip install`, and returns the interpreter.
pub(crate) fn python(sh: &Shell, name: &str, packages: &[&str]) -> PathBuf {
    let dir = work(name);
    require(cmd!(sh, "python3 -m venv {dir}"));
    require(cmd!(sh, "{dir}/bin/pip -q install {packages...}"));
    dir.join("bin/python")
}

/// Builds the Go module in a directory of `tests/external`. Returns the binary.
pub(crate) fn go(sh: &Shell, dir: &str) -> Result<PathBuf> {
    let binary = work(dir);
    let _dir = sh.push_dir(format!("tests/external/{dir}"));
    require(cmd!(sh, "go mod download"));
    cmd!(sh, "go build -buildvcs=false -o {binary} .").run()?;
    Ok(binary)
}

/// Builds the tool declared by `go.mod` in a `tests/external` subdirectory and returns its path.
pub(crate) fn go_tool(sh: &Shell, dir: &str) -> Result<PathBuf> {
    let binary = work(dir);
    let _dir = sh.push_dir(format!("tests/external/{dir}"));
    require(cmd!(sh, "go mod download"));
    cmd!(sh, "go build -buildvcs=false -o {binary} tool").run()?;
    Ok(binary)
}

/// Fetches the dependencies of `tests/external/java` and returns their directory.
pub(crate) fn java_libraries(sh: &Shell) -> PathBuf {
    require_binaries(&["java", "mvn"]);

    let jars = work("jars");
    let copy = cmd!(sh, "mvn -q -B -f tests/external/java validate dependency:copy-dependencies");
    require(copy.arg(format!("-DoutputDirectory={}", jars.display())));
    jars
}

/// Fetches the dependencies of `tests/external/node` and returns the `node_modules` directory.
pub(crate) fn node_modules(sh: &Shell) -> PathBuf {
    require_binaries(&["node", "npm"]);

    let dir = work("node");
    require(cmd!(sh, "npm install --silent --ignore-scripts --prefix {dir} @grpc/grpc-js@1.14.7"));
    dir.join("node_modules")
}

/// Installs a tool from crates.io, as `NAME` or `NAME@VERSION`, unless it is installed.
pub(crate) fn cargo_install(sh: &Shell, tool: &str) {
    if !is_installed(tool.split_once('@').map_or(tool, |(name, _)| name)) {
        // A fully optimized build takes minutes, while the tool only runs for seconds.
        let settings = [("LTO", "off"), ("OPT_LEVEL", "1"), ("CODEGEN_UNITS", "16")];
        let quick = settings.map(|(name, value)| (format!("CARGO_PROFILE_RELEASE_{name}"), value));
        require(cmd!(sh, "cargo install --quiet --locked {tool}").envs(quick));
    }
}

/// Installs `cargo deb`, which makes Debian packages.
pub(crate) fn cargo_deb(sh: &Shell) {
    cargo_install(sh, "cargo-deb@3.8.0");
}

/// Finds the system's Chromium, which has too many dependencies to unpack locally.
pub(crate) fn chromium() -> PathBuf {
    let path = env::var_os("PATH").unwrap_or_default();
    let found = env::split_paths(&path).map(|dir| dir.join("chromium")).find(|file| file.exists());
    found.unwrap_or_else(|| skip("chromium is not installed"))
}
