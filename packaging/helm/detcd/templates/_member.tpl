{{/* The path that `snapshot restore` reads. Given a directory, it takes the newest backup. */}}
{{- define "detcd.snapshotToRestore" -}}
{{- if .Values.archive.restore -}}
/scratch/snapshot.db
{{- else if eq .Values.backup.restore "latest" -}}
/backups/
{{- else -}}
/backups/{{ trimPrefix "/backups/" .Values.backup.restore }}
{{- end }}
{{- end }}

{{/* The StatefulSet's pod template. */}}
{{- define "detcd.memberPod" -}}
{{- $name := include "detcd.name" . }}
{{- $scheme := include "detcd.scheme" . }}
{{- $peerUrl := printf "https://$(POD).%s:2380" (include "detcd.domain" .) }}
{{- $secrets := ternary (list "peer" "server" "client") (list "peer") .Values.tls.clients -}}
metadata:
  labels: {{- include "detcd.members" . | nindent 4 }}
  annotations: {{ toJson .Values.podAnnotations }}
spec:
  {{- include "detcd.pod" . | nindent 2 }}
  serviceAccountName: {{ $name }}
  # On scale-down, a member runs until it is removed. Other shutdowns take seconds.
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
              matchLabels: {{- include "detcd.members" . | nindent 16 }}
  {{- end }}
  {{- if include "detcd.restore" . }}
  initContainers:
    {{- $snapshot := include "detcd.snapshotToRestore" . }}
    {{- if .Values.archive.restore }}
    - name: read-archive
      {{- include "detcd.container" . | nindent 6 }}
      {{- include "detcd.bucketVariables" . | nindent 6 }}
      command:
        - detcdctl
        - archive
        - restore
        - {{ include "detcd.archiveTarget" . | quote }}
        - {{ $snapshot }}
        - {{ printf "--at=%s" (include "detcd.text" .Values.archive.restore) | quote }}
        {{- with .Values.archive.restoreGeneration }}
        - --generation={{ . }}
        {{- end }}
        {{- if .Values.archive.restoreAllowStaleAuth }}
        - --allow-stale-auth
        {{- end }}
      volumeMounts: {{- include "detcd.archiveMounts" . | nindent 8 }}
    {{- end }}
    - name: restore
      {{- include "detcd.container" . | nindent 6 }}
      env:
        - name: POD
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
      command:
        - detcdutl
        - snapshot
        - restore
        - {{ quote $snapshot }}
        # This container runs every time the pod starts.
        - --keep-existing
        - --name=$(POD)
        - --data-dir=/var/lib/detcd/data
        - --initial-advertise-peer-urls={{ $peerUrl }}
        - --initial-cluster=$(POD)={{ $peerUrl }}
        - --initial-cluster-token=restore-{{ .Release.Revision }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/detcd}
        {{- if .Values.archive.restore }}
        - {name: scratch, mountPath: /scratch, readOnly: true}
        {{- else }}
        - {name: backups, mountPath: /backups, readOnly: true}
        {{- end }}
  {{- end }}
  containers:
    - name: detcd
      {{- include "detcd.container" . | nindent 6 }}
      env:
        - name: POD
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        {{- include "detcd.clientVariables" . | nindent 8 }}
      command:
        - detcd
        - --statefulset
        - --name=$(POD)
        - --data-dir=/var/lib/detcd/data
        - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
        - --listen-peer-urls=https://0.0.0.0:2380
        - --listen-metrics-urls=http://0.0.0.0:2381
        # Required by the slow request alert.
        - --metrics=extensive
        - --advertise-client-urls={{ $scheme }}://$(POD).{{ include "detcd.domain" . }}:2379
        - --initial-advertise-peer-urls={{ $peerUrl }}
        - --peer-cert-file=/etc/detcd/peer/tls.crt
        - --peer-key-file=/etc/detcd/peer/tls.key
        - --peer-trusted-ca-file=/etc/detcd/peer/ca.crt
        - --peer-client-cert-auth
        # The peer CA signs only member certificates, and reverse DNS lags for new pods.
        - --peer-skip-client-san-verification
        {{- if .Values.tls.clients }}
        - --cert-file=/etc/detcd/server/tls.crt
        - --key-file=/etc/detcd/server/tls.key
        - --trusted-ca-file=/etc/detcd/server/ca.crt
        - --client-cert-auth
        {{- end }}
        - --auto-compaction-retention={{ .Values.compactionRetention }}
        {{- range .Values.args }}
        {{- if regexMatch "^--?(name|data-dir|force-new-cluster)(=|$)" . }}
        {{- fail (printf "args must not contain %s: a member could lose its data" .) }}
        {{- end }}
        - {{ quote . }}
        {{- end }}
      ports:
        - {name: client, containerPort: 2379}
        - {name: peer, containerPort: 2380}
        - {name: metrics, containerPort: 2381}
      # Passes even while the member is loading data, waiting for a cluster or leaderless.
      livenessProbe:
        httpGet: {path: /livez, port: metrics}
        periodSeconds: 10
        timeoutSeconds: 10
        failureThreshold: 6
      # Passes once the member is a voter and has caught up with a leader.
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
    {{- include "detcd.secretVolume" (list $ .) | nindent 4 }}
    {{- end }}
    {{- if .Values.backup.restore }}
    - name: backups
      persistentVolumeClaim: {claimName: {{ quote .Values.backup.claim }}}
    {{- end }}
    {{- if .Values.archive.restore }}
    {{- include "detcd.archiveVolumes" . | nindent 4 }}
    {{- end }}
{{- end }}
