"""Tests the lifecycle of an authenticated cluster without manual membership commands."""

import json
import shutil
import subprocess

from .testbed import MEMORY_LIMIT_MIB, NAME, NAMESPACE, RELEASE, endpoint, member


def life_cycle(bed):
    scale(bed)
    lose_a_volume(bed)
    lose_a_volume_while_the_others_are_away(bed)
    upgrade(bed)
    scale_with_old_volumes_and_failures(bed)
    lose_a_majority(bed)
    check_what_is_guarded(bed)
    back_up_and_restore(bed)
    restart_without_the_api_server(bed)
    install_anew(bed)


def scale(bed):
    bed.add_claim("backups")
    bed.helm("replicas=1,backup.claim=backups,backup.schedule=@yearly,monitoring.enabled=true,tls.days=90")
    bed.write_with_certificate()
    [first_id] = bed.settle("install with 1", 1)
    container = bed.containers(0)

    bed.ctl("user add root --no-password")
    bed.ctl("user grant-role root root")
    for words in ["user add client --no-password", "role add k", "role grant-permission k --prefix readwrite k", "user grant-role client k"]:
        bed.ctl(words)
    bed.ctl("auth enable")
    check_applications_are_not_root(bed)

    for replicas in [3, 5, 3]:
        bed.helm(f"replicas={replicas}")
        assert bed.settle(f"scale to {replicas}", replicas)[0] == first_id
    assert bed.containers(0) == container, "scaling should not restart other pods"


def check_applications_are_not_root(bed):
    try:
        bed.node.run(f"detcdctl {bed.writer.flags} get other")
    except subprocess.CalledProcessError as error:
        assert "permission denied" in error.stdout, error.stdout
    else:
        raise AssertionError("the applications' certificate can read any key")


def lose_a_volume(bed):
    before = bed.settle("before a loss", 3)
    bed.lose(0)
    after = bed.settle("the first member loses its volume", 3)
    assert after[0] != before[0]
    assert after[1:] == before[1:]


def lose_a_volume_while_the_others_are_away(bed):
    before = bed.settle("before a pause", 3)
    bed.stop_all()
    bed.kubectl(f"delete pvc data-{member(0)}")

    bed.helm("replicas=1")
    bed.wait_for_log(member(0), f"may hold cluster data: data-{member(1)}, data-{member(2)}")
    assert not bed.is_ready(0)

    bed.helm("replicas=3")
    assert bed.settle("an empty pod 0 has waited for the others", 3)[1:] == before[1:]


def upgrade(bed):
    before = bed.settle("before an upgrade", 3)
    containers = bed.containers(0, 1, 2)
    certificate = bed.secret(f"{NAME}-peer")

    bed.helm("image.tag=next")
    assert bed.settle("upgrade", 3) == before
    assert set(bed.containers(0, 1, 2)).isdisjoint(containers)
    assert bed.secret(f"{NAME}-peer") == certificate

    # The renewed certificate has the same CA, so old and new certificates interoperate.
    bed.kubectl(f"delete secret {NAME}-peer")
    bed.helm("image.tag=last")
    assert bed.settle("renew a certificate", 3) == before
    assert bed.secret(f"{NAME}-peer") != certificate

    for name, lasts_50_years in [("peer", False), ("peer-ca", True), ("client-ca", True)]:
        check = ["openssl", "x509", "-noout", "-checkend", str(50 * 365 * 86400)]
        checked = subprocess.run(check, input=bed.secret(f"{NAME}-{name}")["tls.crt"], capture_output=True)
        assert (checked.returncode == 0) == lasts_50_years, name


def scale_with_old_volumes_and_failures(bed):
    bed.helm("replicas=5")
    ids = bed.settle("scale to 5, with the volumes of removed members", 5)

    with bed.volume_unmountable(4):
        endpoints = ",".join(endpoint(number) for number in range(4))
        bed.wait("a new leader", lambda: bed.ctl(f"move-leader {ids[2]:x} --endpoints {endpoints}"))
        bed.helm("replicas=1")
        bed.settle("scale to 1, past the leader and a member that is down", 1)

    bed.helm("replicas=5")
    before = bed.settle("scale to 5, with a member that does not know of its removal", 5)
    bed.stop_all()
    bed.helm("replicas=3")
    assert bed.settle("scale to 0, and to 3", 3) == before[:3]


def lose_a_majority(bed):
    force = f"exec {member(1)} -- detcdutl force-new-cluster --data-dir=/var/lib/detcd/data"

    # Otherwise the two lost members could be the only ones with the last write.
    with bed.writer.paused():
        before = bed.settle("before a disaster", 3)
        bed.lose(0, 2)
        bed.wait_for_log(member(0), "helm.md#a-majority-is-lost-for-good")

        bed.kubectl(force)
        bed.wait_for_log(member(1), "not forcing a new cluster: these claims may hold")
        bed.kubectl(f"delete pvc data-{member(3)} data-{member(4)}")
        bed.kubectl(force)

    after = bed.settle("go on from the last volume", 3)
    assert after[1] == before[1]

    # The force request must take effect only once.
    bed.kubectl(f"delete pod {member(1)}")
    assert bed.settle("restart that member", 3) == after


def check_what_is_guarded(bed):
    bed.wait("doctor", lambda: "3 of 3 members respond" in bed.ctl("doctor"))
    assert "peer port" not in bed.ctl("doctor")

    for secret in ["client", "peer", None]:
        assert opens_client_port(bed, secret) == (secret == "client"), secret

    rights = bed.kubectl(f"auth can-i --list --as=system:serviceaccount:{NAMESPACE}:{NAME}")
    assert "statefulsets.apps/scale" in rights and "secrets" not in rights, rights

    allowed = f"get pdb {NAME} -o jsonpath={{.status.disruptionsAllowed}}"
    bed.wait("the disruption budget", lambda: bed.kubectl(allowed) == "1")

    rules = json.loads(bed.kubectl(f"get prometheusrule {NAME} -o json"))["spec"]["groups"][0]["rules"]
    assert rules and all(f'namespace="{NAMESPACE}"' in rule["expr"] for rule in rules)

    # The member must detect its container's memory limit.
    metrics = bed.node.run(f"curl -sf {bed.pods()[member(0)]['status']['podIP']}:2381/metrics")
    [quota] = [line for line in metrics.splitlines() if line.startswith("detcd_key_memory_quota_bytes ")]
    assert 0 < int(quota.split()[1]) < MEMORY_LIMIT_MIB << 20, quota


def opens_client_port(bed, secret):
    """Whether a client can connect with this Secret's certificate, or with none if `secret` is None."""
    flags = f"--endpoints={endpoint(0)} --cacert=ca.crt"
    if secret:
        for file, content in bed.secret(f"{NAME}-{secret}").items():
            (bed.node.disk / f"root/tried-{file}").write_bytes(content)
        flags += " --cert=tried-tls.crt --key=tried-tls.key"

    try:
        bed.node.run(f"detcdctl {flags} endpoint status")
    except subprocess.CalledProcessError:
        return False
    return True


def back_up_and_restore(bed):
    with bed.writer.paused():
        log = bed.back_up("now")
        [backup] = bed.volume("backups").glob("*.db")
        assert f"kept /backups/{backup.name}" in log, log

        bed.ctl("del --prefix k")
        earlier_volume = bed.volume(f"data-{member(2)}")
        bed.stop_all()
        bed.check_refused("backup.restore=latest", "requires empty volumes")
        bed.delete_volumes()

        bed.helm("replicas=1")
        bed.wait_for_log(member(0), "helm.md#all-volumes-are-lost")
        assert not bed.is_ready(0)
        bed.stop_all()
        bed.delete_volumes()
        bed.helm("backup.restore=latest")

        # A claim that helm has not seen, as under `helm template`.
        bed.add_claim(f"data-{member(2)}")
        bed.helm("replicas=1")
        bed.wait_for_log(member(0), "this restored member would bootstrap a new cluster")
        bed.kubectl(f"delete pvc data-{member(2)}")

    # Clients have seen revisions of this cluster that no backup has.
    with bed.writer.paused():
        bed.settle("restore", 1)
        bed.ctl("put after restore")
        seen = bed.revision()

        bed.helm("replicas=0")
        bed.wait("the end of the pod", lambda: not bed.pods())
        bed.delete_volumes()
        bed.helm("replicas=1")

    restored = bed.settle("restore the same backup again", 1)
    assert bed.revision() > seen + 100_000
    bed.kubectl(f"delete pod {member(0)}")
    assert bed.settle("restart the pod while backup.restore is set", 1) == restored

    bed.helm("backup.restore=")
    bed.settle("end the restore", 1)
    bed.helm("replicas=3")
    bed.settle("scale the restored member to 3", 3)

    with bed.volume_unmountable(2) as volume:
        shutil.rmtree(volume / "data")
        (earlier_volume / "data").rename(volume / "data")
    bed.wait_for_log(member(2), f"delete the claim data-{member(2)} and this pod")
    assert not bed.is_ready(2)

    bed.kubectl(f"delete pvc data-{member(2)} --wait=false")
    bed.kubectl(f"delete pod {member(2)}")
    bed.settle("replace a volume of an earlier cluster", 3)


def restart_without_the_api_server(bed):
    bed.kubectl(f"delete rolebinding {NAME}")
    before = bed.settle("without the right to ask", 3)
    killed = bed.containers(0, 1, 2)

    bed.signal("KILL", 0, 1, 2)
    bed.wait("the restarts", lambda: set(bed.containers(0, 1, 2)).isdisjoint(killed))
    assert bed.settle("restart all without it", 3) == before


def install_anew(bed):
    before = bed.settle("before an uninstall", 3)
    authority = bed.secret(f"{NAME}-client-ca")
    for kind in ["peer", "server", "root"]:
        bed.add_secret(kind, bed.secret(f"{NAME}-{kind}"))

    bed.node.run(f"helm uninstall {RELEASE}")
    bed.wait("the end of all pods", lambda: not bed.pods())
    bed.helm("tls.peerSecret=peer,tls.serverSecret=server,tls.clientSecret=root")
    assert bed.settle("install on the same volumes, with given certificates", 3) == before

    kept = bed.kubectl("get secrets -l app.kubernetes.io/name=detcd -o name").split()
    assert kept == [f"secret/{NAME}-client-ca", f"secret/{NAME}-peer-ca"]
    assert bed.secret(f"{NAME}-client-ca") == authority
