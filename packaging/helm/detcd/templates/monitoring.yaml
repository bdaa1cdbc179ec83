{{- if .Values.monitoring.enabled }}
{{- $name := include "detcd.name" . }}
{{- $labels := merge (include "detcd.labels" . | fromYaml) .Values.monitoring.labels }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels: {{- include "detcd.members" . | nindent 6 }}
  endpoints:
    - port: metrics
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  {{- /* The alerts of each release look only at its own members. Their job is their Service. */}}
  {{- $own := printf "job=\"%s-members\",namespace=\"%s\"" $name .Release.Namespace }}
  {{- .Files.Get "alerts.yaml" | replace "job=~\".*(etcd|detcd).*\"" $own | nindent 2 }}
{{- end }}
