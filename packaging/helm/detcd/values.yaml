# docs/helm.md explains these.

# The number of members, at most 9. 0 stops all and keeps the cluster.
replicas: 3

image:
  repository: detcd
  # The version of this chart if it is empty.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# How much history is kept; 0 for all, until the quota is full.
compactionRetention: 1h

# More flags of detcd (docs/settings.md).
args: []

# The volume of each member. Kubernetes refuses to change these later.
storage:
  size: 8Gi
  className: ""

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

backup:
  # A PersistentVolumeClaim of your own. Without one, there are no backups.
  claim: ""
  schedule: "0 */6 * * *"
  keep: 28
  # A file in that claim, or "latest", from which a single empty member begins.
  restore: ""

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
