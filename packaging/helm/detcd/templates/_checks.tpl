{{/* Checks that reject an unsafe upgrade before it changes anything. They render no output. */}}

{{/* The backup or point in time to restore, or empty if no restore is requested. */}}
{{- define "detcd.restore" -}}
{{ .Values.backup.restore }}{{ with .Values.archive.restore }}{{ include "detcd.text" . }}{{ end }}
{{- end }}

{{- define "detcd.checkRestore" -}}
{{- if and .Values.backup.restore .Values.archive.restore }}
{{- fail "set either backup.restore or archive.restore, not both" }}
{{- end }}
{{- if and .Values.archive.restoreGeneration (not .Values.archive.restore) }}
{{- fail "clear archive.restoreGeneration together with archive.restore, so that no later restore uses it" }}
{{- end }}
{{- if and .Values.archive.restoreAllowStaleAuth (not .Values.archive.restore) }}
{{- fail "clear archive.restoreAllowStaleAuth together with archive.restore, so that no later restore uses it" }}
{{- end }}
{{- if and .Values.backup.restore (or (gt (int .Values.replicas) 1) (not .Values.backup.claim)) }}
{{- fail "backup.restore requires replicas=1 and backup.claim: see docs/operations/helm.md" }}
{{- end }}
{{- if and .Values.archive.restore (or (gt (int .Values.replicas) 1) (not (include "detcd.archiveTarget" .))) }}
{{- fail "archive.restore requires replicas=1 and either archive.claim or archive.bucket: see docs/operations/helm.md" }}
{{- end }}
{{- end }}

{{/* A restore never overwrites existing data, so fail rather than appear to have replaced it. */}}
{{- define "detcd.checkVolumesAreEmpty" -}}
{{- if include "detcd.restore" . }}
{{- range include "detcd.claims" . | fromJsonArray }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace . }}
{{- fail (printf "a restore requires empty volumes, but the claim %s exists. Do not simply delete the claim, because that may destroy its data: see docs/operations/helm.md#restore" .) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/*
Rejects a rollout that would lose quorum. Arguments: (list . RUNNING_REPLICAS).

Before 1.37, Kubernetes replaces pods from the highest ordinal down, waiting for each new pod to
become ready but ignoring lower ordinals. If pod 0 of three is down, it still restarts pod 2, leaving
only one member. If pod 2 is down instead, that pod is replaced first, which is safe.

Later versions replace the unready pods first, unless the MaxUnavailableStatefulSet feature gate is
off. A chart cannot see that gate, so the check applies to every version.
*/}}
{{- define "detcd.checkRollout" -}}
{{- $root := first . }}
{{- $members := last . }}

{{- /*
The worst moment is the restart of the highest ready pod. The pods above it have been replaced by
then, and those below it that are down now are still down.
*/}}
{{- $down := list }}
{{- $downDuringRestart := list }}
{{- range until $members }}
  {{- $pod := printf "%s-%d" (include "detcd.name" $root) . }}
  {{- if not (include "detcd.isReady" (lookup "v1" "Pod" $root.Release.Namespace $pod)) }}
    {{- $down = append $down $pod }}
  {{- else if lt . (int $root.Values.replicas) }}
    {{- $downDuringRestart = $down }}
  {{- end }}
{{- end }}

{{- $left := sub $members (add1 (len $downDuringRestart)) }}
{{- $quorum := add1 (div $members 2) }}
{{- if and $downDuringRestart (lt $left $quorum) (eq $root.Values.updateStrategy "RollingUpdate") }}
{{- fail (printf "this upgrade restarts the members and would lose quorum because these pods are not ready: %s. Fix them first. If they need this upgrade, add --set updateStrategy=OnDelete, and delete them afterwards: see docs/operations/helm.md#upgrade-while-a-member-is-down" (join ", " $downDuringRestart)) }}
{{- end }}
{{- end }}

{{/*
Rejects a scale-down if the remaining pods lack quorum. Arguments: (list . RUNNING_REPLICAS).

The leader would not remove the other members, but Kubernetes would still terminate their pods.
*/}}
{{- define "detcd.checkScaleDown" -}}
{{- $root := first . }}
{{- $replicas := int $root.Values.replicas }}
{{- $down := list }}
{{- $hasLeader := false }}
{{- range until (last .) }}
  {{- $pod := printf "%s-%d" (include "detcd.name" $root) . }}
  {{- if include "detcd.isReady" (lookup "v1" "Pod" $root.Release.Namespace $pod) }}
    {{- $hasLeader = true }}
  {{- else if lt . $replicas }}
    {{- $down = append $down $pod }}
  {{- end }}
{{- end }}

{{- if and $hasLeader $down (ge (mul 2 (len $down)) $replicas) }}
{{- fail (printf "scaling down to %d would lose quorum because these pods are not ready: %s. Fix them first" $replicas (join ", " $down)) }}
{{- end }}
{{- end }}

{{/* Members with different CAs reject each other, so a CA change needs a full shutdown: (list . RUNNING). */}}
{{- define "detcd.checkPeerCa" -}}
{{- $root := first . }}
{{- $new := $root.Values.tls.peerSecret | default (printf "%s-peer" (include "detcd.name" $root)) }}
{{- range (last .).spec.template.spec.volumes }}
  {{- if and (eq .name "peer") (ne .secret.secretName $new) }}
    {{- $oldCa := dig "data" "ca.crt" "" (lookup "v1" "Secret" $root.Release.Namespace .secret.secretName) }}
    {{- $newCa := dig "data" "ca.crt" "" (lookup "v1" "Secret" $root.Release.Namespace $new) }}
    {{- if and $oldCa (ne $oldCa $newCa) }}
    {{- fail (printf "the Secret %s does not contain the running members' CA: set replicas=0 before you change tls.peerSecret" $new) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Not empty if this pod is ready, and is not being deleted. */}}
{{- define "detcd.isReady" -}}
{{- if not (dig "metadata" "deletionTimestamp" "" .) }}
{{- range dig "status" "conditions" list . }}
{{- if and (eq .type "Ready") (eq .status "True") }}true{{ end }}
{{- end }}
{{- end }}
{{- end }}
