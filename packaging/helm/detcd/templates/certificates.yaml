{{- /*
The peer and client ports use separate CAs, because access to the peer port bypasses authorization.
Existing Secrets are never replaced, and a deleted certificate is reissued by the same CA.
*/}}
{{- $name := include "detcd.name" . }}
{{- $tls := .Values.tls }}
{{- $namespace := .Release.Namespace }}
{{- $service := printf "%s.%s.svc" $name $namespace }}
{{- $pods := printf "*.%s" (include "detcd.domain" .) }}
{{- $hosts := list "localhost" $name (printf "%s.%s" $name $namespace) $service $pods }}
{{- $hosts = concat $hosts (list (printf "%s.%s" $service $tls.clusterDomain) (printf "%s.%s" $pods $tls.clusterDomain)) }}
{{- if ne (empty $tls.serverSecret) (empty $tls.clientSecret) }}
{{- fail "set both tls.serverSecret and tls.clientSecret, or neither: they must be signed by the same CA" }}
{{- end }}
{{- if and $tls.peerSecret (has $tls.peerSecret (list $tls.serverSecret $tls.clientSecret)) }}
{{- fail "tls.peerSecret requires a dedicated CA: the peer port does not check permissions" }}
{{- end }}

{{- /* For each CA that the chart owns, the certificates that it signs. */}}
{{- $issued := dict }}
{{- if not $tls.peerSecret }}
  {{- $peer := dict "kind" "peer" "cn" "member" "hosts" (list $pods) }}
  {{- $_ := set $issued "peer-ca" (list $peer) }}
{{- end }}
{{- if and $tls.clients (not $tls.serverSecret) }}
  {{- $server := dict "kind" "server" "cn" $name "hosts" $hosts "ips" (list "127.0.0.1" "::1") }}
  {{- $root := dict "kind" "root" "cn" "root" }}
  {{- $client := dict "kind" "client" "cn" "client" }}
  {{- $_ := set $issued "client-ca" (list $server $root $client) }}
{{- end }}

{{- /* With a connection to Kubernetes, even an empty list has fields. */}}
{{- if and $issued (not (lookup "v1" "Secret" $namespace "")) }}
{{- fail "this render cannot see the existing Secrets, so it would replace their CAs. Add --dry-run=server, or set tls.peerSecret, tls.serverSecret and tls.clientSecret, as Argo CD requires: see docs/operations/helm.md#use-your-own-certificates" }}
{{- end }}

{{- /* The data and the annotations of each Secret, by its name. */}}
{{- $secrets := dict }}
{{- range $issuer, $certificates := $issued }}
  {{- $missing := list }}
  {{- $trusted := dict }}
  {{- range $certificates }}
    {{- $secret := printf "%s-%s" $name .kind }}
    {{- $found := lookup "v1" "Secret" $namespace $secret }}
    {{- $annotations := dict "detcd/common-name" .cn }}
    {{- if $found.data }}
      {{- $_ := set $trusted $secret (get $found.data "ca.crt" | b64dec) }}
    {{- end }}
    {{- /* Without this annotation, the applications' Secret is from 1.0.0 and identifies root. */}}
    {{- $isRoot := and (eq .kind "client") (not (dig "metadata" "annotations" "detcd/common-name" "" $found)) }}
    {{- if and $found.data (not $isRoot) }}
      {{- $_ := set $secrets $secret (dict "data" $found.data "annotations" $annotations) }}
    {{- else }}
      {{- $missing = append $missing (merge (dict "secret" $secret "annotations" $annotations) .) }}
    {{- end }}
  {{- end }}

  {{- /* Like the volumes, the CA outlives the release, since it may have signed application certificates. */}}
  {{- $caName := printf "%s-%s" $name $issuer }}
  {{- $caData := (lookup "v1" "Secret" $namespace $caName).data }}
  {{- if and $missing (not $caData) }}
    {{- $new := genCA $caName 36500 }}
    {{- $caData = dict "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
  {{- end }}
  {{- if $caData }}
    {{- $_ := set $secrets $caName (dict "data" $caData "annotations" (dict "helm.sh/resource-policy" "keep")) }}
  {{- end }}

  {{- range $missing }}
    {{- $ca := buildCustomCert (get $caData "tls.crt") (get $caData "tls.key") }}
    {{- range $secret, $cas := $trusted }}
      {{- if not (contains (trim $ca.Cert) $cas) }}
      {{- fail (printf "a certificate must be issued, but the Secret %s is missing or is not the CA that %s trusts. Restore it. To replace that CA instead, stop the members and delete these Secrets: %s" $caName $secret (keys $trusted | sortAlpha | join " ")) }}
      {{- end }}
    {{- end }}
    {{- $new := genSignedCert .cn (.ips | default list) (.hosts | default list) (int $tls.days) $ca }}
    {{- $data := dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
    {{- $_ := set $secrets .secret (dict "data" $data "annotations" .annotations) }}
  {{- end }}
{{- end }}

{{- range $secret, $fields := $secrets }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $secret }}
  labels: {{- include "detcd.labels" $ | nindent 4 }}
  annotations: {{ toJson $fields.annotations }}
data: {{ toJson $fields.data }}
{{- end }}
