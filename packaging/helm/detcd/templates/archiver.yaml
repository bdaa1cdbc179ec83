{{- $name := include "detcd.name" . }}
{{- $target := include "detcd.archiveTarget" . }}
{{- if $target }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-archiver
  labels: {{- include "detcd.archiver" . | nindent 4 }}
spec:
  # A restore may need the archive's volume on another node.
  replicas: {{ if include "detcd.restore" . }}0{{ else }}1{{ end }}
  # An archive has only one writer at a time.
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- include "detcd.archiver" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "detcd.archiver" . | nindent 8 }}
    spec:
      {{- include "detcd.pod" . | nindent 6 }}
      {{- with .Values.archive.serviceAccount }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      # The archiver does not use the Kubernetes API. Cloud IAM webhooks mount a separate token.
      automountServiceAccountToken: false
      containers:
        # No probes: the archiver retries on its own, so a restart would not help.
        - name: archiver
          {{- include "detcd.container" . | nindent 10 }}
          {{- include "detcd.bucketVariables" . | nindent 10 }}
          env:
            # The root file system is read-only. This also applies to `kubectl exec` commands.
            - {name: TMPDIR, value: /scratch}
            {{- include "detcd.backupVariables" . | nindent 12 }}
          command:
            - detcdctl
            - archive
            - run
            - {{ quote $target }}
            - --listen-metrics=0.0.0.0:2382
            {{- if .Values.archive.allowNewCluster }}
            - --allow-new-cluster
            {{- end }}
            {{- range .Values.archive.args }}
            - {{ quote . }}
            {{- end }}
          ports:
            - {name: metrics, containerPort: 2382}
          volumeMounts:
            {{- include "detcd.archiveMounts" . | nindent 12 }}
            {{- if .Values.tls.clients }}
            - {name: client, mountPath: /etc/detcd/client, readOnly: true}
            {{- end }}
      volumes:
        {{- include "detcd.archiveVolumes" . | nindent 8 }}
        {{- if .Values.tls.clients }}
        {{- include "detcd.secretVolume" (list . "client") | nindent 8 }}
        {{- end }}
---
# Lets Prometheus discover the archiver even while it is crash-looping.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-archiver
  labels: {{- include "detcd.archiver" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "detcd.archiver" . | nindent 4 }}
  ports:
    - {name: metrics, port: 2382}
{{- end }}
