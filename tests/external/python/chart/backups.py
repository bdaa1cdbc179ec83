"""Tests password-authenticated backups, their alerts, and continuous backup to a PVC and a bucket."""

import json

from .prometheus import Prometheus
from .testbed import NAME, RELEASE, TIMEOUT_SECONDS

ARCHIVER = f"deployment/{NAME}-archiver"
S3_PORT = 8443


def passwords(bed):
    """Clients have no certificates, so the backups and the archiver must log in."""
    bed.add_claim("backups")
    bed.helm("tls.clients=false,monitoring.enabled=true,backup.claim=backups,backup.schedule=@yearly,backup.alertAfter=45s")
    bed.settle("install without TLS for clients", 3)

    bed.ctl("user add root:secret")
    bed.ctl("user grant-role root root")
    bed.ctl("auth enable")
    bed.login = "--user=root:secret"
    bed.write_without_tls()
    members = bed.containers(0, 1, 2)

    with Prometheus(bed) as prometheus:
        assert "detcdNoRecentBackup" not in prometheus.alerts(), "a new cluster should not trigger the alert"
        bed.kubectl(f"create job --from=cronjob/{NAME}-backup refused")
        bed.wait_for_log("job/refused", "user name is empty")
        bed.wait("the alert", lambda: "detcdNoRecentBackup" in prometheus.alerts())

        bed.add_secret("login", {"username": b"root", "password": b"secret"})
        bed.helm("auth.passwordSecret=login")

        # As with a full volume, a member serves a snapshot, but no Job stores it.
        bed.node.run(f"detcdctl {bed.writer.flags} snapshot save served.db")
        served = 'increase(grpc_server_handled_total{grpc_method="Snapshot",grpc_code="OK"}[45s]) > 0'
        bed.wait("the scrape", lambda: prometheus.query(served))
        bed.wait_for_writes(15)
        assert "detcdNoRecentBackup" in prometheus.alerts(), "only a stored backup should end the alert"

        bed.back_up("accepted")
        bed.wait("the end of the alert", lambda: "detcdNoRecentBackup" not in prometheus.alerts())

    bed.add_claim("archive")
    bed.helm("archive.claim=archive")
    wait_for_archive(bed, "/archive")
    assert bed.containers(0, 1, 2) == members, "enabling backups should not restart members"

    check_alerts_of_pods(bed)
    restore_from_archive(bed, "/archive")


def check_alerts_of_pods(bed):
    with Prometheus(bed) as prometheus:
        healthy = f'detcd_archive_healthy{{job="archiver",service="{NAME}-archiver"}} == 1'
        bed.wait("the archiver's metrics", lambda: prometheus.query(healthy))
        bed.wait("no alert", lambda: not any("Archiver" in name for name in prometheus.alerts()))

        bed.helm("archive.args={--no-such-flag}")
        bed.wait("the alert of an archiver that exits", lambda: "detcdArchiverDown" in prometheus.alerts())

        bed.node.run(f"helm upgrade {RELEASE} {bed.chart} --reuse-values --set-json 'archive.args=[]'")
        assert "--no-such-flag" not in bed.kubectl(f"get {ARCHIVER} -o jsonpath={{.spec}}")

        bed.helm("archive.args={--retention=30d},archive.bucketSecret=missing")
        bed.wait("the alert of a pod that can't start", lambda: "detcdArchiverIsMissing" in prometheus.alerts())
        bed.helm("archive.bucketSecret=")

        assert prometheus.query("grpc_server_handling_seconds_bucket"), "the alert on slow requests needs it"
        assert "detcdMemberIsMissing" not in prometheus.alerts()
        with bed.volume_unmountable(0):
            bed.wait("the alert of a member that can't start", lambda: "detcdMemberIsMissing" in prometheus.alerts())
        bed.settle("mount that volume again", 3)


def bucket(bed):
    """The S3 server has TLS with a private CA."""
    start_s3(bed.node)
    variables = {
        "AWS_ENDPOINT_URL": f"https://{bed.node.address}:{S3_PORT}",
        "AWS_REGION": "us-east-1",
        "AWS_ACCESS_KEY_ID": "writer",
        "AWS_SECRET_ACCESS_KEY": "secret",
        "AWS_CA_BUNDLE": "/etc/detcd/bucket/ca.crt",
        "ca.crt": bed.node.run("cat s3/ca.crt"),
    }
    bed.add_secret("bucket", {name: value.encode() for name, value in variables.items()})

    bed.helm("archive.bucket=s3://backups/prod,archive.bucketSecret=bucket")
    bed.write_with_certificate()
    bed.settle("install with a bucket", 3)
    restore_from_archive(bed, "s3://backups/prod")
    bed.node.run("kill -KILL $(pgrep --exact weed)")


def start_s3(node):
    user = {"name": "writer", "credentials": [{"accessKey": "writer", "secretKey": "secret"}], "actions": ["Admin"]}
    node.run("mkdir s3; cat > s3/users.json", input=json.dumps({"identities": [user]}))

    new_key = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1"
    node.run(f"""cd s3
        {new_key} -subj /CN=ca -keyout ca.key -out ca.crt
        {new_key} -subj /CN=s3 -keyout s3.key -out s3.crt -CA ca.crt -CAkey ca.key \
            -addext subjectAltName=IP:{node.address} -addext basicConstraints=CA:false""")

    server = f"-dir=s3 -ip={node.address} -master.telemetry=false -master.peers=none -master.volumeSizeLimitMB=64 -volume.max=100"
    s3 = f"-s3 -s3.config=s3/users.json -s3.port.iceberg=0 -s3.port={S3_PORT} -s3.cert.file=s3/s3.crt -s3.key.file=s3/s3.key"
    node.spawn("weed", f"weed -logtostderr server {server} {s3}")

    # A bucket is just a filer directory, which can be created without a signed request.
    node.run(f"curl -sf --retry 60 --retry-delay 2 --retry-all-errors -X POST {node.address}:8888/buckets/backups/")


def in_archiver(bed, words):
    return bed.kubectl(f"exec {ARCHIVER} -- detcdctl {words}")


def wait_for_archive(bed, target, flags=""):
    """Waits until the archive has all writes so far. Returns their revision."""
    bed.kubectl(f"rollout status {ARCHIVER} --timeout={TIMEOUT_SECONDS}s")
    # The archive starts at its first base snapshot, so only later revisions are guaranteed.
    bed.wait("a base", lambda: [in_archiver(bed, f"archive get {target} k --at latest {flags}")])
    revision = bed.revision()
    bed.wait("the archive", lambda: [in_archiver(bed, f"archive get {target} k --at {revision} {flags}")])
    return revision


def restore_from_archive(bed, target):
    """Follows docs/operations/helm.md to undo one deletion, then restore to a point before another."""
    with bed.writer.paused():
        revision = wait_for_archive(bed, target)
        bed.ctl("del --prefix k")
        in_archiver(bed, f"undo k --prefix --to {revision} --archive {target} --yes")
        bed.settle("undo a deletion", 3)

        revision = wait_for_archive(bed, target)
        bed.ctl("del --prefix k")
        wait_for_archive(bed, target)

        bed.stop_all()
        bed.kubectl(f"rollout restart {ARCHIVER}")
        bed.kubectl(f"rollout status {ARCHIVER} --timeout={TIMEOUT_SECONDS}s")
        assert "Generation 1" in in_archiver(bed, f"archive list {target}")
        bed.check_refused(f"replicas=1,archive.restore={revision}", "requires empty volumes")
        bed.delete_volumes()
        bed.helm(f"replicas=1,archive.restore={revision},archive.restoreGeneration=1")
        bed.settle("restore from the archive", 1)

    bed.helm("archive.restore=,archive.restoreGeneration=")
    bed.settle("end the restore", 1)
    bed.wait_for_log(ARCHIVER, "the archive belongs to cluster")

    bed.helm("replicas=3,archive.allowNewCluster=true")
    bed.settle("scale the restored member to 3", 3)
    wait_for_archive(bed, target, "--generation 2")

    bed.helm("archive.allowNewCluster=false")
    bed.wait_for_writes()
    wait_for_archive(bed, target, "--generation 2")
