# kubeadm's static pod manifest (/etc/kubernetes/manifests/etcd.yaml) with detcd replacing etcd. The
# paths, probes and all but one flag are unchanged. Replace NODE and IP with the machine's name and
# address, and REGISTRY with the registry that holds the image.
#
# To migrate an existing cluster, restore the same backup on every node: docs/tutorials/kubeadm.md.
apiVersion: v1
kind: Pod
metadata:
  annotations:
    kubeadm.kubernetes.io/etcd.advertise-client-urls: https://IP:2379
  labels: {component: etcd, tier: control-plane}
  name: etcd
  namespace: kube-system
spec:
  containers:
    - name: etcd
      image: REGISTRY/detcd:1.1.0-rc.1
      command:
        - etcd
        - --advertise-client-urls=https://IP:2379
        - --cert-file=/etc/kubernetes/pki/etcd/server.crt
        - --client-cert-auth=true
        - --data-dir=/var/lib/etcd
        - --feature-gates=InitialCorruptCheck=true
        - --initial-advertise-peer-urls=https://IP:2380
        - --initial-cluster=NODE=https://IP:2380
        - --key-file=/etc/kubernetes/pki/etcd/server.key
        - --listen-client-urls=https://127.0.0.1:2379,https://IP:2379
        - --listen-metrics-urls=http://127.0.0.1:2381
        - --listen-peer-urls=https://IP:2380
        - --name=NODE
        # Added for detcd. kubeadm uses one CA for members and clients, but only member certificates
        # contain host names, and they all include this one.
        - --peer-cert-allowed-hostname=localhost
        - --peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt
        - --peer-client-cert-auth=true
        - --peer-key-file=/etc/kubernetes/pki/etcd/peer.key
        - --peer-trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
        - --snapshot-count=10000
        - --trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
        - --watch-progress-notify-interval=5s
      livenessProbe:
        httpGet: {host: 127.0.0.1, path: /livez, port: 2381, scheme: HTTP}
        initialDelaySeconds: 10
        periodSeconds: 10
        timeoutSeconds: 15
        failureThreshold: 8
      readinessProbe:
        httpGet: {host: 127.0.0.1, path: /readyz, port: 2381, scheme: HTTP}
        periodSeconds: 1
        timeoutSeconds: 15
        failureThreshold: 3
      startupProbe:
        httpGet: {host: 127.0.0.1, path: /readyz, port: 2381, scheme: HTTP}
        initialDelaySeconds: 10
        periodSeconds: 10
        timeoutSeconds: 15
        failureThreshold: 24
      resources:
        requests: {cpu: 100m, memory: 100Mi}
      # kubeadm runs etcd as root, so its files are owned by root.
      securityContext: {runAsUser: 0}
      volumeMounts:
        - {mountPath: /var/lib/etcd, name: etcd-data}
        - {mountPath: /etc/kubernetes/pki/etcd, name: etcd-certs}
  hostNetwork: true
  priority: 2000001000
  priorityClassName: system-node-critical
  securityContext:
    seccompProfile: {type: RuntimeDefault}
  volumes:
    - name: etcd-certs
      hostPath: {path: /etc/kubernetes/pki/etcd, type: DirectoryOrCreate}
    - name: etcd-data
      hostPath: {path: /var/lib/etcd, type: DirectoryOrCreate}
