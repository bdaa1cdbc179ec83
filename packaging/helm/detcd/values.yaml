# docs/operations/helm.md explains these.

# The number of members, at most 9. 0 stops all and keeps the cluster.
replicas: 3

image:
  repository: detcd
  # The version of this chart if it is empty.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# How a change of the image or the settings reaches the members. With RollingUpdate, Kubernetes
# restarts one after the other. With OnDelete, a member changes only when you delete its pod.
updateStrategy: RollingUpdate

# How much history is kept; 0 for all, until the quota is full.
compactionRetention: 1h

# More flags of detcd (docs/reference/settings.md).
args: []

# The volume of each member. Kubernetes refuses to change these later.
storage:
  size: 8Gi
  className: ""

# For each pod: the members, the backups and the archiver.
resources:
  requests: {cpu: 100m, memory: 256Mi}

tls:
  # Clients need TLS and a certificate. Members always do.
  clients: true
  # Secrets of your own, with ca.crt, tls.crt and tls.key. The chart makes those that are not named.
  peerSecret: ""
  serverSecret: ""
  clientSecret: ""
  # The lifetime of the certificates that the chart makes. Its CAs last 100 years.
  days: 3650
  clusterDomain: cluster.local

auth:
  # A Secret with the keys username and password, of a user who has the role root. The backups and
  # the archiver log in with it. They need it if authentication is on and tls.clients is false.
  passwordSecret: ""

# Backups on a schedule.
backup:
  # A PersistentVolumeClaim of your own. Without one, there are no backups.
  claim: ""
  schedule: "0 */6 * * *"
  keep: 28
  # A file in that claim, or "latest", from which a single empty member begins.
  restore: ""
  # With monitoring, an alert fires after this time without a backup. Adapt it to the schedule.
  alertAfter: 13h

# The continuous backup (docs/reference/archive.md). To turn it on, set either claim or bucket.
archive:
  # A PersistentVolumeClaim of your own.
  claim: ""
  # Such as s3://backups/prod.
  bucket: ""
  # A Secret whose keys become variables, such as AWS_ACCESS_KEY_ID. They are also files in
  # /etc/detcd/bucket, so that AWS_CA_BUNDLE can name one.
  bucketSecret: ""
  # A ServiceAccount of your own for the archiver, such as one with a role that may use the bucket.
  serviceAccount: ""
  # More flags of the archiver, such as --retention=30d.
  args: []
  # Set this once after a restore. Otherwise the archiver refuses the restored cluster.
  allowNewCluster: false
  # A time, a revision or "latest", from which a single empty member begins.
  restore: ""
  # The generation of that moment, if the archive has several.
  restoreTimeline: ""

# These need the Prometheus Operator.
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
