{{- $name := include "detcd.name" . }}
# The client Service, which routes to ready members only.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "detcd.labels" . | nindent 4 }}
spec:
  selector: {{- include "detcd.members" . | nindent 4 }}
  ports:
    - {name: client, port: 2379}
---
# DNS names for the members, which must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-members
  labels: {{- include "detcd.members" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "detcd.members" . | nindent 4 }}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
    - {name: metrics, port: 2381}
{{- if .Values.networkPolicy }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels: {{- include "detcd.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "detcd.members" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 2379}, {port: 2381}]
    - ports: [{port: 2380}]
      from:
        - podSelector:
            matchLabels: {{- include "detcd.members" . | nindent 14 }}
{{- end }}
