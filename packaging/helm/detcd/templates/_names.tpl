{{/*
The name always contains "detcd" and, with "-backup" appended, must fit the 52-character CronJob
limit. Every template includes it first, so it also rejects values from an older chart.
*/}}
{{- define "detcd.name" -}}
{{- if not .Values.updateStrategy }}{{ fail "these values are from an older chart: use --reset-then-reuse-values instead of --reuse-values" }}{{ end -}}
{{- $name := ternary .Release.Name (printf "%s-detcd" .Release.Name) (contains "detcd" .Release.Name) -}}
{{- if gt (len $name) 45 }}{{ fail (printf "%s is longer than 45 characters: choose a shorter release name" $name) }}{{ end -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]*$" $name) }}{{ fail (printf "%s is not a valid Service name: the release name must start with a letter and contain no dots" $name) }}{{ end -}}
{{- $name -}}
{{- end }}

{{/* All possible member PVC names, as a JSON array. */}}
{{- define "detcd.claims" -}}
[{{ range until 9 }}{{ if . }}, {{ end }}"data-{{ include "detcd.name" $ }}-{{ . }}"{{ end }}]
{{- end }}

{{/* The DNS suffix that follows a member's pod name. */}}
{{- define "detcd.domain" -}}
{{ include "detcd.name" . }}-members.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "detcd.scheme" -}}
{{ ternary "https" "http" .Values.tls.clients }}
{{- end }}

{{- define "detcd.labels" -}}
app.kubernetes.io/name: detcd
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "detcd.members" -}}
{{ include "detcd.labels" . }}
app.kubernetes.io/component: member
{{- end }}

{{/* Settings common to all pods. */}}
{{- define "detcd.pod" -}}
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{/* Settings common to all containers. */}}
{{- define "detcd.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
resources: {{ toJson .Values.resources }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* detcdctl's TLS environment variables. */}}
{{- define "detcd.clientVariables" -}}
{{- if .Values.tls.clients -}}
- {name: ETCDCTL_CACERT, value: /etc/detcd/client/ca.crt}
- {name: ETCDCTL_CERT, value: /etc/detcd/client/tls.crt}
- {name: ETCDCTL_KEY, value: /etc/detcd/client/tls.key}
{{- end }}
{{- end }}

{{/* The endpoint and credential variables for backup jobs and the archiver. */}}
{{- define "detcd.backupVariables" -}}
- name: ETCDCTL_ENDPOINTS
  value: {{ include "detcd.scheme" . }}://{{ include "detcd.name" . }}.{{ .Release.Namespace }}.svc:2379
{{- with .Values.auth.passwordSecret }}
- name: ETCDCTL_USER
  valueFrom: {secretKeyRef: {name: {{ quote . }}, key: username}}
- name: ETCDCTL_PASSWORD
  valueFrom: {secretKeyRef: {name: {{ quote . }}, key: password}}
{{- end }}
{{ include "detcd.clientVariables" . }}
{{- end }}

{{/* The volume of one Secret: (list . "peer"). The chart's own clients act as root. */}}
{{- define "detcd.secretVolume" -}}
{{- $root := first . }}{{ $kind := last . -}}
- name: {{ $kind }}
  secret:
    secretName: {{ get $root.Values.tls (printf "%sSecret" $kind) | default (printf "%s-%s" (include "detcd.name" $root) (replace "client" "root" $kind)) }}
    defaultMode: 288 # 0440
{{- end }}

{{/* Formats a string or integer. Helm would otherwise render 1000000 from a values file as 1e+06. */}}
{{- define "detcd.text" -}}
{{ if kindIs "string" . }}{{ . }}{{ else }}{{ int64 . }}{{ end }}
{{- end }}
