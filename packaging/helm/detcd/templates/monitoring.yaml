{{- $name := include "detcd.name" . }}
{{- if .Values.monitoring.enabled }}
{{- $labels := merge (include "detcd.labels" . | fromYaml) .Values.monitoring.labels }}
{{- $hasArchiver := include "detcd.archiveTarget" . }}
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
{{- if $hasArchiver }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}-archiver
  labels: {{ toJson $labels }}
spec:
  # The job is named "archiver", because member alerts match any job name containing "etcd".
  jobLabel: app.kubernetes.io/component
  selector:
    matchLabels: {{- include "detcd.archiver" . | nindent 6 }}
  endpoints:
    - port: metrics
{{- end }}
---
{{- /* Scope the alerts to this release's pods. The members' job is named after their Service. */}}
{{- $members := printf "job=\"%s-members\",namespace=\"%s\"" $name .Release.Namespace }}
{{- $archiver := printf "service=\"%s-archiver\",namespace=\"%s\"" $name .Release.Namespace }}
{{- $alerts := .Files.Get "alerts.yaml" | replace "job=~\".*(etcd|detcd).*\"" $members }}
{{- $alerts = $alerts | replace "job=~\"archiver.*\"" $archiver | replace "job=~\".+\"" $archiver }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  {{- $alerts | trim | nindent 2 }}
        {{- /* Only the chart knows which pods and backups to expect, so it adds these rules. */}}
        - alert: detcdMemberIsMissing
          # A pod that can't start has no address, so Prometheus does not report it as down.
          expr: |
            (count(up{ {{- $members }}}) or vector(0)) < {{ int .Values.replicas }}
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: "A pod of the StatefulSet {{ $name }} is not running. Run `kubectl describe pod` for details."
            runbook: docs/operations/helm.md#monitoring
        {{- if .Values.backup.claim }}
        {{- $window := .Values.backup.alertAfter }}
        {{- $unit := regexFind "[smhd]" $window }}
        {{- $seconds := mul (trimSuffix $unit $window | atoi) (get (dict "s" 1 "m" 60 "h" 3600 "d" 86400) $unit) }}
        - alert: detcdNoRecentBackup
          # A member cannot tell whether a snapshot that it served was stored, so only a successful Job
          # counts. The first line excludes clusters that are too new to have a backup.
          expr: |
            max by (job, namespace) (up{ {{- $members }}} offset {{ $window }})
            unless on ()
            time() - max_over_time(kube_cronjob_status_last_successful_time{cronjob="{{ $name }}-backup",namespace="{{ .Release.Namespace }}"}[{{ $window }}]) < {{ $seconds }}
          labels: {severity: critical}
          annotations:
            summary: "kube-state-metrics reports no successful Job of the CronJob {{ $name }}-backup in the last {{ $window }}. Check the job logs."
            runbook: docs/operations/helm.md#if-backups-fail
        {{- end }}
        {{- if $hasArchiver }}
        - alert: detcdArchiverIsMissing
          expr: |
            absent(up{ {{- $archiver }}})
          for: 10m
          labels: {severity: critical}
          annotations:
            summary: "The Deployment {{ $name }}-archiver has no running pod, so new writes are not backed up."
            runbook: docs/runbooks/archive.md
        {{- end }}
{{- end }}
