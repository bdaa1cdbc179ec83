"""Follows docs/tutorials/switch-patroni.md on three nodes whose etcd is a systemd service with TLS and users.

One etcd has flags, one an environment file, and one a configuration file. The cluster goes to
detcd and back, gives up, and then goes to the end, while a client writes on each node. Patroni
itself is in `switch.py`. The arguments are those of `switch_kubeadm.py`, without `--kubernetes`.
"""

import argparse
import itertools
import json
import shutil
import subprocess
import tempfile
import threading
import time
from pathlib import Path

from kube_apiserver import wait
from kubeadm_cluster import Node, contain, create_network
from switch_kubeadm import assert_refused, await_writes, follow_page, measured

PAGE = Path(__file__).resolve().parents[3] / "docs/tutorials/switch-patroni.md"
# Each write starts a process.
WRITE_INTERVAL_SECONDS = 0.5
CLIENT = "detcdctl --endpoints=https://127.0.0.1:2379 --cacert=/etc/etcd/ca.crt --user=root:secret"

# A system manager would set up the whole machine. This is a user's manager, which is given the
# directory of the system's units, with nothing else in it.
START_SYSTEMD = """
mkdir -p /run/systemd/system /run/user .config/systemd /usr/local/bin
rm -rf /etc/systemd/system /etc/systemd/user /usr/lib/systemd/user/*.wants
mkdir /etc/systemd/system
ln -s /etc/systemd/system .config/systemd/user
cat > /usr/local/bin/systemctl << 'END'
#!/bin/sh
XDG_RUNTIME_DIR=/run/user exec /usr/bin/systemctl --user "$@"
END
chmod +x /usr/local/bin/systemctl
XDG_RUNTIME_DIR=/run/user /lib/systemd/systemd --user --log-target=console > /var/log/systemd.log 2>&1 &
"""

MAKE_CERTIFICATES = """
request="openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
$request -subj /CN=ca -keyout ca.key -out ca.crt
$request -subj /CN=etcd -keyout server.key -out server.crt -CA ca.crt -CAkey ca.key \
    -addext basicConstraints=CA:FALSE -addext "subjectAltName=$0"
echo secret > password
"""


class Writer(threading.Thread):
    """Like the one of `switch_kubeadm`, but it puts keys on a node's member."""

    def __init__(self, node):
        super().__init__(daemon=True)
        self.node = node
        self.names = []
        self.times = []
        self.start()

    def run(self):
        for number in itertools.count():
            name = f"load-{self.node.name}-{number}"
            try:
                self.node.run(f"{CLIENT} --command-timeout=2s put {name} 1")
                self.names.append(name)
                self.times.append(time.monotonic())
            except subprocess.CalledProcessError:
                pass
            time.sleep(WRITE_INTERVAL_SECONDS)

    def stored_names(self):
        return set(self.node.run(f"{CLIENT} get --prefix --keys-only load-").split())


def start_etcd(node, nodes, style):
    certificate = {"cert-file": "/etc/etcd/server.crt", "key-file": "/etc/etcd/server.key"}
    settings = {
        "name": node.name,
        "data-dir": "/var/lib/etcd",
        "listen-client-urls": "https://0.0.0.0:2379",
        "advertise-client-urls": f"https://{node.address}:2379",
        "listen-peer-urls": f"http://{node.address}:2380",
        "initial-advertise-peer-urls": f"http://{node.address}:2380",
        "initial-cluster": ",".join(f"{other.name}=http://{other.address}:2380" for other in nodes),
        # The client signs in for each write.
        "bcrypt-cost": 4,
    }

    unit = "[Service]\nType=notify\nUser=daemon\nWorkingDirectory=/\nExecStart=/usr/bin/etcd"
    lines = []
    if style == "flags":
        unit += "".join(f" --{name} {value}" for name, value in (settings | certificate).items())
    elif style == "variables":
        unit += "\nEnvironmentFile=/etc/etcd/settings"
        lines = [f"ETCD_{name.upper().replace('-', '_')}={value}" for name, value in (settings | certificate).items()]
    else:
        unit += " --config-file /etc/etcd/settings"
        settings["client-transport-security"] = certificate
        lines = [f"{name}: {json.dumps(value)}" for name, value in settings.items()]

    node.run(START_SYSTEMD)
    node.run("cat > /etc/etcd/settings", input="\n".join(lines))
    node.run("cat > /etc/systemd/system/etcd.service", input=unit)
    node.run("chown -R daemon /etc/etcd /var/lib/etcd")
    wait("systemd", lambda: node.run("systemctl daemon-reload; echo ready"), 30)

    # A user's manager expects no notifications from services of other users.
    node.run("chmod a+rwx /run/user/systemd /run/user/systemd/notify; systemctl start --no-block etcd")


def start_nodes(directory, options):
    (directory / "usr/bin").mkdir(parents=True)
    for name in ["detcd", "detcdctl", "etcd"]:
        shutil.copy(getattr(options, name), directory / "usr/bin" / name)
    programs = f"{directory}/usr:{Path(options.runtime).resolve()}/usr"
    nodes = [Node(number, directory, programs) for number in [1, 2, 3]]

    secrets = directory / "secrets"
    secrets.mkdir()
    names = "IP:127.0.0.1" + "".join(f",IP:{node.address}" for node in nodes)
    subprocess.run(["sh", "-ec", MAKE_CERTIFICATES, names], cwd=secrets, check=True)

    create_network()
    for node, style in zip(nodes, ["flags", "variables", "file"]):
        shutil.copytree(secrets, node.disk / "etc/etcd")
        node.boot()
        start_etcd(node, nodes, style)

    for node in nodes:
        wait(f"etcd on {node.name}", lambda: node.run("systemctl is-active etcd"), 60)
    for command in ["user add root:secret", "user grant-role root root", "auth enable"]:
        nodes[0].run(f"{CLIENT} {command}")
    return nodes


def interrupt_front(nodes):
    """Ends the step `front` between its two restarts, so that nobody has the public port."""
    node, other, _ = nodes
    node.run("sed '/^install_front/,/^}/s/systemctl restart detcd/exit 1/' switch/install.sh > switch/cut.sh")
    assert_refused(node, "sh switch/cut.sh front", "Installing front/detcd.service")
    assert_refused(other, "sh switch/install.sh front", "not all members are healthy")


def refuse_to_give_up(nodes):
    """The step `give-up` neither costs the quorum nor removes a detcd of somebody else."""
    node, other, _ = nodes
    other.run("systemctl stop etcd")
    assert_refused(node, "sh switch/install.sh give-up", "may cost the quorum")
    other.run("systemctl start etcd")

    unit = "/etc/systemd/system/detcd.service"
    node.run(f"mv {unit} own.service; touch {unit}")
    assert_refused(node, "sh switch/install.sh give-up", "is of another detcd")
    node.run(f"mv own.service {unit}")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    for name in ["detcd", "detcdctl", "etcd", "runtime"]:
        parser.add_argument(f"--{name}", required=True)
    options = parser.parse_args()
    contain(seconds_max=900)

    directory = Path(tempfile.mkdtemp(prefix="detcd-systemd-"))
    print(f"the nodes' files stay in {directory} if this fails")
    nodes = start_nodes(directory, options)
    writers = [Writer(node) for node in nodes]
    await_writes(writers)

    def steps(*headings):
        for heading in headings:
            with measured(heading, writers):
                follow_page(heading, nodes, page=PAGE)

    steps("1. Write the files", "2. Check", "3. Follow")
    interrupt_front(nodes)
    steps("4. Stand in front", "5. Switch", "Go back")
    refuse_to_give_up(nodes)
    steps("Give up")
    for node in nodes:
        assert_refused(node, "systemctl is-active detcd", "inactive")
        node.run(f"rm -r /var/lib/detcd-{node.name}")

    steps("3. Follow", "4. Stand in front", "5. Switch", "6. Finish")
    for node in nodes:
        # With its ports free, only the file in its directory keeps etcd from starting.
        assert_refused(node, "systemctl stop detcd; timeout 30 systemctl start etcd", "Job for etcd.service failed")
        node.kill()
    shutil.rmtree(directory)

    print(f"{sum(len(writer.names) for writer in writers)} writes acknowledged, none lost")
    print("1 passed, 0 failed")


if __name__ == "__main__":
    main()
