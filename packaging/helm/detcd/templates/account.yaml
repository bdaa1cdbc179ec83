{{- $name := include "detcd.name" . }}
# The members record their cluster's ID here, and do not bootstrap another cluster while it is set.
# Like the volumes, it outlives the release.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-cluster
  labels: {{- include "detcd.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
---
# Members may access only that ConfigMap, their StatefulSet and their PVCs. During a rolling upgrade or rollback, members of
# releases up to 1.0.0-rc.2 read its scale subresource.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "detcd.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{- include "detcd.labels" . | nindent 4 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets, statefulsets/scale], resourceNames: [{{ $name }}], verbs: [get]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: {{ include "detcd.claims" . }}, verbs: [get]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-cluster], verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "detcd.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}
