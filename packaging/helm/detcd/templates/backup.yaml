{{- if .Values.backup.claim }}
{{- $name := include "detcd.name" . }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  labels: {{- include "detcd.labels" . | nindent 4 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # A Job whose pod can't start would otherwise hold up all later ones.
      activeDeadlineSeconds: 10800
      template:
        metadata:
          labels:
            {{- include "detcd.labels" . | nindent 12 }}
            app.kubernetes.io/component: backup
        spec:
          {{- include "detcd.pod" . | nindent 10 }}
          automountServiceAccountToken: false
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "detcd.container" . | nindent 14 }}
              env: {{- include "detcd.backupVariables" . | nindent 16 }}
              command: [detcdctl, backup, /backups, --keep={{ int .Values.backup.keep }}]
              volumeMounts:
                - {name: backups, mountPath: /backups}
                {{- if .Values.tls.clients }}
                - {name: client, mountPath: /etc/detcd/client, readOnly: true}
                {{- end }}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: {{ quote .Values.backup.claim }}}
            {{- if .Values.tls.clients }}
            {{- include "detcd.secretVolume" (list . "client") | nindent 12 }}
            {{- end }}
{{- end }}
