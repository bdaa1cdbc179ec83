# Three members, each with a disk of its own. Clients use detcd:2379.
#
# kubectl apply -f statefulset.yaml
#
# Anything in the cluster can reach the client ports. Before you keep secrets in these members, give
# them certificates (docs/secure.md).
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: detcd
spec:
  podSelector:
    matchLabels: {app: detcd}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 2379}]
    # Whoever reaches a peer port may do everything. This holds only if the network of the cluster
    # enforces policies.
    - ports: [{port: 2380}]
      from:
        - podSelector:
            matchLabels: {app: detcd}
---
apiVersion: v1
kind: Service
metadata:
  name: detcd
  labels: {app: detcd}
spec:
  clusterIP: None
  # Members must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {app: detcd}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: detcd
spec:
  # A second missing member would stop all writes.
  maxUnavailable: 1
  selector:
    matchLabels: {app: detcd}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: detcd
spec:
  serviceName: detcd
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: detcd}
  template:
    metadata:
      labels: {app: detcd}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "2379"
    spec:
      terminationGracePeriodSeconds: 30
      securityContext: {runAsNonRoot: true, runAsUser: 2379, fsGroup: 2379}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: detcd}
      containers:
        - name: detcd
          image: detcd
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          args:
            - --name=$(POD)
            - --data-dir=/var/lib/detcd/data
            - --listen-client-urls=http://0.0.0.0:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --advertise-client-urls=http://$(POD).detcd:2379
            - --initial-advertise-peer-urls=http://$(POD).detcd:2380
            - --initial-cluster=detcd-0=http://detcd-0.detcd:2380,detcd-1=http://detcd-1.detcd:2380,detcd-2=http://detcd-2.detcd:2380
            - --auto-compaction-retention=1h
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
          livenessProbe:
            httpGet: {path: /livez, port: client}
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: client}
            periodSeconds: 5
          volumeMounts:
            - {name: data, mountPath: /var/lib/detcd}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 8Gi}
