"""Manages a Helm release in a real cluster, including its pods, volumes and a background writer."""

import base64
import contextlib
import itertools
import json
import re
import shlex
import subprocess
import threading
import time
from pathlib import Path

from kube_apiserver import ask, wait
from kubeadm_cluster.addons import VOLUMES

PAGE = Path(__file__).parents[4] / "docs/operations/helm.md"
NAMESPACE = "store"
RELEASE = "db"
NAME = "db-detcd"
MEMORY_LIMIT_MIB = 256
# Long enough for the kubelet's longest restart backoff in these tests, on a busy machine.
TIMEOUT_SECONDS = 400
WRITE_INTERVAL_SECONDS = 0.5


def member(number):
    return f"{NAME}-{number}"


def endpoint(number):
    return f"https://{member(number)}.{NAME}-members.{NAMESPACE}.svc:2379"


def is_ready(pod):
    conditions = pod["status"].get("conditions", [])
    is_passing = any(it["type"] == "Ready" and it["status"] == "True" for it in conditions)
    return is_passing and "deletionTimestamp" not in pod["metadata"]


class Writer(threading.Thread):
    """Continuously writes new keys from the node through the Service."""

    def __init__(self, node):
        super().__init__(daemon=True)
        self.node = node
        self.acknowledged = []
        self.failure_count = 0
        # The detcdctl flags. `None` pauses writing.
        self.flags = None
        self.lock = threading.Lock()
        self.start()

    def run(self):
        for number in itertools.count():
            time.sleep(WRITE_INTERVAL_SECONDS)
            with self.lock:
                if self.flags is None:
                    continue
                try:
                    self.node.run(f"detcdctl {self.flags} put k{number} v")
                    self.acknowledged.append(f"k{number}")
                except subprocess.CalledProcessError:
                    self.failure_count += 1

    def use(self, flags):
        """Switches to `flags` after any in-flight write has finished."""
        with self.lock:
            self.flags = flags

    @contextlib.contextmanager
    def paused(self):
        flags = self.flags
        self.use(None)
        yield
        self.use(flags)


class Testbed:
    """`chart` is the packaged chart on the node, and `image` the name of its image."""

    def __init__(self, node, chart, image):
        self.node = node
        self.chart = chart
        self.image = image
        self.writer = Writer(node)
        # Extra detcdctl flags needed in a member's pod, beyond its environment variables.
        self.login = ""

    def create_namespace(self):
        """Creates the namespace with the `restricted` Pod Security Standard."""
        self.kubectl(f"create namespace {NAMESPACE}")
        self.kubectl(f"label namespace {NAMESPACE} pod-security.kubernetes.io/enforce=restricted")
        self.kubectl(f"config set-context --current --namespace={NAMESPACE}")

    def remove_release(self):
        """Removes the release and all its state, to isolate the next test."""
        self.writer.use(None)
        self.writer.acknowledged = []
        self.writer.failure_count = 0
        self.login = ""
        self.node.run(f"helm uninstall {RELEASE} --ignore-not-found")
        self.kubectl("delete jobs,pods,secrets,pvc --all --grace-period=1")
        self.kubectl(f"delete configmap {NAME}-cluster --ignore-not-found")

    def kubectl(self, words, **options):
        return self.node.run(f"kubectl {words}", **options)

    def create(self, resource):
        self.kubectl("create -f -", input=json.dumps(resource))

    def get(self, path):
        """Fetches a namespaced core API object or list, such as `pods`."""
        with contextlib.closing(self.node.connect(timeout_seconds=60)) as connection:
            status, body = ask(connection, "GET", f"/api/v1/namespaces/{NAMESPACE}/{path}")
        assert status == 200, body
        return body

    def wait(self, what, done):
        return wait(what, done, TIMEOUT_SECONDS, pause_seconds=1)

    def helm(self, values):
        """Installs or upgrades the release, always with a memory limit. Returns the notes."""
        limit = f"resources.limits.memory={MEMORY_LIMIT_MIB}Mi"
        upgrade = f"helm upgrade --install {RELEASE} {self.chart} --reuse-values"
        return self.node.run(f"{upgrade} --set {limit} --set {shlex.quote(values)}")

    def check_refused(self, values, reason):
        try:
            self.helm(values)
        except subprocess.CalledProcessError as error:
            assert reason in error.stdout, error.stdout
        else:
            raise AssertionError(f"helm has accepted {values}")

    def pods(self):
        """The member pods by name. Fails if any pod was OOM-killed."""
        members = {}
        for pod in self.get("pods")["items"]:
            name = pod["metadata"]["name"]
            assert "OOMKilled" not in json.dumps(pod["status"]), f"{name} has run out of memory"
            if pod["metadata"]["labels"].get("app.kubernetes.io/component") == "member":
                members[name] = pod
        return members

    def containers(self, *numbers):
        """The members' container IDs, which change on every restart."""
        pods = self.pods()
        return [pods[member(number)]["status"]["containerStatuses"][0]["containerID"] for number in numbers]

    def is_ready(self, number):
        pod = self.pods().get(member(number))
        return pod is not None and is_ready(pod)

    def wait_for_log(self, pod, text):
        self.wait(f"`{text}` in the log of {pod}", lambda: text in self.kubectl(f"logs {pod}"))

    def ctl(self, words, number=0):
        """Runs detcdctl in a member's pod."""
        return self.kubectl(f"exec {member(number)} -c detcd -- detcdctl --command-timeout=20s {self.login} {words}")

    def secret(self, name):
        return {key: base64.b64decode(value) for key, value in self.get(f"secrets/{name}")["data"].items()}

    def add_secret(self, name, data):
        encoded = {key: base64.b64encode(value).decode() for key, value in data.items()}
        self.create({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": encoded})

    def add_claim(self, name):
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        self.create({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec})

    def volume(self, claim):
        """The host path of a claim's volume."""
        name = self.get(f"persistentvolumeclaims/{claim}")["spec"]["volumeName"]
        return self.node.disk / VOLUMES.lstrip("/") / name

    def write_with_certificate(self):
        for file, content in self.secret(f"{NAME}-client").items():
            (self.node.disk / "root" / file).write_bytes(content)
        files = "--cacert=ca.crt --cert=tls.crt --key=tls.key"
        self.writer.use(f"--endpoints=https://{NAME}.{NAMESPACE}.svc:2379 {files}")

    def write_without_tls(self):
        self.writer.use(f"--endpoints=http://{NAME}.{NAMESPACE}.svc:2379 {self.login}")

    def settle(self, step, replicas):
        """Waits until the voters match the pods, checks the data, and returns the member IDs."""
        started_at = time.monotonic()
        self.kubectl(f"rollout status statefulset/{NAME} --timeout={TIMEOUT_SECONDS}s")
        ids = self.wait(step, lambda: self._voters(replicas))
        self.wait_for_writes()

        expected = set(self.writer.acknowledged)
        for number in range(replicas):
            lost = expected - self.wait("a read", lambda: self.keys(number))
            assert not lost, f"{member(number)} lacks {sorted(lost)}"

        seconds = time.monotonic() - started_at
        print(f"{step}: {seconds:.0f} s, {len(expected)} writes are there, {self.writer.failure_count} have failed")
        return ids

    def wait_for_writes(self, count=1):
        target = len(self.writer.acknowledged) + count
        self.wait("a write", lambda: self.writer.flags is None or len(self.writer.acknowledged) >= target)

    def keys(self, number=0):
        # The result includes blank lines, so the set is never empty.
        return set(self.ctl("get --prefix k --keys-only", number).split("\n"))

    def _voters(self, replicas):
        """Returns the member IDs if all members are voters and match the ready pods exactly."""
        names = [member(number) for number in range(replicas)]
        pods = self.pods()
        if sorted(pods) != names or not all(map(is_ready, pods.values())):
            return None

        listed = json.loads(self.ctl("member list -w json"))["members"]
        ids = {it.get("name"): it["ID"] for it in listed if not it.get("isLearner")}
        if len(listed) != replicas or set(ids) != set(names):
            return None
        return [ids[name] for name in names]

    def stop_all(self):
        self.helm("replicas=0")
        self.wait("the end of all pods", lambda: not self.pods())

    def run_as_on_page(self, commands):
        """Runs commands of docs/operations/helm.md, with the shell functions that the page defines."""
        functions = re.findall(r"^(?:retain|each_claim|offline)\(\) .*?^}$", PAGE.read_text(), re.MULTILINE | re.DOTALL)
        script = "\n".join([*functions, commands])
        script = script.replace("data-detcd-", f"data-{NAME}-")
        script = script.replace("statefulset detcd", f"statefulset {NAME}")
        return self.node.run(script)

    def delete_volumes(self):
        """Deletes the members' claims with the commands of docs/operations/helm.md, which must retain their volumes."""
        claims = [it for it in self.get("persistentvolumeclaims")["items"] if it["metadata"]["name"].startswith("data-")]
        volumes = " ".join(claim["spec"]["volumeName"] for claim in claims)
        # This is the default of most storage classes, and a claim that was made by hand has no labels.
        self.kubectl(f"""patch pv {volumes} -p '{{"spec":{{"persistentVolumeReclaimPolicy":"Delete"}}}}'""")
        self.kubectl(f"label pvc data-{member(0)} app.kubernetes.io/component-")

        self.run_as_on_page("each_claim retain; each_claim kubectl delete pvc")

        assert "data-" not in self.kubectl("get pvc -o name")
        assert "Delete" not in self.kubectl(f"get pv {volumes}")

    def revision(self):
        return json.loads(self.ctl("get k -w json"))["header"]["revision"]

    def signal(self, name, *numbers):
        """Sends a signal to the processes of these members."""
        for number in numbers:
            pid = self.node.run(f"pgrep --full '^detcd --statefulset --name={member(number)} '")
            self.node.run(f"kill -{name} {pid}")

    def crash(self, *numbers):
        """Deletes pods, freezing their members first to prevent a graceful shutdown."""
        self.signal("STOP", *numbers)
        self.kubectl("delete pod --grace-period=1 " + " ".join(map(member, numbers)))

    def lose(self, *numbers):
        """Crashes these members and deletes their volumes."""
        self.kubectl("delete pvc --wait=false " + " ".join(f"data-{member(number)}" for number in numbers))
        self.crash(*numbers)

    @contextlib.contextmanager
    def volume_unmountable(self, number):
        """Crashes a member and moves its volume so that the pod cannot restart. Yields the new path."""
        volume = self.volume(f"data-{member(number)}")
        hidden = volume.rename(volume.with_suffix(".hidden"))
        self.crash(number)
        yield hidden
        hidden.rename(volume)

    def back_up(self, job):
        """Runs the CronJob once. Returns the log of the backup."""
        self.kubectl(f"create job --from=cronjob/{NAME}-backup {job}")
        self.kubectl(f"wait --for=condition=complete job/{job} --timeout={TIMEOUT_SECONDS}s")
        return self.kubectl(f"logs job/{job}")

    def print_state(self):
        """Prints diagnostics after a failure."""
        script = """kubectl get pods,pvc; kubectl get events | tail -n 30
            for pod in $(kubectl get pods -o name); do echo $pod; kubectl logs --all-containers --tail=15 $pod || true; done"""
        print(self.node.run(script))
