{{- /* A CA, one certificate for all members, and one for clients. Upgrades preserve them, and reissue a deleted certificate. */}}
{{- if not .Values.tls.secret }}
{{- $name := include "rusd.name" . }}
{{- $domain := include "rusd.domain" . }}
{{- $service := printf "%s.%s.svc" $name .Release.Namespace }}
{{- $former := lookup "v1" "Secret" .Release.Namespace (printf "%s-tls" $name) }}
{{- $formerClient := lookup "v1" "Secret" .Release.Namespace (printf "%s-client" $name) }}
{{- $formerCA := lookup "v1" "Secret" .Release.Namespace (printf "%s-ca" $name) }}
{{- $ca := "" }}
{{- if $formerCA }}
{{- $ca = buildCustomCert (index $formerCA.data "tls.crt") (index $formerCA.data "tls.key") }}
{{- else if not (or $former $formerClient) }}
{{- $ca = genCA (printf "%s-ca" $name) 3650 }}
{{- else if not (and $former $formerClient) }}
{{- fail (printf "the secret %s-%s is missing, and cannot be reissued without %s-ca. Restore one of them, or set tls.secret" $name (ternary "tls" "client" (empty $former)) $name) }}
{{- end }}
{{- $names := list "localhost" $name (printf "%s.%s" $name .Release.Namespace) $service (printf "%s.%s" $service .Values.clusterDomain) }}
{{- range $i := until 9 }}
{{- $names = append $names (printf "%s-%d.%s" $name $i $domain) }}
{{- end }}
{{- if $ca }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-ca
  labels:
    {{- include "rusd.labels" . | nindent 4 }}
type: kubernetes.io/tls
data:
  tls.crt: {{ $ca.Cert | b64enc }}
  tls.key: {{ $ca.Key | b64enc }}
---
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-tls
  labels:
    {{- include "rusd.labels" . | nindent 4 }}
type: kubernetes.io/tls
data:
  {{- if $former }}
  {{- toYaml $former.data | nindent 2 }}
  {{- else }}
  {{- /* With authentication enabled, only the user root may change the membership. */}}
  {{- $member := genSignedCert "root" (list "127.0.0.1" "::1") $names 3650 $ca }}
  ca.crt: {{ $ca.Cert | b64enc }}
  tls.crt: {{ $member.Cert | b64enc }}
  tls.key: {{ $member.Key | b64enc }}
  {{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-client
  labels:
    {{- include "rusd.labels" . | nindent 4 }}
type: kubernetes.io/tls
data:
  {{- if $formerClient }}
  {{- toYaml $formerClient.data | nindent 2 }}
  {{- else }}
  {{- /* No connection comes from this address, so no peer port accepts the certificate. */}}
  {{- $client := genSignedCert "client" (list "0.0.0.0") nil 3650 $ca }}
  ca.crt: {{ $ca.Cert | b64enc }}
  tls.crt: {{ $client.Cert | b64enc }}
  tls.key: {{ $client.Key | b64enc }}
  {{- end }}
{{- end }}
