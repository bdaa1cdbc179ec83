//! The stage that tests the Helm chart, migration from etcd and rollback with real kubelets.
//!
//! The nodes are set up by `tests/external/python/kubeadm_cluster` and require root and cgroups v1.

use crate::tools::{self, NEW_ETCD, require, require_binaries, work};
use crate::{Result, published, release};
use std::path::{Path, PathBuf};
use xshell::{Shell, cmd};

pub(crate) fn run(sh: &Shell) -> Result {
    require_binaries(&["python3", "cc", "curl", "openssl", "pgrep", "systemctl"]);
    tools::require_network_namespaces(sh);
    require(cmd!(sh, "test -w /sys/fs/cgroup/memory/cgroup.procs"));

    let kubernetes = fetch_kubernetes(sh);
    let node = [flag("kubernetes", &kubernetes), flag("runtime", &tools::container_runtime(sh)?)];

    let files = flag("release", &published::make(sh, "chart")?);
    cmd!(sh, "python3 -B tests/external/python/helm_chart.py {files}").args(&node).run()?;

    move_and_return(sh, "move_kubeadm.py", &node)?;
    move_patroni(sh)
}

/// Fetches Kubernetes and the chart test's other dependencies. Returns their `bin` directory.
fn fetch_kubernetes(sh: &Shell) -> PathBuf {
    // Debian's Prometheus can't discover pods.
    let beside = ["kubernetes-helm", "coredns", "prometheus", "seaweedfs"];
    let parts = ["server", "node", "client"].map(|part| format!("kubernetes-{part}=1.34"));

    let dir = work("kubernetes");
    require(cmd!(sh, "micromamba create -q -y -p {dir} -c conda-forge {parts...} {beside...}"));
    dir.join("bin")
}

fn move_patroni(sh: &Shell) -> Result {
    let postgres = work("postgresql");
    require(cmd!(sh, "micromamba create -q -y -p {postgres} -c conda-forge postgresql"));
    let python = tools::python(sh, "patroni", &["patroni[etcd3,psycopg2-binary]==4.1.6"]);

    let programs = [
        flag("postgres", &postgres.join("bin")),
        flag("patroni", &python.with_file_name("")),
        flag("runtime", &tools::container_runtime(sh)?),
    ];
    move_and_return(sh, "move_patroni.py", &programs)
}

/// Runs a `tests/external/python` script with extra `flags` against one- and three-member clusters.
fn move_and_return(sh: &Shell, script: &str, flags: &[String]) -> Result {
    let etcd = tools::etcd_release(sh, NEW_ETCD)?;
    tools::etcdutl_release(sh, NEW_ETCD)?;
    let servers = [flag("detcd", &release::build(sh)?), flag("etcd", &etcd)];

    for members in ["1", "3"] {
        let script = cmd!(sh, "python3 -B tests/external/python/{script} --members={members}");
        script.args(&servers).args(flags).run()?;
    }
    Ok(())
}

fn flag(name: &str, path: &Path) -> String {
    format!("--{name}={}", path.display())
}
