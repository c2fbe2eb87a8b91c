{{- /* One certificate for all members, and one for clients. Both are preserved across upgrades. */}}
{{- if not .Values.tls.secret }}
{{- $name := include "rusd.name" . }}
{{- $domain := include "rusd.domain" . }}
{{- $service := printf "%s.%s.svc" $name .Release.Namespace }}
{{- $former := lookup "v1" "Secret" .Release.Namespace (printf "%s-tls" $name) }}
{{- $formerClient := lookup "v1" "Secret" .Release.Namespace (printf "%s-client" $name) }}
{{- $ca := genCA (printf "%s-ca" $name) 3650 }}
{{- $names := list "localhost" $name (printf "%s.%s" $name .Release.Namespace) $service (printf "%s.%s" $service .Values.clusterDomain) }}
{{- range $i := until 9 }}
{{- $names = append $names (printf "%s-%d.%s" $name $i $domain) }}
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
  {{- $member := genSignedCert "" (list "127.0.0.1" "::1") $names 3650 $ca }}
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
  {{- $client := genSignedCert "client" nil nil 3650 $ca }}
  ca.crt: {{ $ca.Cert | b64enc }}
  tls.crt: {{ $client.Cert | b64enc }}
  tls.key: {{ $client.Key | b64enc }}
  {{- end }}
{{- end }}
