{{- /* Helm renders a disabled chart only if no parent has a condition for it. */}}
{{- if eq (toString .Values.enabled) "false" }}
{{- fail "enabled=false takes effect only if a parent chart lists this one with `condition: detcd.enabled`. To stop the members, set replicas=0" }}
{{- end }}
{{- $name := include "detcd.name" . }}
{{- $pod := include "detcd.memberPod" . }}
{{- $checksum := print .Values.updateStrategy $pod | sha256sum }}
{{- /* The annotations record the last upgrade's settings. `helm template` cannot see them. */}}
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
  # The replica count is not part of the pod spec, so scaling does not restart pods.
  replicas: {{ int .Values.replicas }}
  # Readiness requires a quorum, so pods must start in parallel.
  podManagementPolicy: Parallel
  updateStrategy:
    type: {{ .Values.updateStrategy }}
    {{- if eq .Values.updateStrategy "OnDelete" }}
    # Clear the default that Kubernetes filled in, which is invalid with OnDelete.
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
  # In a three-member cluster, a second unavailable member would stop all writes.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "detcd.members" . | nindent 6 }}
