"""Follows docs/tutorials/kubeadm.md on kubeadm nodes with real kubelets.

Using the page's commands, the test aborts a migration, migrates to detcd, and rolls back to etcd,
while a client creates objects through each API server. After each phase, hashes must match, no
acknowledged object may be lost, existing pods must still run, and a new pod must start. The test
prints the downtime of each phase.

    python3 tests/external/python/move_kubeadm.py --detcd DIR --etcd DIR --kubernetes DIR \\
        --runtime DIR [--members 1]

The first directory has detcd, detcdctl and detcdutl, and the second etcd and etcdutl.
`kubeadm_cluster.Cluster` describes the others. It needs root and cgroups v1.
"""

import contextlib
import functools
import os
import re
import shutil
import tempfile
import time

import move
from kube_apiserver import OBJECTS, ask, create, wait
from kubeadm_cluster import PAUSE_IMAGE, REPOSITORY, Cluster, contain
from move import STEP_SECONDS_MAX, Client, Page

IMAGE = f"{REPOSITORY}/detcd:0.0.0"
# Filler objects that make the backup as large as a small cluster's.
BALLAST_COUNT = 60
BALLAST_BYTES = 500_000

TO_DETCD = ["6. Restore for detcd", "7. Start the members"]
TO_ETCD = ["6. Restore for etcd", "7. Start the members"]


def create_object(node, name, value="1"):
    with contextlib.closing(node.connect(timeout_seconds=30)) as connection:
        status, _ = create(connection, name, value)
    return status == 201


def stored_versions(node):
    """The resource version of each object that the clients have created, by its name."""
    _, body = ask(node.connect(timeout_seconds=60), "GET", f"{OBJECTS}?labelSelector=kind%3Dload")
    return {item["metadata"]["name"]: item["metadata"]["resourceVersion"] for item in body.get("items", [])}


def pod_processes(nodes):
    """The processes of the pods created by `start_pod`, as (node name, PID) pairs."""
    return {(node.name, pid) for node in nodes for pid in node.run("pgrep -xf 'pause workload' || true").split()}


def start_pod(nodes):
    """Starts a pod, which exercises the controller manager, scheduler, kubelet and their watches."""
    count = len(pod_processes(nodes))
    command = f"kubectl create deployment workload-{count} --image={PAUSE_IMAGE} -- pause workload"
    nodes[0].run(command)
    wait("a new pod", lambda: len(pod_processes(nodes)) > count, STEP_SECONDS_MAX, pause_seconds=2)


def check_move(title, page, clients, manifest_step, restore_steps, server):
    """Follows the page, with these headings for step 2 and for steps 6 and 7. Returns a summary.

    `server` must serve afterwards.
    """
    print(f"== {title}")
    nodes = page.machines["each node"]
    pods = pod_processes(nodes)
    versions = wait("a list", lambda: stored_versions(nodes[0]))

    page.follow("1. Set up the shell")
    page.follow(manifest_step)

    # An API server compacts every five minutes, so a real cluster's backup never has all history.
    move.type_commands(nodes[0], f"detcdctl compact {max(map(int, versions.values()))}\n")

    began = time.monotonic()
    page.follow("3. Stop the API servers")
    hash_before = move.common_hash(page.follow("4. Save a backup"), nodes)
    move.copy_backup(nodes)
    page.follow("5. Stop the members")

    printed = [page.follow(heading) for heading in restore_steps]
    hash_after = move.common_hash(printed[-1], nodes)
    assert hash_after == hash_before, f"hash changed from {hash_before} to {hash_after}"

    page.follow("8. Start the API servers")
    move.await_progress(clients)
    downtime = move.longest_pause(clients, began)

    move.assert_serves(server, nodes)
    acknowledged = move.acknowledged(clients)
    for node in nodes:
        stored = wait("a list", lambda: stored_versions(node))
        assert acknowledged <= stored.keys(), f"{node.name} lacks {sorted(acknowledged - stored.keys())}"
        assert versions.items() <= stored.items(), f"resource versions have changed on {node.name}"

    start_pod(nodes)
    assert pods < pod_processes(nodes), "a pod has restarted"

    megabytes = (nodes[0].disk / "root/backup.db").stat().st_size / 1e6
    return f"{title}: the API was down for {downtime:.1f} s; {megabytes:.0f} MB; hash and revision {hash_after}"


def start_cluster(directory, options):
    tools = [options.detcd / "detcdctl", options.detcd / "detcdutl", options.etcd / "etcdutl"]
    cluster = Cluster(directory, options.kubernetes, options.runtime, options.etcd / "etcd", options.members, tools)
    cluster.start()
    # The user is that of packaging/Containerfile.
    cluster.add_image(IMAGE, {"etcd": options.detcd / "detcd"}, user="2379:2379")

    first = cluster.nodes[0]
    for number in range(BALLAST_COUNT):
        assert create_object(first, f"ballast-{number}", os.urandom(BALLAST_BYTES // 2).hex())

    first.run("kubectl taint nodes --all node-role.kubernetes.io/control-plane-")
    start_pod(cluster.nodes)
    return cluster


def main():
    options = move.parse_options(__doc__, ["kubernetes"])
    contain(seconds_max=3000)

    directory = tempfile.mkdtemp(prefix="detcd-kubeadm-")
    print(f"the logs stay in {directory}/node*/var/log if this fails")
    cluster = start_cluster(directory, options)
    nodes = cluster.nodes

    images = {"REGISTRY/detcd:VERSION": IMAGE, "ETCD_IMAGE": f"{REPOSITORY}/etcd:{cluster.etcd_version}"}
    page = Page("kubeadm.md", {"each node": nodes, "one node": nodes[:1]}, images)
    [patch] = re.findall(r"```yaml\n(.*?)```", page.text, re.S)
    for node in nodes:
        node.run("mkdir patches; cat > patches/etcd+json.yaml", input=page.fill_in(patch))

    clients = [Client(node.name, functools.partial(create_object, node)) for node in nodes]
    move.await_progress(clients)

    giving_up = [*TO_DETCD, "Abort the migration", "5. Stop the members", *TO_ETCD]
    summaries = [
        check_move("giving up", page, clients, "2. Write detcd's manifest", giving_up, "etcd"),
        check_move("to detcd", page, clients, "2. Write detcd's manifest", TO_DETCD, "detcd"),
        check_move("back to etcd", page, clients, "2. Write etcd's manifest", TO_ETCD, "etcd"),
    ]

    for node in nodes:
        node.kill()
    shutil.rmtree(directory)

    print(f"Kubernetes {cluster.version}, etcd {cluster.etcd_version}, members: {len(nodes)}", *summaries, sep="\n")
    print(f"{len(move.acknowledged(clients))} objects acknowledged, none lost")
    print("1 passed, 0 failed")


if __name__ == "__main__":
    main()
