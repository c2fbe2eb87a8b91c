{{- define "rusd.name" -}}
{{- if contains "rusd" .Release.Name }}{{ .Release.Name | trunc 50 }}{{ else }}{{ printf "%s-rusd" .Release.Name | trunc 50 }}{{ end }}
{{- end }}

{{- define "rusd.selector" -}}
app.kubernetes.io/name: rusd
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "rusd.labels" -}}
{{ include "rusd.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{- /* DNS domain of the headless service, which also resolves members that are not ready. */}}
{{- define "rusd.domain" -}}
{{ include "rusd.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "rusd.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "rusd.secret" -}}
{{ .Values.tls.secret | default (printf "%s-tls" (include "rusd.name" .)) }}
{{- end }}

{{- /* Environment shared by the members and the hook job, so that etcdctl needs no flags. */}}
{{- define "rusd.environment" -}}
- name: ETCDCTL_CACERT
  value: /etc/rusd/tls/ca.crt
- name: ETCDCTL_CERT
  value: /etc/rusd/tls/tls.crt
- name: ETCDCTL_KEY
  value: /etc/rusd/tls/tls.key
{{- end }}

{{- define "rusd.security" -}}
runAsNonRoot: true
runAsUser: 65532
runAsGroup: 65532
fsGroup: 65532
fsGroupChangePolicy: OnRootMismatch
seccompProfile:
  type: RuntimeDefault
{{- end }}

{{- define "rusd.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end }}
