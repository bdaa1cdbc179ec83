"""Follows docs/tutorials/switch-kubeadm.md on three nodes that kubeadm has made, under real kubelets.

The commands come from the page. The cluster goes to detcd, back on both ways, and to the end,
while a client creates objects through each API server.
Then a node is upgraded, one is replaced, and all
restart. No acknowledged object may be lost. It prints the pauses that the page states.

    python3 tests/compat/python/switch_kubeadm.py --detcd FILE --detcdctl FILE --etcd FILE \\
        --kubernetes DIR --runtime DIR

`kubeadm_cluster.Cluster` describes the directories. `etcdutl` must be beside etcd. It needs root
and cgroups v1.
"""

import argparse
import contextlib
import http.client
import itertools
import re
import shutil
import subprocess
import tempfile
import threading
import time
from pathlib import Path

from kube_apiserver import OBJECTS, ask, create, wait
from kubeadm_cluster import Cluster, contain

PAGE = Path(__file__).resolve().parents[3] / "docs/tutorials/switch-kubeadm.md"
IMAGE = "example.test/detcd:0.0.0"
MANIFEST = "etc/kubernetes/manifests/etcd.yaml"
# The resolution of the measured pauses.
WRITE_INTERVAL_SECONDS = 0.25


class Writer(threading.Thread):
    """Creates objects through one API server."""

    def __init__(self, node):
        super().__init__(daemon=True)
        self.node = node
        self.connection = node.connect(timeout_seconds=5)
        # The names of the acknowledged objects, and the times of the acknowledgements.
        self.names = []
        self.times = []
        self.start()

    def run(self):
        for number in itertools.count():
            name = f"load-{self.node.name}-{number}"
            try:
                status, _ = create(self.connection, name, name)
                if status == 201:
                    self.names.append(name)
                    self.times.append(time.monotonic())
            except (OSError, ValueError, http.client.HTTPException):
                self.connection.close()
            time.sleep(WRITE_INTERVAL_SECONDS)

    def stored_names(self):
        _, body = ask(self.node.connect(timeout_seconds=60), "GET", f"{OBJECTS}?labelSelector=kind%3Dload")
        return {item["data"]["value"] for item in body.get("items", [])}


def await_writes(writers):
    counts = [len(writer.names) for writer in writers]
    for writer, count in zip(writers, counts):
        wait(f"writes on {writer.node.name}", lambda: len(writer.names) >= count + 10, 600)


def longest_pause(writers, since):
    """The longest time in seconds in which none of these writers had a success."""
    times = sorted(moment for writer in writers for moment in writer.times if moment > since)
    return max(later - earlier for earlier, later in itertools.pairwise([since, *times]))


@contextlib.contextmanager
def measured(title, writers):
    """Prints the pauses of a step, and checks that every node has every write after it."""
    print(f"== {title}")
    began = time.monotonic()
    yield
    await_writes(writers)

    each = ", ".join(f"{longest_pause([writer], began):.1f}" for writer in writers)
    print(f"== {title}: longest pause by node {each} s; of all at once {longest_pause(writers, began):.1f} s")

    acknowledged = {name for writer in writers for name in writer.names}
    for writer in writers:
        lost = acknowledged - wait("a list", writer.stored_names)
        assert not lost, f"{writer.node.name} lacks {sorted(lost)}"


def follow_page(heading, nodes, more_flags="", page=PAGE):
    """Runs the commands below a heading of the page, each once. Returns how many were typed."""
    section = page.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    count = 0
    for where, lines in re.findall(r"^# On (one|each) node.*\n((?:\$ .*\n)+)", section, re.M):
        commands = [line.removeprefix("$ ") for line in lines.splitlines()]
        script = "\n".join(commands).replace("REGISTRY/detcd:VERSION", IMAGE) + more_flags

        if where == "one":
            # The page says to keep the shell in which this was typed.
            print(nodes[0].run(f". switch/env\n{script}"), end="")
            count += len(commands)
        else:
            for node in nodes:
                print(node.run(script), end="")
                count += len(commands)

    assert count > 0, f"the page has no command below {heading}"
    return count


def assert_refused(node, script, reason):
    try:
        printed = node.run(script)
    except subprocess.CalledProcessError as error:
        assert reason in error.stdout, error.stdout
    else:
        raise AssertionError(f"`{script}` has succeeded: {printed}")


def assert_serves(server, nodes):
    """Checks who responds at the address that the API servers use."""
    for node in nodes:
        metrics = node.run(
            ". switch/env\n"
            "curl -fsS --cacert $ETCDCTL_CACERT --cert $ETCDCTL_CERT --key $ETCDCTL_KEY https://127.0.0.1:2379/metrics"
        )
        found = "detcd" if "detcd_member_state" in metrics else "etcd"
        assert found == server, f"{found} serves on {node.name}"


def assert_guarded(node, client_port, peer_port):
    """Each port takes its kind of certificate, and nothing less."""

    def request(port, owner):
        path = f"/etc/kubernetes/pki/etcd/{owner}"
        certificate = f"--cert {path}.crt --key {path}.key" if owner else ""
        return f"curl -ksS {certificate} https://{node.address}:{port}/version"

    node.run(request(client_port, "healthcheck-client"))
    assert_refused(node, request(client_port, None), "curl: (")
    node.run(request(peer_port, "peer"))
    assert_refused(node, request(peer_port, "healthcheck-client"), "curl: (")


def lose_the_quick_way_back(nodes):
    """Keeps detcd down until the API servers' leases of 15 s have run out on etcd."""
    processes = [node.run("pgrep -f 'listen-front-url[s]'").strip() for node in nodes]
    for node, process in zip(nodes, processes):
        node.run(f"kill -STOP {process}")
    time.sleep(20)

    # A leader that only woke up could end the same leases at the same revisions, and the write-back
    # would rightly go on. After the kubelet's restart, the new leader renews them instead.
    for node, process in zip(nodes, processes):
        node.run(f"kill -KILL {process}")

    wait("the end of the write-back", lambda: nodes[0].run(". switch/env; detcdctl migrate status | grep diverged"), 120)
    assert_refused(nodes[0], ". switch/env; detcdctl migrate back", "back --snapshot FILE")


def go_back_slowly(nodes):
    """Types what the command prints, and what docs/runbooks/switch.md adds for kubeadm."""
    printed = nodes[0].run(". switch/env; detcdctl migrate back --snapshot last.db")
    for node in nodes[1:]:
        shutil.copy(nodes[0].disk / "root/last.db", node.disk / "root")

    for node in nodes:
        node.run("rm /etc/kubernetes/manifests/etcd.yaml /etc/kubernetes/manifests/detcd.yaml")
    for node in nodes:
        wait("the end of both", lambda: node.run("! pgrep -f 'listen-peer-url[s]' && echo ended"), 300)
        [restore] = [line for line in printed.splitlines() if f"--name={node.name} " in line]
        node.run(restore.replace("DIR", "/var/lib/etcd"))

    for node in nodes:
        node.run("cp switch/give-up/etcd.yaml /etc/kubernetes/manifests/")


def switch(nodes, writers):
    """Goes through the page, with detours. Returns the number of commands on the direct way."""

    def step(heading, server, where=nodes):
        with measured(heading, writers):
            count = follow_page(heading, where)
        assert_serves(server, nodes)
        return count

    count = 0
    for heading in ["1. Write the files", "2. Check", "3. Follow", "4. Stand in front"]:
        count += step(heading, "etcd")
    assert_guarded(nodes[0], client_port=22379, peer_port=22380)

    count += step("5. Switch", "detcd")
    assert_refused(nodes[0], "sh switch/install.sh give-up", "etcd may lack writes")
    assert_refused(nodes[0], "sh switch/install.sh final", "migrate finish")
    step("Go back", "etcd")

    for heading in ["Give up", "3. Follow", "4. Stand in front"]:
        step(heading, "etcd", nodes[-1:])

    step("5. Switch", "detcd")
    with measured("an outage of detcd", writers):
        lose_the_quick_way_back(nodes)
    with measured("the slow way back", writers):
        go_back_slowly(nodes)
    assert_serves("etcd", nodes)

    for node in nodes:
        node.run("rm -r /var/lib/etcd/detcd")
    for heading in ["3. Follow", "4. Stand in front"]:
        step(heading, "etcd")
    step("5. Switch", "detcd")
    return count + step("6. Finish", "detcd")


def maintain(cluster, writers):
    """Does to the switched cluster what happens to any cluster later."""
    _, upgraded, replaced = cluster.nodes

    # The version stays the same, but kubeadm writes etcd's manifest anew. The flags spare the other
    # pods a restart, and skip what this machine can't do.
    with measured("kubeadm upgrade", writers):
        before = (upgraded.disk / MANIFEST).read_text()
        flags = " --certificate-renewal=false --skip-phases=preflight,addon"
        follow_page("Upgrade Kubernetes later", [upgraded], flags)
        assert (upgraded.disk / MANIFEST).read_text() != before

    with measured("kubeadm reset and join", writers):
        print(replaced.run("kubeadm reset --force"))
        assert not (replaced.disk / "etcd/detcd").exists()
        upgraded.run(f"kubectl delete node {replaced.name}")
        replaced.run(f"{cluster.join_command} --patches /etc/kubernetes/patches")

    with measured("a restart of all nodes", writers):
        for node in cluster.nodes:
            node.kill()
        for node in cluster.nodes:
            node.boot()
    assert_serves("detcd", cluster.nodes)
    for node in cluster.nodes:
        assert_guarded(node, client_port=2379, peer_port=2380)


def found_no_cluster(nodes):
    """Starts the first node alone on an empty disk. Its original manifest lists only itself."""
    for node in nodes:
        node.kill()

    node = nodes[0]
    shutil.rmtree(node.disk / "etcd")
    for step, reason in [("final", "cannot fetch cluster info"), ("give-up", "proxy")]:
        shutil.rmtree(node.disk / "var/log/pods")
        shutil.copy(node.disk / f"root/switch/{step}/etcd.yaml", node.disk / MANIFEST)
        node.boot()

        refusal = f"grep -hE 'level.:.(error|fatal|panic).*{reason}' /var/log/pods/*/etcd/*.log"
        print(wait(f"the refusal of {step}/etcd.yaml", lambda: node.run(refusal), 300)[:400])
        assert_refused(node, ". switch/env; ETCDCTL_ENDPOINTS=https://127.0.0.1:2379 detcdctl endpoint health", "unhealthy")
        node.kill()


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    for name in ["detcd", "detcdctl", "etcd", "kubernetes", "runtime"]:
        parser.add_argument(f"--{name}", required=True)
    options = parser.parse_args()
    contain(seconds_max=4500)

    directory = tempfile.mkdtemp(prefix="detcd-kubeadm-")
    print(f"the logs stay in {directory}/node*/var/log if this fails")
    tools = [options.detcdctl, Path(options.etcd).with_name("etcdutl")]
    cluster = Cluster(directory, options.kubernetes, options.runtime, options.etcd, 3, tools)
    cluster.start()
    # The user is that of packaging/Containerfile.
    cluster.add_image(IMAGE, {"etcd": options.detcd}, user="2379:2379")

    writers = [Writer(node) for node in cluster.nodes]
    await_writes(writers)
    count = switch(cluster.nodes, writers)
    maintain(cluster, writers)
    found_no_cluster(cluster.nodes)
    shutil.rmtree(directory)

    print(f"Kubernetes {cluster.version}, etcd {cluster.etcd_version}: {count} commands, no edit")
    print(f"{sum(len(writer.names) for writer in writers)} objects acknowledged, none lost")
    print("1 passed, 0 failed")


if __name__ == "__main__":
    main()
