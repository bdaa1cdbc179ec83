{{- /*
The peer and client ports use separate CAs, because access to the peer port bypasses authorization.
Existing Secrets are kept, so a deleted certificate is reissued by the same CA.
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
  {{- $client := dict "kind" "client" "cn" "root" }}
  {{- $_ := set $issued "client-ca" (list $server $client) }}
{{- end }}

{{- /* The data of each Secret, by its name. */}}
{{- $secrets := dict }}
{{- range $issuer, $certificates := $issued }}
  {{- /* Reuse the existing CA, or generate one that is valid for 100 years. */}}
  {{- $caName := printf "%s-%s" $name $issuer }}
  {{- $ca := dict }}
  {{- with (lookup "v1" "Secret" $namespace $caName).data }}
    {{- $ca = buildCustomCert (get . "tls.crt") (get . "tls.key") }}
  {{- else }}
    {{- $ca = genCA $caName 36500 }}
  {{- end }}
  {{- $_ := set $secrets $caName (dict "tls.crt" (b64enc $ca.Cert) "tls.key" (b64enc $ca.Key)) }}

  {{- /* Keep the certificates signed by this CA and regenerate the rest. */}}
  {{- range $certificates }}
    {{- $secret := printf "%s-%s" $name .kind }}
    {{- $data := (lookup "v1" "Secret" $namespace $secret).data | default dict }}
    {{- if ne (get $data "ca.crt") (b64enc $ca.Cert) }}
      {{- $new := genSignedCert .cn (.ips | default list) (.hosts | default list) (int $tls.days) $ca }}
      {{- $data = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
    {{- end }}
    {{- $_ := set $secrets $secret $data }}
  {{- end }}
{{- end }}

{{- range $secret, $data := $secrets }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $secret }}
  labels: {{- include "detcd.labels" $ | nindent 4 }}
  {{- if hasSuffix "-ca" $secret }}
  # Like the volumes, the CA outlives the release, since it may have signed application
  # certificates.
  annotations: {helm.sh/resource-policy: keep}
  {{- end }}
data: {{ toJson $data }}
{{- end }}
