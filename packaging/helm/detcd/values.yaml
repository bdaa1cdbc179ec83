# See docs/operations/helm.md for details.

# For a parent chart that lists this one with `condition: detcd.enabled`.
# enabled: true

# The number of members, at most 9. 0 stops all members but preserves the cluster.
replicas: 3

image:
  repository: detcd
  # Defaults to the chart version. Quote it, because YAML reads 1.10 as the number 1.1.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# How image and configuration changes are rolled out. RollingUpdate restarts members one at a time.
# OnDelete updates a member only when you delete its pod.
updateStrategy: RollingUpdate

# How much key history to retain. 0 keeps everything until the quota is reached.
compactionRetention: 1h

# Extra detcd flags (docs/reference/settings.md).
args: []

# Each member's volume. These values cannot be changed after installation.
storage:
  size: 8Gi
  className: ""

# Resources for each member, backup and archiver pod.
resources:
  requests: {cpu: 100m, memory: 256Mi}

tls:
  # Require mTLS for clients. Peers always use mTLS.
  clients: true
  # Existing Secrets with ca.crt, tls.crt and tls.key. The chart generates any that are left empty.
  # clientSecret identifies root to the chart's own pods, so do not give it to applications.
  peerSecret: ""
  serverSecret: ""
  clientSecret: ""
  # The validity of generated certificates. Generated CAs are valid for 100 years.
  days: 3650
  clusterDomain: cluster.local

auth:
  # A Secret with the username and password keys for a user with the root role, used by backups and
  # the archiver. Required if authentication is enabled and tls.clients is false.
  passwordSecret: ""

# Scheduled backups.
backup:
  # An existing PersistentVolumeClaim. Backups are disabled if this is empty.
  claim: ""
  schedule: "0 */6 * * *"
  keep: 28
  # A file on that claim, or "latest", to restore into a single empty member.
  restore: ""
  # If monitoring is enabled, alert after this long without a backup. Adjust to the schedule.
  # The alert needs kube-state-metrics.
  alertAfter: 13h

# Continuous backup (docs/reference/archive.md). Set either claim or bucket to enable it.
archive:
  # An existing PersistentVolumeClaim.
  claim: ""
  # For example, s3://backups/prod.
  bucket: ""
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID. They are also
  # mounted as files in /etc/detcd/bucket, so AWS_CA_BUNDLE can point to one.
  bucketSecret: ""
  # An existing ServiceAccount for the archiver, for example one with access to the bucket.
  serviceAccount: ""
  # Extra archiver flags, such as --retention=30d.
  args: []
  # Set this once after a restore, or the archiver will reject the restored cluster.
  allowNewCluster: false
  # A timestamp, revision or "latest" to restore into a single empty member.
  restore: ""
  # The generation to restore from, if the archive has several.
  restoreGeneration: ""
  # Restore even if that disables authentication, or reverts a change to users or roles.
  restoreAllowStaleAuth: false

# Requires the Prometheus Operator.
monitoring:
  enabled: false
  # Labels by which your Prometheus selects the ServiceMonitor and the PrometheusRule.
  labels: {}

# Only members may reach the peer port.
networkPolicy: true

# By default, members prefer different nodes.
affinity: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
podAnnotations: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 2379
  runAsGroup: 2379
  fsGroup: 2379
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
