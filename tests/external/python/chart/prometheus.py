"""Runs Prometheus on the node, configured from the chart's objects.

The Prometheus Operator is not installed. `_scrape_config` emulates its ServiceMonitor handling.
Neither is kube-state-metrics, so `_export_cron_jobs` publishes the one field that the alerts need.
"""

import json
from datetime import datetime

from .testbed import NAME, NAMESPACE

ADDRESS = "127.0.0.1:9090"
# `kubectl proxy` serves the file with the CronJobs' metrics here.
EXPORTER_PORT = 9091


def add_operator_kinds(bed):
    """Lets the API server accept the operator's objects, without a schema."""
    group = "monitoring.coreos.com"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    for kind in ["ServiceMonitor", "PrometheusRule"]:
        plural = f"{kind.lower()}s"
        spec = {
            "group": group,
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        }
        head = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}
        bed.create(head | {"metadata": {"name": f"{plural}.{group}"}, "spec": spec})
    bed.kubectl("wait --for=condition=established crd --all --timeout=120s")


class Prometheus:
    """A context manager that runs Prometheus."""

    def __init__(self, bed):
        self.bed = bed

    def __enter__(self):
        monitors = json.loads(self.bed.kubectl("get servicemonitors -o json"))["items"]
        rules = json.loads(self.bed.kubectl(f"get prometheusrule {NAME} -o json"))["spec"]
        exporter = {"job_name": "state", "metrics_path": "/static/metrics", "static_configs": [{"targets": [f"127.0.0.1:{EXPORTER_PORT}"]}]}
        config = {
            "global": {"scrape_interval": "3s", "evaluation_interval": "3s"},
            "rule_files": ["rules.json"],
            "scrape_configs": [_scrape_config(monitor) for monitor in monitors] + [exporter],
        }

        node = self.bed.node
        node.run("cat > rules.json", input=json.dumps(rules))
        node.run("cat > prometheus.json; rm -rf samples", input=json.dumps(config))
        self._export_cron_jobs()
        node.spawn("exporter", f"kubectl proxy --www=state --port={EXPORTER_PORT}")
        flags = f"--config.file=prometheus.json --storage.tsdb.path=samples --web.listen-address={ADDRESS}"
        node.spawn("prometheus", f"prometheus {flags}")
        self.bed.wait("Prometheus", lambda: self.query('up{job!="state"} == 1'))
        return self

    def __exit__(self, *error):
        self.bed.node.run("kill $(pgrep --exact prometheus) $(pgrep --full '^kubectl proxy')")

    def query(self, expression):
        """The labels of each series in the result."""
        printed = self.bed.node.run(f"curl -sf {ADDRESS}/api/v1/query --data-urlencode query@-", input=expression)
        return [series["metric"] for series in json.loads(printed)["data"]["result"]]

    def alerts(self):
        """The names of all pending and firing alerts."""
        self._export_cron_jobs()
        return {labels["alertname"] for labels in self.query("ALERTS")}

    def _export_cron_jobs(self):
        page = ""
        for job in json.loads(self.bed.kubectl("get cronjobs -o json"))["items"]:
            if succeeded_at := job["status"].get("lastSuccessfulTime"):
                labels = f'cronjob="{job["metadata"]["name"]}",namespace="{NAMESPACE}"'
                page += f"kube_cronjob_status_last_successful_time{{{labels}}} {datetime.fromisoformat(succeeded_at).timestamp()}\n"
        self.bed.node.run("mkdir -p state; cat > state/next; mv state/next state/metrics", input=page)


def _scrape_config(monitor):
    def service_label(name):
        return "__meta_kubernetes_service_label_" + name.replace(".", "_").replace("/", "_")

    spec = monitor["spec"]
    [endpoint] = spec["endpoints"]
    wanted = {service_label(name): value for name, value in spec["selector"]["matchLabels"].items()}
    wanted["__meta_kubernetes_endpoint_port_name"] = endpoint["port"]
    copied = {
        "namespace": "__meta_kubernetes_namespace",
        "service": "__meta_kubernetes_service_name",
        "job": service_label(spec["jobLabel"]) if "jobLabel" in spec else "__meta_kubernetes_service_name",
    }

    discovery = {"role": "endpoints", "kubeconfig_file": "/etc/kubernetes/admin.conf", "namespaces": {"names": [NAMESPACE]}}
    keeps = [{"action": "keep", "source_labels": [name], "regex": value} for name, value in wanted.items()]
    copies = [{"source_labels": [source], "target_label": target} for target, source in copied.items()]
    return {"job_name": monitor["metadata"]["name"], "kubernetes_sd_configs": [discovery], "relabel_configs": keeps + copies}
