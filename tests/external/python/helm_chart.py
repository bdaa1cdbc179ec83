"""Tests the Helm chart by following docs/operations/helm.md with the release image and a real kubelet.

All pods have a memory limit. A client writes continuously through the Service, and no acknowledged
write may be lost. `cargo xtask nightly kubernetes` fetches the tools, builds a release and runs:

    python3 tests/external/python/helm_chart.py --release DIR --kubernetes DIR --runtime DIR [TEST...]

`--release` contains the artifacts of a release whose image is example.test/detcd. See
`kubeadm_cluster.Cluster` for the other directories. `--kubernetes` must also contain kube-proxy,
helm, coredns, prometheus and weed. Requires root and cgroups v1.
"""

import argparse
import shutil
import tarfile
import tempfile
from pathlib import Path

from chart import backups, members, offline, rollouts, secrets
from chart.prometheus import add_operator_kinds
from chart.testbed import Testbed
from kubeadm_cluster import REPOSITORY, Cluster, contain
from kubeadm_cluster.addons import start_addons

IMAGE = f"{REPOSITORY}/detcd"
TESTS = [
    rollouts.wrong_values,
    rollouts.subchart,
    secrets.secrets,
    rollouts.rollouts,
    backups.passwords,
    backups.bucket,
    offline.stopped_members,
    members.life_cycle,
]
VOLUME_COUNT = 80


def start(arguments, directory):
    """Starts a single-node cluster that is itself backed by detcd."""
    [archive] = arguments.release.glob("*.tar.gz")
    with tarfile.open(archive) as files:
        files.extractall(directory / "release", filter="data")
    [binaries] = (directory / "release").iterdir()

    tools = [arguments.kubernetes / name for name in ["kube-proxy", "helm", "coredns", "prometheus", "weed"]]
    tools.append(binaries / "detcdctl")
    cluster = Cluster(directory / "cluster", arguments.kubernetes, arguments.runtime, binaries / "detcd", 1, tools)
    cluster.start()
    [node] = cluster.nodes
    start_addons(node, VOLUME_COUNT)

    [chart] = arguments.release.glob("*.tgz")
    shutil.copy(chart, node.disk / "root")
    [image] = arguments.release.glob("*-image-*.tar")
    with image.open("rb") as layers:
        node.run("ctr -n k8s.io images import -", stdin=layers)

    # The same image under two more tags, for upgrades.
    version = chart.stem.removeprefix("detcd-")
    node.run(f"ctr -n k8s.io images tag {IMAGE}:{version} {IMAGE}:next {IMAGE}:last")

    bed = Testbed(node, chart.name, IMAGE)
    bed.create_namespace()
    add_operator_kinds(bed)
    return bed


def run(bed, test):
    print(f"== {test.__name__}")
    try:
        test(bed)
    except BaseException:
        bed.print_state()
        raise
    bed.remove_release()


def main():
    tests = {test.__name__: test for test in TESTS}
    parser = argparse.ArgumentParser()
    for name in ["release", "kubernetes", "runtime"]:
        parser.add_argument(f"--{name}", required=True, type=lambda text: Path(text).resolve())
    parser.add_argument("tests", nargs="*", help=f"some of {', '.join(tests)}")
    arguments = parser.parse_args()
    chosen = [tests[name] for name in arguments.tests or tests]

    contain(seconds_max=3600)
    directory = Path(tempfile.mkdtemp(prefix="detcd-chart-"))
    print(f"the logs stay in {directory}/cluster/node1/var/log if this fails")
    bed = start(arguments, directory)
    for test in chosen:
        run(bed, test)

    bed.node.kill()
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
