"""Runs the pods of one namespace as processes, in the place of a scheduler, a kubelet and DNS.

Each pod gets a new address in a network namespace, and a root with only the binaries, the system's
libraries and its volumes. It runs as the user that it names. A claim is a directory. The caller must
be root in network, mount and process namespaces of its own.
"""

import base64
import itertools
import os
import re
import shlex
import shutil
import signal
import subprocess
import threading
import time
import urllib.request

NODE = "10.99.0.1"
LIBRARIES = ["/lib", "/lib64", "/usr/lib"]


def sh(script):
    subprocess.run(["sh", "-ec", script], check=True)


def make_network():
    sh(f"""mount -t tmpfs tmpfs /run; ip link set lo up; ip link add bridge type bridge
           ip link set bridge address 02:00:00:00:00:01 up; ip address add {NODE}/16 dev bridge""")


class Kubelet:
    """`api(method, path, body)` returns the response of the API server, or None for 404."""

    def __init__(self, api, namespace, binaries, root, api_port, api_ca):
        self.api, self.namespace, self.binaries, self.root = api, namespace, binaries, root
        self.api_port, self.api_ca = api_port, api_ca
        self.core = f"/api/v1/namespaces/{namespace}"
        self.pods, self.numbers, self.hosts = {}, itertools.count(2), None
        # The names of pods whose node is down: their containers do not start.
        self.down = set()
        self.failures = []
        self.write_hosts()
        threading.Thread(target=self.guarded, args=[self.run], daemon=True).start()

    def guarded(self, work):
        try:
            work()
        except Exception as error:
            self.failures.append(repr(error))
            raise

    def run(self):
        while True:
            for found in self.api("GET", f"{self.core}/pods")["items"]:
                uid = found["metadata"]["uid"]
                if uid in self.pods:
                    self.pods[uid].is_deleted = "deletionTimestamp" in found["metadata"]
                elif (claims := self.claims(found)) is not None and self.bind(found):
                    self.pods[uid] = pod = Pod(self, found, next(self.numbers), claims)
                    threading.Thread(target=self.guarded, args=[pod.run], daemon=True).start()
            self.write_hosts()
            time.sleep(0.5)

    def claims(self, pod):
        """The directory of each volume with a claim; None while a claim is missing."""
        found = {}
        for volume in pod["spec"]["volumes"]:
            if name := volume.get("persistentVolumeClaim", {}).get("claimName"):
                claim = self.api("GET", f"{self.core}/persistentvolumeclaims/{name}")
                if not claim or "deletionTimestamp" in claim["metadata"]:
                    return None
                found[volume["name"]] = f"{self.root}/{name}-{claim['metadata']['uid']}"
        return found

    def bind(self, pod):
        name = pod["metadata"]["name"]
        binding = {"metadata": {"name": name}, "target": {"name": "node"}}
        return self.api("POST", f"{self.core}/pods/{name}/binding", binding)

    def alive(self):
        return {pod.name: pod for pod in list(self.pods.values()) if not pod.is_gone}

    def write_hosts(self):
        """A headless Service names each of its pods, and another one a pod that is ready."""
        lines = ["127.0.0.1 localhost"]
        for service in self.api("GET", f"{self.core}/services")["items"]:
            spec, name = service["spec"], service["metadata"]["name"]
            domain = f"{name}.{self.namespace}.svc"
            pods = [p for p in self.alive().values() if spec["selector"].items() <= p.labels.items()]
            pods = [pod for pod in pods if pod.serves() or spec.get("publishNotReadyAddresses")]
            if spec["clusterIP"] == "None":
                named = [pod for pod in pods if pod.spec.get("subdomain") == name]
                lines += [f"{pod.address} {pod.name}.{domain}" for pod in named]
            else:
                lines += [f"{pod.address} {domain}" for pod in pods[:1]]
        if lines != self.hosts:
            self.hosts = lines
            # In place and at one length, because the file is mounted and may be read meanwhile.
            file = os.open(f"{self.root}/hosts", os.O_WRONLY | os.O_CREAT, 0o644)
            os.write(file, ("\n".join(lines) + "\n").ljust(4096, "\n").encode())
            os.close(file)


class Pod:
    def __init__(self, kubelet, found, number, claims):
        self.kubelet, self.spec, self.number = kubelet, found["spec"], number
        self.name, self.labels = found["metadata"]["name"], found["metadata"]["labels"]
        self.uid, self.path = found["metadata"]["uid"], f"{kubelet.core}/pods/{self.name}"
        self.address, self.dir = f"10.99.{number // 250}.{number % 250 + 2}", f"{kubelet.root}/{number}"
        self.log = f"{kubelet.root}/{self.name}.log"
        self.container, self.volumes = self.spec["containers"][0], claims
        self.is_deleted = self.is_gone = self.is_ready = False
        self.process, self.restarts = None, 0

    def serves(self):
        return self.is_ready and not self.is_deleted

    def run(self):
        self.prepare()
        for container in self.spec.get("initContainers", []):
            while self.start(container).wait() != 0 and not self.is_deleted:
                time.sleep(1)
        while not self.is_deleted:
            if self.name not in self.kubelet.down:
                self.process = self.start(self.container)
                self.report("Running")
                self.watch()
                if self.spec["restartPolicy"] == "Never":
                    self.report("Succeeded" if self.process.wait() == 0 else "Failed")
                    break
                self.restarts += not self.is_deleted
            time.sleep(1)
        while not self.is_deleted:
            time.sleep(0.5)
        sh(f"ip link delete port{self.number}; ip netns delete pod{self.number}")
        self.is_gone = True
        self.kubelet.api("DELETE", self.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})

    def watch(self):
        """Probes the container until it ends, and stops it if the pod is deleted."""
        failed = 0
        while self.process.poll() is None and not self.is_deleted:
            failed = 0 if self.passes("livenessProbe") else failed + 1
            assert failed < 60, f"{self.name} fails its liveness probe"
            self.set_ready(self.passes("readinessProbe"))
            time.sleep(1)
        self.process.send_signal(signal.SIGTERM)
        # A member that needs to be killed fails the test.
        self.process.wait(self.spec["terminationGracePeriodSeconds"])
        self.set_ready(False)

    def passes(self, kind):
        if not (probe := self.container.get(kind)):
            return True
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        url = f"http://{self.address}:{ports[probe['httpGet']['port']]}{probe['httpGet']['path']}"
        try:
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            return opener.open(url, timeout=probe["timeoutSeconds"]).read() is not None
        except OSError:
            return False

    def set_ready(self, is_ready):
        if is_ready != self.is_ready:
            self.is_ready = is_ready
            self.report("Running")

    def report(self, phase):
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        ready = {"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": now}
        self.kubelet.api("PATCH", f"{self.path}/status", {"status": {"phase": phase, "conditions": [ready]}})

    def prepare(self):
        n, kubelet = self.number, self.kubelet
        sh(f"""ip netns add pod{n}; ip link add port{n} type veth peer name eth0 netns pod{n}
               ip link set port{n} master bridge up; ip -n pod{n} link set lo up
               ip -n pod{n} address add {self.address}/16 dev eth0; ip -n pod{n} link set eth0 up""")
        group = self.spec["securityContext"]["fsGroup"]
        for path in self.volumes.values():
            sh(f"install -d -g {group} -m 2775 {path}")
        for volume in self.spec["volumes"]:
            if secret := volume.get("secret"):
                data = kubelet.api("GET", f"{kubelet.core}/secrets/{secret['secretName']}")["data"]
                files = {name: base64.b64decode(text).decode() for name, text in data.items()}
            elif "projected" in volume:
                account = f"{kubelet.core}/serviceaccounts/{self.spec['serviceAccountName']}"
                token = kubelet.api("POST", f"{account}/token", {"spec": {}})["status"]["token"]
                files = {"token": token, "namespace": kubelet.namespace, "ca.crt": kubelet.api_ca}
            else:
                continue
            self.volumes[volume["name"]] = path = f"{self.dir}/{volume['name']}"
            os.makedirs(path)
            for name, text in files.items():
                with open(f"{path}/{name}", "w") as file:
                    file.write(text)
                os.chown(file.name, 0, group)
                os.chmod(file.name, (secret or volume["projected"])["defaultMode"])
        sh(f"""mkdir -p {self.dir}/root/etc; cd {self.dir}/root/etc; touch hosts
               echo 'hosts: files' > nsswitch.conf""")

    def command(self, container, words):
        """The command line that runs `words` in a container."""
        variables = {"PATH": "/usr/local/bin", "KUBERNETES_SERVICE_HOST": NODE,
                     "KUBERNETES_SERVICE_PORT": str(self.kubelet.api_port)}
        for variable in container["env"]:
            variables[variable["name"]] = variable.get("value", self.name)
        words = [re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], word) for word in words]
        mounts = [(path, path) for path in LIBRARIES + ["/proc", "/dev"] if os.path.exists(path)]
        mounts += [(self.kubelet.binaries, "/usr/local/bin"), (f"{self.kubelet.root}/hosts", "/etc/hosts")]
        mounts += [(self.volumes[it["name"]], it["mountPath"]) for it in container["volumeMounts"]]
        user = "--userspec={runAsUser}:{runAsGroup}".format(**self.spec["securityContext"])
        script = [f"mount --bind -o X-mount.mkdir {source} {self.dir}/root{path}" for source, path in mounts]
        script.append("exec env -i " + shlex.join(
            [f"{name}={value}" for name, value in variables.items()]
            + [shutil.which("chroot"), user, f"{self.dir}/root", *words]))
        return ["nsenter", f"--net=/run/netns/pod{self.number}", "unshare", "--mount", "sh", "-ec", "\n".join(script)]

    def start(self, container):
        with open(self.log, "ab") as log:
            return subprocess.Popen(self.command(container, container["command"]), stdout=log, stderr=log)

    def execute(self, *words):
        """Like `kubectl exec`. Returns the output."""
        command = self.command(self.container, words)
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout
