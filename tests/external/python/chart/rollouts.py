"""Tests invalid values, use as a subchart, and upgrades with unready pods."""

import re
import subprocess

from .testbed import NAME, RELEASE, member

# `helm template` generates no certificates.
OWN_SECRETS = "--set tls.peerSecret=p,tls.serverSecret=s,tls.clientSecret=c"
PARENT_CHART = """
apiVersion: v2
name: parent
version: 1.0.0
dependencies:
  - {name: detcd, version: ">=0.0.0-0", condition: detcd.enabled}
"""


def wrong_values(bed):
    bed.node.run(f"helm lint --strict {bed.chart}")

    for release, values, reason in [
        (RELEASE, "backup.clam=x", "clam"),
        (RELEASE, "replica=5", "replica"),
        (RELEASE, "replicas=10", "replicas"),
        (RELEASE, "image.tag=2", "tag"),
        (RELEASE, "enabled=false", "condition: detcd.enabled"),
        (RELEASE, "archive.claim=a,archive.bucket=s3://b", "not both"),
        (RELEASE, "archive.bucket=backups/prod", "bucket"),
        (RELEASE, "archive.restore=latest,replicas=1", "archive.claim or archive.bucket"),
        (RELEASE, "archive.restore=latest,archive.claim=a", "requires replicas=1"),
        (RELEASE, "archive.restoreGeneration=1", "together with archive.restore"),
        (RELEASE, "args[0]=--data-dir=/x", "could lose its data"),
        (RELEASE, "updateStrategy=null", "--reset-then-reuse-values"),
        ("my.db", "replicas=3", "not a valid Service name"),
        ("1db", "replicas=3", "not a valid Service name"),
    ]:
        try:
            bed.node.run(f"helm template {release} {bed.chart} {OWN_SECRETS} --set '{values}'")
        except subprocess.CalledProcessError as error:
            assert reason in error.stdout, error.stdout
        else:
            raise AssertionError(f"helm has accepted {release} with {values}")

    manifests = bed.node.run(f"helm template {RELEASE} {bed.chart} {OWN_SECRETS} --set 'args={{--log-level=debug}}'")
    assert "--auto-compaction-retention=1h" in manifests

    # Argo CD restarts a pod whose manifest changes.
    restore = f"helm template {RELEASE} {bed.chart} {OWN_SECRETS} --set replicas=1,backup.claim=b,backup.restore=latest"
    assert bed.node.run(restore) == bed.node.run(f"sleep 1; {restore}")

    values = "archive.bucket=s3://b,archive.serviceAccount=uploader"
    manifests = bed.node.run(f"helm template {RELEASE} {bed.chart} {OWN_SECRETS} --set '{values}'")
    assert manifests.count('serviceAccountName: "uploader"') == 1


def subchart(bed):
    """A parent chart can switch this one off, and its values file must quote a numeric tag."""
    bed.node.run(f"mkdir -p parent/charts && cp {bed.chart} parent/charts")
    bed.node.run("cat > parent/Chart.yaml", input=PARENT_CHART)

    def render(value):
        values = f"detcd: {{{value}, tls: {{peerSecret: p, clients: false}}}}"
        return bed.node.run(f"helm template {RELEASE} parent --values -", input=values)

    assert "kind: StatefulSet" in render("enabled: true")
    assert "kind:" not in render("enabled: false")
    assert ':1.10"' in render("image: {tag: '1.10'}")

    # YAML reads this tag as the number 1.1, which would select another release.
    try:
        render("image: {tag: 1.10}")
    except subprocess.CalledProcessError as error:
        assert "tag" in error.stdout and "string" in error.stdout, error.stdout
    else:
        raise AssertionError("helm has accepted a numeric tag")


def rollouts(bed):
    install_with_a_wrong_image(bed)
    upgrade_to_a_wrong_image(bed)
    upgrade_while_a_member_is_down(bed)


def wait_for_wrong_image(bed, number):
    bed.wait("a failed pull", lambda: "ImagePullBackOff" in str(bed.pods().get(member(number))))


def install_with_a_wrong_image(bed):
    bed.helm("image.tag=wrong")
    bed.write_with_certificate()
    wait_for_wrong_image(bed, 0)

    notes = bed.helm("image.tag=")
    bed.wait_for_log(member(2), f"run `kubectl delete pod {member(0)} {member(1)}`")
    [command] = re.findall(r"kubectl .* delete pod .*", notes)
    bed.node.run(command)
    bed.settle("correct the image of a new cluster", 3)


def upgrade_to_a_wrong_image(bed):
    """The chart must allow an upgrade when only the last pod is down, since it is replaced first."""
    notes = bed.helm("image.tag=wrong")
    assert "delete pod" not in notes, notes
    wait_for_wrong_image(bed, 2)
    bed.wait_for_writes()

    bed.helm("image.tag=next")
    bed.settle("correct the image of an upgrade", 3)

    bed.add_secret("foreign", bed.secret(f"{NAME}-server"))
    bed.check_refused("tls.peerSecret=foreign", "does not contain the running members' CA")


def upgrade_while_a_member_is_down(bed):
    healthy = bed.containers(1, 2)

    with bed.volume_unmountable(0):
        bed.check_refused("image.tag=last", f"these pods are not ready: {member(0)}.")
        bed.check_refused("replicas=2", "scaling down to 2 would lose quorum")
        # This does not restart any member.
        bed.helm("networkPolicy=false")

        notes = bed.helm("image.tag=last,updateStrategy=OnDelete")
        assert "updateStrategy is OnDelete" in notes, notes
        bed.kubectl(f"delete pod {member(0)}")
        bed.wait("the new image", lambda: f"{bed.image}:last" in str(bed.pods().get(member(0))))

        # The image stays the same, but Kubernetes would now restart the others.
        bed.check_refused("updateStrategy=RollingUpdate", "would lose quorum")
        bed.wait_for_writes(10)

    bed.wait("pod 0", lambda: bed.is_ready(0))
    assert bed.containers(1, 2) == healthy, "healthy members should not restart"

    bed.helm("updateStrategy=RollingUpdate")
    bed.settle("finish the upgrade", 3)
    assert all(pod["spec"]["containers"][0]["image"] == f"{bed.image}:last" for pod in bed.pods().values())

    # With five members, one may be down while another restarts.
    bed.helm("replicas=5")
    bed.settle("scale to 5", 5)
    with bed.volume_unmountable(0):
        last = bed.containers(4)
        bed.helm("image.tag=next")
        bed.wait("the rollout", lambda: bed.is_ready(4) and bed.containers(4) != last)
    bed.settle("upgrade five members while one is down", 5)
