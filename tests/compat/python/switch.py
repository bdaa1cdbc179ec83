"""Switches between a real etcd and detcd, under kube-apiserver or under Patroni with PostgreSQL.

Both clusters have three members, TLS and users. Every third command has a kill of detcd's leader in
its middle. No acknowledged write may be lost or doubled, no informer may list again, and Patroni
may not fail over.

    python3 tests/compat/python/switch.py --detcd target/release --etcd DIR --kubernetes DIR kubernetes
    python3 tests/compat/python/switch.py ... --patroni FILE --postgres DIR patroni

The directories have detcd and detcdctl; etcd; kube-apiserver and kubeadm; initdb and
postgres. `--megabytes 1000 --switches 1` moves a large database. `latency` prints the latency of
puts to etcd: alone, with a follower, and through the forwarder.
"""

import argparse
import base64
import contextlib
import http.client
import json
import os
import random
import re
import shutil
import ssl
import statistics
import subprocess
import tempfile
import threading
import time

import kube_apiserver as kube
from kube_apiserver import ask, free_ports, wait

PUBLIC, PRIVATE, PEER, OWN, OWN_PEER = range(5)
PASSWORD = "secret"


class Pair(kube.ControlPlane):
    """Three machines, each with an etcd and a detcd in front of it."""

    def __init__(self, options, root):
        super().__init__(None, options, root)
        ports = free_ports(20)
        self.ports, self.api_port, self.spare = [ports[5 * m : 5 * m + 5] for m in range(3)], ports[15], ports[16:]
        # etcd's gateway refuses a client certificate with a name, so only Kubernetes shows one.
        self.has_certificates = options.clients == "kubernetes"
        self.ca = f"{self.pki}/etcd/ca.crt"
        self.client = [f"{self.pki}/etcd/healthcheck-client.{end}" for end in ("crt", "key")]
        with open(f"{root}/password", "w") as file:
            file.write(PASSWORD)

    def member_flags(self, member, name, client, peer):
        pki = f"{self.pki}/etcd"
        checked = ["--client-cert-auth=true", f"--trusted-ca-file={self.ca}"]
        return [
            f"--name=m{member}", f"--data-dir={self.root}/{name}{member}", "--quota-backend-bytes=8589934592",
            f"--listen-client-urls={self.url(member, client)}", f"--advertise-client-urls={self.url(member, PUBLIC)}",
            f"--listen-peer-urls={self.url(member, peer)}", f"--initial-advertise-peer-urls={self.url(member, peer)}",
            "--initial-cluster=" + ",".join(f"m{m}={self.url(m, peer)}" for m in range(3)),
            f"--cert-file={pki}/server.crt", f"--key-file={pki}/server.key", "--peer-client-cert-auth=true",
            f"--peer-cert-file={pki}/peer.crt", f"--peer-key-file={pki}/peer.key", f"--peer-trusted-ca-file={self.ca}",
            *(checked if self.has_certificates else []),
        ]

    def start_etcd(self, member):
        version = self.output([f"{self.options.etcd}/etcd", "--version"])
        prefix = "experimental-" if "etcd Version: 3.5" in version else ""
        flags = [*self.member_flags(member, "etcd", PRIVATE, PEER), f"--{prefix}watch-progress-notify-interval=5s"]
        self.spawn(f"etcd{member}", [f"{self.options.etcd}/etcd", *flags])

    def start_detcd(self, member):
        certificate = [f"--follow-cert-file={self.client[0]}", f"--follow-key-file={self.client[1]}"]
        user = ["--follow-user=root", f"--follow-password-file={self.root}/password"]
        self.spawn(f"detcd{member}", [
            f"{self.options.detcd}/detcd", *self.member_flags(member, "detcd", OWN, OWN_PEER),
            f"--follow={self.url(member, PRIVATE)}", f"--forward-url={self.url(member, PRIVATE)}",
            f"--listen-front-urls={self.url(member, PUBLIC)}", f"--follow-trusted-ca-file={self.ca}",
            "--watch-progress-notify-interval=5s", *(certificate if self.has_certificates else user),
        ])

    def ctl(self, port, *words):
        """The command line of detcdctl for one port of all machines."""
        who = [f"--cert={self.client[0]}", f"--key={self.client[1]}"]
        return [
            f"{self.options.detcd}/detcdctl", "--endpoints=" + ",".join(self.url(m, port) for m in range(3)),
            f"--cacert={self.ca}", "--command-timeout=30s", "--dial-timeout=10s",
            *(who if self.has_certificates else [f"--user=root:{PASSWORD}"]), *words,
        ]

    def start_source(self):
        for member in range(3):
            self.start_etcd(member)
        wait("etcd", lambda: self.output(self.ctl(PRIVATE, "put", "ready", "1")))
        for user in ["root", "kube-etcd-healthcheck-client", "kube-apiserver-etcd-client"]:
            self.output(self.ctl(PRIVATE, "user", "add", f"{user}:{PASSWORD}"))
            self.output(self.ctl(PRIVATE, "user", "grant-role", user, "root"))
        self.output(self.ctl(PRIVATE, "auth", "enable"))
        for number in range(self.options.megabytes):
            value = os.urandom(500_000).hex()
            subprocess.run(self.ctl(PRIVATE, "put", f"ballast/{number}"), input=value, text=True, check=True, capture_output=True)
        self.output(self.ctl(PRIVATE, "migrate", "check", "--from=" + ",".join(self.url(m, PRIVATE) for m in range(3))))

    def follow(self):
        for member in range(3):
            self.start_detcd(member)
        wait("the copy", lambda: not json.loads(self.output(self.ctl(OWN, "migrate", "status", "-w", "json")))["importing"], 1800)

    def kill_leader(self, command):
        """Kills the leader of detcd at some point of a command."""
        status = json.loads(wait("a status", lambda: self.output(self.ctl(OWN, "endpoint", "status", "-w", "json"))))
        leads = [one["Status"]["header"]["member_id"] == one["Status"]["leader"] for one in status]
        with subprocess.Popen(self.ctl(OWN, "migrate", command), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as running:
            running.stdout.readline()
            # The second line says that clients wait.
            running.stdout.readline() if random.random() < 0.7 else time.sleep(random.random() / 5)
            member = leads.index(True) if any(leads) else 0
            self.processes[f"detcd{member}"].kill()
            self.processes.pop(f"detcd{member}").wait()
            self.start_detcd(member)
            print(f"  {command} with a kill: {running.stdout.read().strip()}", flush=True)

    def switches(self, check):
        """Switches back and forth, and calls `check` after each command."""
        pauses = []
        for number in range(2 * self.options.switches):
            command = ["switch", "back"][number % 2]
            if number % 3 == 2:
                self.kill_leader(command)
            result = wait(command, lambda: self.output(self.ctl(OWN, "migrate", command)), 600).splitlines()[-1]
            pauses += [int(ms) for ms in re.findall(r"after (\d+) ms", result)]
            print(f"  {command}: {result}", flush=True)
            check()
        self.output(self.ctl(OWN, "migrate", "compare"))
        print(f"the gates were closed for {statistics.median(pauses)} ms in the median: {pauses}")


def watch_cache_starts(pair):
    connection = pair.connect()
    connection.request("GET", "/metrics")
    text = connection.getresponse().read().decode()
    return sum(map(float, re.findall(r"^apiserver_watch_cache_initializations_total.* (\S+)$", text, re.M)))


def inform(pair, added):
    """One watch for the whole run. If it ended, an informer would have to list again."""
    connection = pair.connect()
    connection.timeout = None
    connection.request("GET", f"{kube.OBJECTS}?watch=1&timeoutSeconds=86400")
    with contextlib.suppress(OSError, http.client.HTTPException):
        for line in connection.getresponse():
            added.append(json.loads(line)["object"]["metadata"]["name"])


def kubernetes(pair):
    pair.follow()
    pair.start_api_server()
    wait("readiness", lambda: (c := pair.connect(), c.request("GET", "/readyz"), c.getresponse().status)[2] == 200)
    is_over, written, failures, added = threading.Event(), [], [], []
    threads = [threading.Thread(target=kube.write, args=(pair, n, is_over, written, failures), daemon=True) for n in range(2)]
    for thread in [*threads, threading.Thread(target=inform, args=(pair, added), daemon=True)]:
        thread.start()

    times, gaps = [], []

    def note_times():
        while not is_over.is_set():
            times.extend([time.monotonic()] * (len(written) - len(times)))
            time.sleep(0.005)

    def check():
        before = len(written)
        wait("further writes", lambda: len(times) > before + 20)
        begin, end = max(check.seen - 1, 0), len(times)
        gaps.append(round(1000 * max(b - a for a, b in zip(times[begin:end], times[begin + 1 : end]))))
        check.seen = end

    check.seen = 0
    threading.Thread(target=note_times, daemon=True).start()

    check()
    starts = watch_cache_starts(pair)
    pair.switches(check)
    print(f"no write was acknowledged for {statistics.median(gaps[1:])} ms in the median: {gaps[1:]}")
    is_over.set()
    for thread in threads:
        thread.join()
    listed = ask(pair.connect(), "GET", f"{kube.OBJECTS}?labelSelector=kind%3Dload")[1]["items"]
    assert not set(written) - {item["metadata"]["name"] for item in listed}, "acknowledged and lost"
    wait("all events", lambda: set(written) <= set(added), 30)
    assert len(added) == len(set(added)), "an object was created twice"
    assert starts > 0 and watch_cache_starts(pair) == starts, "a watch cache has listed again"
    print(f"{len(written)} writes acknowledged, none lost or doubled, no new list; {len(failures)} failed: {set(failures)}")


def patroni(pair):
    pair.follow()
    home = f"{pair.root}/patroni"
    # PostgreSQL refuses to run as root.
    launcher = ["unshare", "--map-user=65534", "--map-group=65534"] if os.getuid() == 0 else []
    os.mkdir(home)
    shutil.copy(pair.ca, home)
    for number in range(2):
        api, database = (f"127.0.0.1:{port}" for port in pair.spare[2 * number : 2 * number + 2])
        login = {"username": "postgres", "password": PASSWORD}
        with open(f"{home}/{number}.yml", "w") as file:
            json.dump({
                "scope": "db", "name": f"p{number}", "restapi": {"listen": api, "connect_address": api},
                "etcd3": {"hosts": [f"127.0.0.1:{ports[PUBLIC]}" for ports in pair.ports], "protocol": "https",
                          "cacert": f"{home}/ca.crt", "username": "root", "password": PASSWORD},
                "bootstrap": {"dcs": {"ttl": 30, "loop_wait": 2, "retry_timeout": 10}, "initdb": ["no-sync"]},
                "postgresql": {"listen": database, "connect_address": database, "data_dir": f"{home}/{number}",
                               "bin_dir": pair.options.postgres, "pgpass": f"{home}/pass{number}",
                               "parameters": {"unix_socket_directories": home},
                               "authentication": {"superuser": login, "replication": {**login, "username": "replica"}}},
            }, file)
        with open(f"{pair.root}/p{number}.log", "ab") as log:
            command = [*launcher, pair.options.patroni, f"{home}/{number}.yml"]
            pair.processes[f"p{number}"] = subprocess.Popen(command, stdout=log, stderr=log, cwd=home)

    def page(number):
        connection = http.client.HTTPConnection("127.0.0.1", pair.spare[2 * number], timeout=30)
        return ask(connection, "GET", "/patroni")[1]

    def roles():
        return [(one.get("role"), one.get("timeline"), one.get("postmaster_start_time")) for one in map(page, range(2))]

    def check():
        since = time.time() + 2
        wait("Patroni to reach its store", lambda: all(page(n)["dcs_last_seen"] > since for n in range(2)))
        assert roles() == before, f"{before} has become {roles()}"

    try:
        wait("a replica", lambda: any(page(n).get("replication_state") == "streaming" for n in range(2)), 400)
        before = roles()
        pair.switches(check)
        print(f"Patroni has not failed over: {roles()}")
    finally:
        for number in range(2):
            pair.processes[f"p{number}"].terminate()
            pair.processes[f"p{number}"].wait(120)


def latency(pair):
    def measure(name, port):
        context = ssl.create_default_context(cafile=pair.ca)
        connection = http.client.HTTPSConnection("127.0.0.1", pair.ports[0][port], context=context)
        token = ask(connection, "POST", "/v3/auth/authenticate", {"name": "root", "password": PASSWORD})[1]["token"]
        body, took = json.dumps({"key": "a2V5", "value": base64.b64encode(bytes(256)).decode()}), []
        for _ in range(2000):
            begun = time.perf_counter()
            connection.request("POST", "/v3/kv/put", body, {"Authorization": token})
            assert b"revision" in connection.getresponse().read()
            took.append(1000 * (time.perf_counter() - begun))
        print(f"{name:24} median {statistics.median(took):.2f} ms, 99 % {sorted(took)[1980]:.2f} ms")

    measure("etcd alone", PRIVATE)
    pair.follow()
    measure("with a follower", PRIVATE)
    measure("through the forwarder", PUBLIC)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    for name in ["detcd", "etcd", "kubernetes", "patroni", "postgres"]:
        parser.add_argument(f"--{name}", required=name in ["detcd", "etcd", "kubernetes"])
    parser.add_argument("--switches", type=int, default=10)
    parser.add_argument("--megabytes", type=int, default=0)
    parser.add_argument("clients", choices=["kubernetes", "patroni", "latency"])
    options, root = parser.parse_args(), tempfile.mkdtemp(prefix="detcd-switch-")
    print(f"the logs stay in {root} if this fails", flush=True)
    with contextlib.closing(Pair(options, root)) as pair:
        pair.start_source()
        globals()[options.clients](pair)
    shutil.rmtree(root)
    print("1 passed, 0 failed")


if __name__ == "__main__":
    main()
