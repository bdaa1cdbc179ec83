{{- $name := include "detcd.name" . }}
{{- $scheme := include "detcd.scheme" . }}
{{- $peerUrl := printf "https://$(POD).%s:2380" (include "detcd.domain" .) }}
{{- $secrets := ternary (list "peer" "server" "client") (list "peer") .Values.tls.clients }}
{{- if and .Values.backup.restore (or (gt (int .Values.replicas) 1) (not .Values.backup.claim)) }}
{{- fail "backup.restore needs replicas=1 and backup.claim: see docs/helm.md" }}
{{- end }}
{{- /* A restore keeps the data that it finds, so it must not seem to have replaced any. */}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if and .Values.backup.restore (ne .Values.backup.restore (dig "metadata" "annotations" "detcd/restore" "" $running)) }}
{{- range include "detcd.claims" . | fromJsonArray }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace . }}
{{- fail (printf "backup.restore needs empty volumes, but the claim %s exists: see docs/helm.md" .) }}
{{- end }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "detcd.members" . | nindent 4 }}
  annotations: {detcd/restore: {{ quote .Values.backup.restore }}}
spec:
  serviceName: {{ $name }}-members
  # No pod has this number in its settings, so scaling restarts none.
  replicas: {{ int .Values.replicas }}
  # A member is ready only with a quorum, so none may wait for another.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "detcd.members" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "detcd.members" . | nindent 8 }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "detcd.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      # A member that is scaled away runs until it has been removed. Other stops take seconds.
      terminationGracePeriodSeconds: 120
      priorityClassName: {{ .Values.priorityClassName | quote }}
      topologySpreadConstraints: {{ toJson .Values.topologySpreadConstraints }}
      {{- if .Values.affinity }}
      affinity: {{ toJson .Values.affinity }}
      {{- else }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "detcd.members" . | nindent 20 }}
      {{- end }}
      {{- with .Values.backup.restore }}
      initContainers:
        - name: restore
          {{- include "detcd.container" $ | nindent 10 }}
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          command:
            - detcdutl
            - snapshot
            - restore
            - {{ printf "/backups/%s" (eq . "latest" | ternary "" (trimPrefix "/backups/" .)) | quote }}
            # This container runs at each start of the pod.
            - --keep-existing
            - --name=$(POD)
            - --data-dir=/var/lib/detcd/data
            - --initial-advertise-peer-urls={{ $peerUrl }}
            - --initial-cluster=$(POD)={{ $peerUrl }}
            - --initial-cluster-token=restore-{{ $.Release.Revision }}
            # Watchers of the earlier cluster must notice.
            - --bump-revision=1000000000
            - --mark-compacted
          volumeMounts:
            - {name: data, mountPath: /var/lib/detcd}
            - {name: backups, mountPath: /backups, readOnly: true}
      {{- end }}
      containers:
        - name: detcd
          {{- include "detcd.container" . | nindent 10 }}
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            {{- include "detcd.clientVariables" . | nindent 12 }}
          command:
            - detcd
            - --statefulset
            - --name=$(POD)
            - --data-dir=/var/lib/detcd/data
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --listen-peer-urls=https://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --advertise-client-urls={{ $scheme }}://$(POD).{{ include "detcd.domain" . }}:2379
            - --initial-advertise-peer-urls={{ $peerUrl }}
            - --peer-cert-file=/etc/detcd/peer/tls.crt
            - --peer-key-file=/etc/detcd/peer/tls.key
            - --peer-trusted-ca-file=/etc/detcd/peer/ca.crt
            - --peer-client-cert-auth
            # That CA signs only for members, and the reverse lookup of a new pod's address lags.
            - --peer-skip-client-san-verification
            {{- if .Values.tls.clients }}
            - --cert-file=/etc/detcd/server/tls.crt
            - --key-file=/etc/detcd/server/tls.key
            - --trusted-ca-file=/etc/detcd/server/ca.crt
            - --client-cert-auth
            {{- end }}
            - --auto-compaction-retention={{ .Values.compactionRetention }}
            {{- range .Values.args }}
            - {{ quote . }}
            {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # It passes while a member loads its data, waits for a cluster or has no leader.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          # It passes for a voter that has caught up with a leader.
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          volumeMounts:
            - {name: data, mountPath: /var/lib/detcd}
            {{- range $secrets }}
            - {name: {{ . }}, mountPath: /etc/detcd/{{ . }}, readOnly: true}
            {{- end }}
      volumes:
        {{- range $secrets }}
        {{- include "detcd.secretVolume" (list $ .) | nindent 8 }}
        {{- end }}
        {{- if .Values.backup.restore }}
        - name: backups
          persistentVolumeClaim: {claimName: {{ quote .Values.backup.claim }}}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "detcd.labels" . | nindent 4 }}
spec:
  # Of three members, a second missing one would stop all writes.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "detcd.members" . | nindent 6 }}
