"""Takes the Helm chart through its life, with helm and Kubernetes' own API server and controllers.

kubelet.py runs the pods. Authentication is on, a client writes all the time, and no acknowledged
write may be lost. No step uses a member command. helm, kubectl, kube-apiserver and
kube-controller-manager must be in PATH; `cargo xtask nightly chart` sees to that.

    unshare --net --mount --pid --fork --mount-proc python3 chart.py CHART BINARIES WORK_DIRECTORY
"""

import base64
import contextlib
import glob
import http.client
import itertools
import json
import os
import shutil
import ssl
import subprocess
import sys
import threading
import time

from kubelet import NODE, Kubelet, make_network, sh

CHART, BINARIES, ROOT = map(os.path.abspath, sys.argv[1:])
NAMESPACE, NAME, API_PORT, TOKEN = "store", "db-detcd", 6443, "admin"
CONTROLLERS = "statefulset,job,serviceaccount,garbagecollector,pvc-protection,disruption"
TIMEOUT_SECONDS = 300


def api(method, path, body=None):
    kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
    connection = http.client.HTTPSConnection(NODE, API_PORT, context=TRUST)
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": kind}
    connection.request(method, path, body and json.dumps(body), headers)
    response = connection.getresponse()
    text = response.read()
    connection.close()
    if response.status in (404, 409):
        return None
    assert response.status < 300, f"{method} {path}: {text}"
    return json.loads(text)


def run(line):
    return subprocess.run(line.split(), check=True, capture_output=True, text=True).stdout


def spawn(name, line):
    with open(f"{ROOT}/{name}.log", "ab") as log:
        subprocess.Popen(line.split(), stdout=log, stderr=log)


def wait(what, done):
    """Calls `done` until it returns something true, and returns that."""
    until, last = time.time() + TIMEOUT_SECONDS, None
    while time.time() < until:
        assert not (kubelet and kubelet.failures), kubelet.failures
        try:
            if last := done():
                return last
        except subprocess.CalledProcessError as error:
            last = error.stderr
        time.sleep(1)
    raise AssertionError(f"gave up waiting for {what}: {last}")


def start_kubernetes():
    """Its store is detcd too. Returns the certificate of the API server."""
    make_network()
    sh(f"""mkdir -p {ROOT}/bin; cd {ROOT}; cp {BINARIES}/detcd {BINARIES}/detcdctl {BINARIES}/detcdutl bin
           echo {TOKEN},admin,admin,system:masters > tokens.csv; openssl genrsa -out accounts.key 2048""")
    os.environ.update(KUBECONFIG=f"{ROOT}/kubeconfig", HOME=ROOT, NO_PROXY=NODE)
    spawn("store", f"{ROOT}/bin/detcd --data-dir={ROOT}/store")
    spawn("apiserver", f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir={ROOT}/api
        --advertise-address={NODE} --secure-port={API_PORT} --token-auth-file={ROOT}/tokens.csv
        --authorization-mode=RBAC --service-cluster-ip-range=10.98.0.0/24
        --service-account-issuer=https://kubernetes --service-account-key-file={ROOT}/accounts.key
        --service-account-signing-key-file={ROOT}/accounts.key""")
    run(f"kubectl config set-cluster test --server=https://{NODE}:{API_PORT} --insecure-skip-tls-verify")
    run(f"kubectl config set-credentials admin --token={TOKEN}")
    run(f"kubectl config set-context test --cluster=test --user=admin --namespace={NAMESPACE}")
    run("kubectl config use-context test")
    wait("the API server", lambda: run("kubectl get --raw /readyz"))
    spawn("controllers", f"""kube-controller-manager --kubeconfig={ROOT}/kubeconfig --secure-port=0
        --leader-elect=false --controllers={CONTROLLERS}""")
    with open(f"{ROOT}/api/apiserver.crt") as file:
        return file.read()


def add_claim(name):
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    api("POST", f"/api/v1/namespaces/{NAMESPACE}/persistentvolumeclaims", {"metadata": {"name": name}, "spec": claim})


def prepare_namespace():
    """The strictest standard for pods, a claim for backups, and the operator's kinds without a schema."""
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    api("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
    add_claim("backups")
    for kind in ["ServiceMonitor", "PrometheusRule"]:
        plural, group = f"{kind.lower()}s", "monitoring.coreos.com"
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        version = {"name": "v1", "served": True, "storage": True, "schema": schema}
        spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": [version]}
        api("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
            {"metadata": {"name": f"{plural}.{group}"}, "spec": spec})
    run("kubectl wait --for=condition=established crd --all --timeout=120s")


def helm(values):
    run(f"helm upgrade --install db {CHART} --reuse-values --set {values}")


def refused(line, reason):
    called = subprocess.run(line.split(), capture_output=True, text=True)
    assert called.returncode != 0 and reason in called.stderr, f"{line}: {called.stderr}"


@contextlib.contextmanager
def logs(number, text):
    """Waits after the block until the pod has logged this text since the block began."""
    with open(f"{ROOT}/{NAME}-{number}.log") as log:
        begin = log.seek(0, os.SEEK_END)
        yield
        wait(text, lambda: log.seek(begin) is not None and text in log.read())


def pods():
    return {name: pod for name, pod in kubelet.alive().items() if pod.labels["app.kubernetes.io/component"] == "member"}


def pod(number):
    return pods()[f"{NAME}-{number}"]


def ctl(*words):
    return pod(0).execute("detcdctl", "--command-timeout=20s", *words)


def settle(step, replicas):
    """Waits until exactly the pods are the voters, and checks the data. Returns their ids."""
    names, begun = [f"{NAME}-{number}" for number in range(replicas)], time.time()

    def members():
        run(f"kubectl rollout status statefulset/{NAME} --timeout=20s")
        if sorted(pods()) != names or not all(it.serves() for it in pods().values()):
            return None
        listed = json.loads(ctl("member", "list", "-w", "json"))["members"]
        ids = {it.get("name"): it["ID"] for it in listed if not it.get("isLearner")}
        return len(listed) == replicas and set(ids) == set(names) and [ids[name] for name in names]

    ids = wait(step, members)
    count = len(writer.acknowledged)
    wait("a write", lambda: writer.is_paused or len(writer.acknowledged) > count)
    expected = set(writer.acknowledged)
    for it in pods().values():
        found = wait("a read", lambda: [it.execute("detcdctl", "get", "--prefix", "k", "--keys-only")])
        assert not (lost := expected - set(found[0].split())), f"{it.name} lacks {lost}"
    print(f"{step}: {time.time() - begun:.0f} s, {len(expected)} writes are there, {writer.failed} have failed", flush=True)
    return ids


def stop_all():
    helm("replicas=0")
    wait("the end of all pods", lambda: not pods())


def delete_volumes():
    run("kubectl delete pvc -l app.kubernetes.io/instance=db,app.kubernetes.io/component=member")


def lose(*numbers):
    """These pods lose their volumes at once."""
    lost = [pod(number) for number in numbers]
    kubelet.down.update(it.name for it in lost)
    for it in lost:
        it.process.kill()
        run(f"kubectl delete pvc data-{it.name} --wait=false")
    run("kubectl delete pod " + " ".join(it.name for it in lost))
    kubelet.down.clear()


def check_values():
    template = f"helm template db {CHART} --set"
    for wrong, reason in [("backup.clam=x", "clam"), ("replica=5", "replica"), ("replicas=10", "replicas")]:
        refused(f"{template} {wrong}", reason)
    for name in ["my.db", "1db"]:
        refused(f"helm template {name} {CHART}", "no name for a Service")
    assert "--auto-compaction-retention=1h" in run(f"{template} args={{--log-level=debug}}")


class Writer(threading.Thread):
    """Writes to the Service."""

    def __init__(self):
        super().__init__(daemon=True)
        self.acknowledged, self.failed, self.is_paused, self.scheme = [], 0, False, "https"
        self.lock = threading.Lock()

    def run(self):
        for number in itertools.count():
            time.sleep(0.5)
            with self.lock:
                if not self.is_paused and (ready := [it for it in pods().values() if it.serves()]):
                    try:
                        endpoint = f"--endpoints={self.scheme}://{NAME}.{NAMESPACE}.svc:2379"
                        ready[0].execute("detcdctl", endpoint, "put", f"k{number}", "v")
                        self.acknowledged.append(f"k{number}")
                    except subprocess.CalledProcessError:
                        self.failed += 1

    def pause(self):
        with self.lock:
            self.is_paused = True


def scale():
    helm("replicas=1,backup.claim=backups,backup.schedule=@yearly,monitoring.enabled=true,tls.days=90")
    first, first_pod = settle("install with 1", 1), pod(0)
    ctl("user", "add", "root", "--no-password")
    ctl("user", "grant-role", "root", "root")
    ctl("auth", "enable")
    for replicas in [3, 5, 3]:
        helm(f"replicas={replicas}")
        assert settle(f"scale to {replicas}", replicas)[0] == first[0]
    assert pod(0) is first_pod and first_pod.restarts == 0, "scaling restarts no other pod"


def lose_a_volume():
    before = settle("before a loss", 3)
    lose(0)
    after = settle("the first member loses its volume", 3)
    assert after[0] != before[0] and after[1:] == before[1:]


def lose_a_volume_while_the_others_are_away():
    before = settle("before a pause", 3)
    stop_all()
    run(f"kubectl delete pvc data-{NAME}-0")
    with logs(0, f"may hold the data of a cluster: data-{NAME}-1, data-{NAME}-2"):
        helm("replicas=1")
    assert not pod(0).serves()
    helm("replicas=3")
    assert settle("an empty pod 0 has waited for the others", 3)[1:] == before[1:]


def lose_a_majority():
    writer.pause()
    before = settle("before a disaster", 3)
    with logs(0, "helm.md#a-majority-is-lost-for-good"):
        lose(0, 2)
    force = lambda: pod(1).execute("detcdutl", "force-new-cluster", "--data-dir=/var/lib/detcd/data")
    with logs(1, "no new cluster is forced: these claims may hold"):
        force()
    run(f"kubectl delete pvc data-{NAME}-3 data-{NAME}-4")
    force()
    writer.is_paused = False
    after = settle("go on from the last volume", 3)
    assert after[1] == before[1]
    # The request has counted once.
    run(f"kubectl delete pod {NAME}-1")
    assert settle("restart that member", 3) == after


def upgrade():
    secrets = lambda: run("kubectl get secrets -l app.kubernetes.io/name=detcd -o jsonpath={..data}")
    before, old, certificates = settle("before an upgrade", 3), list(pods().values()), secrets()
    helm("image.tag=next")
    assert settle("upgrade", 3) == before and secrets() == certificates
    assert all(it.is_gone for it in old)
    # A renewed certificate has the same CA, so members with either work together.
    run(f"kubectl delete secret {NAME}-peer")
    helm("image.tag=last")
    assert settle("renew a certificate", 3) == before and secrets() != certificates
    for name, outlives in [("peer", False), ("peer-ca", True), ("client-ca", True)]:
        check = f"openssl x509 -noout -checkend {50 * 365 * 86400}".split()
        checked = subprocess.run(check, input=base64.b64decode(secret(name)["tls.crt"]), capture_output=True)
        assert (checked.returncode == 0) == outlives, name


def secret(name):
    return api("GET", f"/api/v1/namespaces/{NAMESPACE}/secrets/{NAME}-{name}")["data"]


def scale_with_old_volumes_and_failures():
    helm("replicas=5")
    ids = settle("scale to 5, with the volumes of removed members", 5)
    kubelet.down.add(f"{NAME}-4")
    pod(4).process.kill()
    ctl("move-leader", f"{ids[2]:x}", "--endpoints", ",".join(endpoint(n) for n in range(4)))
    helm("replicas=1")
    settle("scale to 1, past the leader and a member that is down", 1)
    kubelet.down.clear()
    helm("replicas=5")
    before = settle("scale to 5, with a member that does not know of its removal", 5)
    stop_all()
    helm("replicas=3")
    assert settle("scale to 0, and to 3", 3) == before[:3]


def endpoint(number):
    return f"https://{NAME}-{number}.{NAME}-members.{NAMESPACE}.svc:2379"


def check_what_is_guarded():
    found = ctl("doctor")
    assert "3 of 3 members respond" in found and "peer port" not in found, found
    for secret in ["client", "peer", None]:
        words = ["detcdctl", "--cacert=/etc/detcd/client/ca.crt", "endpoint", "status"]
        words += [f"--cert=/etc/detcd/{secret}/tls.crt", f"--key=/etc/detcd/{secret}/tls.key"] if secret else []
        called = subprocess.run(pod(0).command(dict(pod(0).container, env=[]), words), capture_output=True)
        assert (called.returncode == 0) == (secret == "client"), f"{secret}: {called.stderr}"
    rights = run(f"kubectl auth can-i --list --as=system:serviceaccount:{NAMESPACE}:{NAME}")
    assert "statefulsets.apps/scale" in rights and "secrets" not in rights, rights
    wait("the budget", lambda: run(f"kubectl get pdb {NAME} -o jsonpath={{.status.disruptionsAllowed}}") == "1")
    rules = json.loads(run(f"kubectl get prometheusrule {NAME} -o json"))["spec"]["groups"][0]["rules"]
    assert rules and all(f'job="{NAME}-members"' in rule["expr"] for rule in rules)


def back_up_and_restore():
    writer.pause()
    run(f"kubectl create job --from=cronjob/{NAME}-backup now")
    run("kubectl wait --for=condition=complete job/now --timeout=200s")
    [backup] = glob.glob(f"{ROOT}/backups-*/*.db")
    [job_log] = glob.glob(f"{ROOT}/now-*.log")
    with open(job_log) as log:
        assert f"kept /backups/{os.path.basename(backup)}" in log.read()
    ctl("del", "--prefix", "k")
    volume = pod(2).volumes["data"]
    stop_all()
    refused(f"helm upgrade db {CHART} --reuse-values --set backup.restore=latest", "needs empty volumes")
    delete_volumes()
    helm("backup.restore=latest")
    # A claim that helm has not seen, as under `helm template`.
    add_claim(f"data-{NAME}-2")
    with logs(0, "this restored member would begin a new cluster"):
        helm("replicas=1")
    run(f"kubectl delete pvc data-{NAME}-2")
    restored = settle("restore", 1)
    run(f"kubectl delete pod {NAME}-0")
    assert settle("restart the pod while backup.restore is set", 1) == restored
    helm("backup.restore=")
    settle("end the restore", 1)
    helm("replicas=3")
    settle("scale the restored member to 3", 3)
    bring_back(volume)


def bring_back(volume):
    """Pod 2 gets a volume of an earlier cluster."""
    it = pod(2)
    kubelet.down.add(it.name)
    it.process.kill()
    it.process.wait()
    shutil.rmtree(f"{it.volumes['data']}/data")
    os.rename(f"{volume}/data", f"{it.volumes['data']}/data")
    with logs(2, f"delete the claim data-{NAME}-2 and this pod"):
        kubelet.down.clear()
    assert not it.serves()
    lose(2)
    settle("replace a volume of an earlier cluster", 3)


def restart_without_the_api_server():
    run(f"kubectl delete rolebinding {NAME}")
    before, killed = settle("without the right to ask", 3), list(pods().values())
    for it in killed:
        it.process.kill()
    wait("the restarts", lambda: all(it.restarts for it in killed))
    assert settle("restart all without it", 3) == before


def uninstall():
    run("helm uninstall db")
    wait("the end of all pods", lambda: not pods())


def install_anew():
    before, secrets = settle("before an uninstall", 3), f"/api/v1/namespaces/{NAMESPACE}/secrets"
    for kind in ["peer", "server", "client"]:
        api("POST", secrets, {"metadata": {"name": kind}, "data": secret(kind)})
    authority = secret("client-ca")
    uninstall()
    helm("tls.peerSecret=peer,tls.serverSecret=server,tls.clientSecret=client")
    assert settle("install on the same volumes, with given certificates", 3) == before
    kept = run("kubectl get secrets -l app.kubernetes.io/name=detcd -o name").split()
    assert kept == [f"secret/{NAME}-{kind}-ca" for kind in ["client", "peer"]] and secret("client-ca") == authority
    uninstall()
    delete_volumes()
    writer.acknowledged, writer.scheme, writer.is_paused = [], "http", False
    helm("tls.clients=false")
    settle("install with 3, and without TLS for clients", 3)


kubelet, writer = None, Writer()
try:
    run(f"helm lint --strict {CHART}")
    check_values()
    certificate = start_kubernetes()
    TRUST = ssl.create_default_context(cadata=certificate)
    prepare_namespace()
    kubelet = Kubelet(api, NAMESPACE, f"{ROOT}/bin", ROOT, API_PORT, certificate)
    writer.start()
    for part in [scale, lose_a_volume, lose_a_volume_while_the_others_are_away, upgrade,
                 scale_with_old_volumes_and_failures, lose_a_majority, check_what_is_guarded,
                 back_up_and_restore, restart_without_the_api_server, install_anew]:
        part()
except Exception as failure:
    sh(f"tail -n 15 {ROOT}/{NAME}-*.log {ROOT}/controllers.log || true")
    print(getattr(failure, "stderr", ""), flush=True)
    raise
