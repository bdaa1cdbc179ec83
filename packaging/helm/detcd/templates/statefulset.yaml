{{- $name := include "detcd.name" . }}
{{- $pod := include "detcd.memberPod" . }}
{{- $checksum := print .Values.updateStrategy $pod | sha256sum }}
{{- /* The annotations tell what the last upgrade has set. `helm template` sees none. */}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $before := dig "metadata" "annotations" dict $running }}
{{- if ne (include "detcd.restore" .) (get $before "detcd/restore") }}
{{- include "detcd.checkVolumesAreEmpty" . }}
{{- end }}
{{- $runningReplicas := dig "spec" "replicas" 0 $running | int }}
{{- if and $runningReplicas (ne $checksum (get $before "detcd/pod-checksum")) }}
{{- include "detcd.checkRollout" (list . $runningReplicas) }}
{{- include "detcd.checkPeerCa" (list . $running) }}
{{- end }}
{{- if lt (int .Values.replicas) $runningReplicas }}
{{- include "detcd.checkScaleDown" (list . $runningReplicas) }}
{{- end }}
{{- include "detcd.checkRestore" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "detcd.members" . | nindent 4 }}
  annotations:
    detcd/restore: {{ include "detcd.restore" . | quote }}
    detcd/pod-checksum: {{ quote $checksum }}
spec:
  serviceName: {{ $name }}-members
  # No pod has this number in its settings, so scaling restarts none.
  replicas: {{ int .Values.replicas }}
  # A member is ready only with a quorum, so none may wait for another.
  podManagementPolicy: Parallel
  updateStrategy:
    type: {{ .Values.updateStrategy }}
    {{- if eq .Values.updateStrategy "OnDelete" }}
    # Kubernetes has filled this in, and refuses it together with OnDelete.
    rollingUpdate: null
    {{- end }}
  selector:
    matchLabels: {{- include "detcd.members" . | nindent 6 }}
  template: {{- $pod | nindent 4 }}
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
