"""Follows docs/tutorials/patroni.md with two Patroni/PostgreSQL nodes and a store under systemd.

The store uses TLS and authentication. Using the page's commands, the test aborts a migration,
migrates to detcd, and rolls back to etcd. It then repeats both directions slowly enough for the
leader key to expire. Hashes must match, no acknowledged write may be lost, and PostgreSQL must
accept every write without a restart or failover. The test prints the downtime of each phase.

    python3 tests/external/python/move_patroni.py --detcd DIR --etcd DIR --patroni DIR --postgres DIR \\
        --runtime DIR [--members 1]

The directories have detcd, detcdctl and detcdutl; etcd and etcdutl; patroni and patronictl; and
PostgreSQL's programs. `kubeadm_cluster.Cluster` describes the last. It needs root and cgroups v1.
"""

import base64
import functools
import http.client
import json
import os
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

import move
from kube_apiserver import ask, wait
from kubeadm_cluster import Node, contain, create_network
from move import STEP_SECONDS_MAX, Client, Page

PASSWORD = "secret"
LEADER_KEY = "/service/orders/leader"
API_PORTS = [8008, 8009]
DATABASE_PORTS = [5432, 5433]
# After a long outage, Patroni fails the primary health check between its first read and reacquiring
# the lock, which takes two store requests. This allows two seconds of failed checks.
DENIALS_MAX = 8

# The page's firewall rule needs Patroni to have a user of its own. That user may read all files,
# because the programs can be anywhere.
PATRONI_USER = "65534"
AS_PATRONI = [
    "setpriv", f"--reuid={PATRONI_USER}", f"--regid={PATRONI_USER}", "--clear-groups",
    "--securebits=+no_setuid_fixup", "--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search",
]

# A systemd system instance would configure the whole machine, so run a user instance pointed at an
# emptied system unit directory.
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

# The packaged unit needs a system instance and is tested by the `virtual-machines` stage.
UNIT = """[Service]
Type=notify
User={server}
WorkingDirectory=/
ExecStart=/usr/bin/{server} --config-file /etc/{server}/{server}.yaml
TimeoutStartSec=infinity
StandardOutput=append:/var/log/{server}.log

[Install]
WantedBy=default.target
"""
DATA_DIRECTORIES = {"etcd": "/var/lib/etcd/default", "detcd": "/var/lib/detcd/default.etcd"}

MAKE_CERTIFICATES = """
request="openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
# Python, and therefore Patroni, rejects a CA without a key usage.
$request -subj /CN=ca -keyout ca.key -out ca.crt -addext keyUsage=critical,keyCertSign
$request -subj /CN=etcd -keyout server.key -out server.crt -CA ca.crt -CAkey ca.key \
    -addext basicConstraints=CA:FALSE -addext "subjectAltName=$0"
chmod a+r server.key
"""

CREATE_USERS = [
    "role add patroni",
    "role grant-permission patroni readwrite /service/orders/ --prefix",
    f"user add patroni:{PASSWORD}",
    "user grant-role patroni patroni",
    f"user add root:{PASSWORD}",
    "user grant-role root root",
    "auth enable",
]
DETCDCTL = "detcdctl --endpoints=https://127.0.0.1:2379 --cacert=/etc/etcd/ca.crt --command-timeout=60s"


def output(*command, **options):
    return subprocess.run(command, check=True, capture_output=True, text=True, **options).stdout


def install_servers(node, nodes):
    """Gives etcd and detcd a user, a unit and the same settings, and starts etcd."""
    settings = {
        "name": node.name,
        "listen-client-urls": "https://0.0.0.0:2379",
        "advertise-client-urls": f"https://{node.address}:2379",
        "listen-peer-urls": f"http://{node.address}:2380",
        "initial-advertise-peer-urls": f"http://{node.address}:2380",
        "initial-cluster": ",".join(f"{other.name}=http://{other.address}:2380" for other in nodes),
        "client-transport-security": {"cert-file": "/etc/etcd/server.crt", "key-file": "/etc/etcd/server.key"},
        # The clients log in for each write.
        "bcrypt-cost": 4,
    }

    node.run(START_SYSTEMD)
    for server, data_directory in DATA_DIRECTORIES.items():
        node.run(f"id {server} || useradd --system --no-log-init {server}")
        node.run(f"mkdir -p /etc/{server} /var/lib/{server}; chown {server}: /var/lib/{server}")
        node.run(f"cat > /etc/{server}/{server}.yaml", input=json.dumps(settings | {"data-dir": data_directory}))
        node.run(f"cat > /etc/systemd/system/{server}.service", input=UNIT.format(server=server))
    wait("systemd", lambda: node.run("systemctl daemon-reload; echo ready"))

    # A systemd user instance does not expect notifications from other users' services.
    node.run("chmod a+rwx /run/user/systemd /run/user/systemd/notify")
    node.run("systemctl enable --now --no-block etcd")


def start_store(directory, options):
    """Boots the store machines, and starts etcd on them. Returns the machines."""
    binaries = directory / "usr/bin"
    binaries.mkdir(parents=True)
    for name in ["detcd", "detcdctl", "detcdutl"]:
        shutil.copy(options.detcd / name, binaries)
    for name in ["etcd", "etcdutl"]:
        shutil.copy(options.etcd / name, binaries)

    programs = f"{directory}/usr:{options.runtime}/usr"
    nodes = [Node(number, directory, programs) for number in range(1, options.members + 1)]

    certificates = directory / "certificates"
    certificates.mkdir()
    names = "IP:127.0.0.1" + "".join(f",IP:{node.address}" for node in nodes)
    output("sh", "-ec", MAKE_CERTIFICATES, names, cwd=certificates)

    create_network()
    for node in nodes:
        shutil.copytree(certificates, node.disk / "etc/etcd")
        node.boot()
        install_servers(node, nodes)

    for node in nodes:
        wait(f"etcd on {node.name}", lambda: node.run("systemctl is-active etcd"))
    for command in CREATE_USERS:
        nodes[0].run(f"{DETCDCTL} {command}")
    return nodes


class DatabaseMachine:
    """Two nodes of Patroni with their default timeouts, in the test's own network namespace.

    An application writes to the primary all the time, and a load balancer checks it.
    """

    def __init__(self, directory, options, nodes):
        self.home = directory / "patroni"
        self.home.mkdir()
        os.chown(self.home, int(PATRONI_USER), int(PATRONI_USER))
        self.ca = directory / "certificates/ca.crt"

        (self.home / "iptables").symlink_to(options.runtime / "usr/sbin/xtables-legacy-multi")
        [extensions] = options.runtime.glob("usr/lib/*/xtables")
        self.environment = {
            "PATH": f"{self.home}:{options.patroni}:{options.postgres}:/usr/sbin:/usr/bin:/sbin:/bin",
            "HOME": self.home,
            "PGPASSWORD": PASSWORD,
            "LD_LIBRARY_PATH": extensions.parent,
            "XTABLES_LIBDIR": extensions,
            "XTABLES_LOCKFILE": self.home / "xtables.lock",
        }
        self.run("ip link set lo up")

        # The first node becomes the primary.
        self.processes = [self._start_patroni(0, nodes)]
        wait("a primary", self.is_primary, STEP_SECONDS_MAX)
        self.processes.append(self._start_patroni(1, nodes))
        wait("a replica", lambda: self.status(1).get("replication_state") == "streaming", STEP_SECONDS_MAX)

        self.sql("create table load (name text)")
        self.application = Client("application", lambda name: self.sql(f"insert into load values ('{name}')"))
        self.load_balancer = Client("balancer", lambda _: self.is_primary())

    def _start_patroni(self, number, nodes):
        api = f"127.0.0.1:{API_PORTS[number]}"
        database = f"127.0.0.1:{DATABASE_PORTS[number]}"
        config = {
            "scope": "orders",
            "name": f"patroni{number}",
            "restapi": {"listen": api, "connect_address": api},
            "etcd3": {
                "hosts": [f"{node.address}:2379" for node in nodes],
                "protocol": "https",
                "cacert": str(self.ca),
                "username": "patroni",
                "password": PASSWORD,
            },
            "bootstrap": {"dcs": {"ttl": 30, "loop_wait": 10, "retry_timeout": 10}, "initdb": ["no-sync"]},
            "postgresql": {
                "listen": database,
                "connect_address": database,
                "data_dir": f"{self.home}/data{number}",
                "pgpass": f"{self.home}/pgpass{number}",
                "parameters": {"unix_socket_directories": str(self.home)},
                "authentication": {
                    "superuser": {"username": "postgres", "password": PASSWORD},
                    "replication": {"username": "replica", "password": PASSWORD},
                },
            },
        }
        (self.home / f"{number}.yml").write_text(json.dumps(config))

        with (self.home / f"{number}.log").open("ab") as log:
            command = [*AS_PATRONI, "patroni", f"{number}.yml"]
            return subprocess.Popen(command, env=self.environment, cwd=self.home, stdout=log, stderr=log)

    def run(self, script, **options):
        """Like `Node.run`. The commands run as root."""
        try:
            return output("sh", "-ec", f"exec 2>&1\n{script}", env=self.environment, cwd=self.home, **options)
        except subprocess.CalledProcessError as error:
            error.add_note(error.stdout)
            raise

    def sql(self, statement):
        return self.run(f'psql -h 127.0.0.1 -p {DATABASE_PORTS[0]} -U postgres -c "{statement}"')

    def ask_patroni(self, number, path):
        return ask(http.client.HTTPConnection("127.0.0.1", API_PORTS[number], timeout=60), "GET", path)

    def status(self, number):
        return self.ask_patroni(number, "/patroni")[1]

    def is_primary(self):
        """Runs a load balancer's primary check against the first node."""
        return self.ask_patroni(0, "/primary")[0] == 200

    def roles(self):
        """Returns the status fields that a failover or PostgreSQL restart would change."""
        statuses = [self.status(0), self.status(1)]
        return [(one["role"], one["timeline"], one["postmaster_start_time"]) for one in statuses]

    def put(self, node, key):
        """Writes a key as Patroni's OS user, so that the page's firewall rule blocks it too."""
        token = self._post(node, "auth/authenticate", {"name": "root", "password": PASSWORD})["token"]
        body = {"key": base64.b64encode(key.encode()).decode()}
        return "header" in self._post(node, "kv/put", body, f"-HAuthorization: {token}")

    def _post(self, node, path, body, *flags):
        curl = ["curl", "-fsS", "--max-time", "10", "--cacert", self.ca, "--data", json.dumps(body), *flags]
        return json.loads(output(*AS_PATRONI, *curl, f"https://{node.address}:2379/v3/{path}", env=self.environment))

    def kill(self):
        """Stops Patroni and PostgreSQL immediately so that their files can be removed.

        A graceful Patroni shutdown would hang waiting for PostgreSQL, which is never reaped here.
        """
        for number, process in enumerate(self.processes):
            process.kill()
            process.wait()
            stop = ["pg_ctl", "stop", "--mode=immediate", f"--pgdata={self.home}/data{number}"]
            output(*AS_PATRONI, *stop, env=self.environment, cwd=self.home)


def read(node, arguments):
    return node.run(f"{DETCDCTL} --user=root:{PASSWORD} get {arguments}").split()


def check_move(title, page, clients, replace_steps, server, is_slow=False):
    """Follows the page, with these headings for step 5. Returns a summary.

    `server` must serve afterwards. A slow operator lets the leader key expire before step 7.
    """
    print(f"== {title}")
    nodes = page.machines["each store machine"]
    [databases] = page.machines["each database machine"]

    load_balancer = databases.load_balancer
    denials_before = len(load_balancer.failures)

    page.follow("1. Set up the shell")
    page.follow("2. Pause Patroni")

    began = time.monotonic()
    page.follow("3. Block Patroni's connections")
    hash_before = move.common_hash(page.follow("4. Save a backup"), nodes)
    move.copy_backup(nodes)
    for heading in replace_steps:
        page.follow(heading)

    hash_after = move.common_hash(page.follow("6. Compare the hashes"), nodes)
    assert hash_after == hash_before, f"hash changed from {hash_before} to {hash_after}"
    if is_slow:
        wait("the end of the leader key", lambda: not read(nodes[0], LEADER_KEY), pause_seconds=1)

    page.follow("7. Unblock Patroni's connections")
    page.follow("8. Resume Patroni")
    pause_seconds = time.monotonic() - began
    move.await_progress(clients)
    downtime = move.longest_pause(clients, began)

    # If Patroni makes a wrong decision, it does so in the first cycles after resuming.
    resumed_at = time.time()
    for number in range(2):
        wait("two rounds of Patroni", lambda: databases.status(number)["dcs_last_seen"] > resumed_at + 15)
        assert not databases.status(number).get("pause"), "Patroni is still paused"
    assert read(nodes[0], LEADER_KEY) == [LEADER_KEY, "patroni0"]

    denials = load_balancer.failures[denials_before:]
    assert len(denials) <= DENIALS_MAX, f"too many failed primary checks: {denials}"

    move.assert_serves(server, nodes)
    acknowledged = move.acknowledged(clients)
    for node in nodes:
        lost = acknowledged - set(read(node, "--prefix --keys-only load-"))
        assert not lost, f"{node.name} lacks {sorted(lost)}"

    return (
        f"{title}: the store was away for {downtime:.1f} s; steps 3 to 8 took {pause_seconds:.1f} s; "
        f"{len(denials)} checks of /primary failed; hash and revision {hash_after}"
    )


def main():
    options = move.parse_options(__doc__, ["patroni", "postgres"])
    contain(seconds_max=1500)

    directory = Path(tempfile.mkdtemp(prefix="detcd-patroni-"))
    print(f"the logs stay in {directory} if this fails")
    nodes = start_store(directory, options)
    databases = DatabaseMachine(directory, options, nodes)
    roles = databases.roles()

    machines = {
        "each store machine": nodes,
        "one store machine": nodes[:1],
        "each database machine": [databases],
        "one database machine": [databases],
    }
    placeholders = {
        "PASSWORD": PASSWORD,
        "/etc/patroni/patroni.yml": "0.yml",
        "--uid-owner postgres": f"--uid-owner {PATRONI_USER}",
    }
    page = Page("patroni.md", machines, placeholders)

    clients = [Client(node.name, functools.partial(databases.put, node)) for node in nodes]
    move.await_progress(clients)

    to_detcd = ["5. Replace etcd with detcd"]
    to_etcd = ["5. Replace detcd with etcd"]
    summaries = [
        check_move("giving up", page, clients, [*to_detcd, "6. Compare the hashes", "Abort the migration"], "etcd"),
        check_move("to detcd", page, clients, to_detcd, "detcd"),
        check_move("back to etcd", page, clients, to_etcd, "etcd"),
        check_move("slowly to detcd", page, clients, to_detcd, "detcd", is_slow=True),
        check_move("slowly back to etcd", page, clients, to_etcd, "etcd", is_slow=True),
    ]

    application = databases.application
    move.await_progress([application, databases.load_balancer])
    assert not application.failures, f"PostgreSQL has refused writes: {application.failures}"
    assert databases.roles() == roles, f"{roles} has become {databases.roles()}"

    databases.kill()
    for node in nodes:
        node.kill()
    shutil.rmtree(directory)

    print(f"members: {len(nodes)}", *summaries, sep="\n")
    print(f"{len(move.acknowledged(clients))} puts acknowledged, none lost")
    print(f"PostgreSQL took all {len(application.acknowledged)} writes, without a restart or a failover")
    print("1 passed, 0 failed")


if __name__ == "__main__":
    main()
