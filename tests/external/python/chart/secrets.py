"""Tests that no render replaces a Secret, and that only the chart's own pods get root's."""

import subprocess

from .testbed import NAME, RELEASE

KINDS = ["peer-ca", "client-ca", "peer", "server", "root", "client"]


def secrets(bed):
    try:
        bed.node.run(f"helm template {RELEASE} {bed.chart}")
    except subprocess.CalledProcessError as error:
        assert "cannot see the existing Secrets" in error.stdout, error.stdout
    else:
        raise AssertionError("`helm template` has generated new CAs")

    bed.helm("replicas=0,backup.claim=backups,archive.claim=archive")
    before = read_all(bed)
    assert common_name(before["client"]) == "client" and common_name(before["root"]) == "root"
    pods = bed.kubectl("get statefulsets,cronjobs,deployments -o json")
    assert f'"{NAME}-root"' in pods and f'"{NAME}-client"' not in pods

    render = f"helm template {RELEASE} {bed.chart} --dry-run=server --is-upgrade"
    assert bed.node.run(render) == bed.node.run(render)

    # In 1.0.0, the applications' Secret had root's certificate and no annotation.
    bed.kubectl(f"annotate secret {NAME}-client detcd/common-name-")
    bed.helm("replicas=0")
    after = read_all(bed)
    assert [kind for kind in KINDS if after[kind] != before[kind]] == ["client"]

    # Without its CA, a certificate is kept, but cannot be renewed.
    bed.kubectl(f"delete secret {NAME}-client-ca")
    bed.helm("replicas=0")
    assert bed.secret(f"{NAME}-server") == before["server"]
    bed.kubectl(f"delete secret {NAME}-server")
    bed.check_refused("replicas=0", f"the Secret {NAME}-client-ca is missing")


def read_all(bed):
    return {kind: bed.secret(f"{NAME}-{kind}") for kind in KINDS}


def common_name(secret):
    printed = subprocess.check_output(["openssl", "x509", "-noout", "-subject"], input=secret["tls.crt"])
    return printed.decode().split("=")[-1].strip()
