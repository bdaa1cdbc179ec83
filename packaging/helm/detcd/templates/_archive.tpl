{{/* Helpers shared by the archiver and by restores from its archive. */}}

{{/* The continuous backup target in detcdctl's syntax, or empty if disabled. */}}
{{- define "detcd.archiveTarget" -}}
{{- if and .Values.archive.claim .Values.archive.bucket }}
{{- fail "set either archive.claim or archive.bucket, not both" }}
{{- end }}
{{- if .Values.archive.claim }}/archive{{ else }}{{ .Values.archive.bucket }}{{ end }}
{{- end }}

{{- define "detcd.archiver" -}}
{{ include "detcd.labels" . }}
app.kubernetes.io/component: archiver
{{- end }}

{{- define "detcd.bucketVariables" -}}
{{- with .Values.archive.bucketSecret -}}
envFrom: [{secretRef: {name: {{ quote . }}}}]
{{- end }}
{{- end }}

{{- define "detcd.archiveMounts" -}}
- {name: scratch, mountPath: /scratch}
{{- if .Values.archive.claim }}
- {name: archive, mountPath: /archive}
{{- end }}
{{- if .Values.archive.bucketSecret }}
- {name: bucket, mountPath: /etc/detcd/bucket, readOnly: true}
{{- end }}
{{- end }}

{{- define "detcd.archiveVolumes" -}}
- {name: scratch, emptyDir: {}}
{{- with .Values.archive.claim }}
- name: archive
  persistentVolumeClaim: {claimName: {{ quote . }}}
{{- end }}
{{- with .Values.archive.bucketSecret }}
- name: bucket
  secret:
    secretName: {{ quote . }}
    defaultMode: 288 # 0440
{{- end }}
{{- end }}
