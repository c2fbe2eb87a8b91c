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
{{- with (.Values.auth).rootPasswordSecret }}
- name: ETCDCTL_USER
  value: root
- name: ETCDCTL_PASSWORD
  valueFrom:
    secretKeyRef:
      name: {{ . }}
      key: password
{{- end }}
{{- end }}

{{- /*
`helm upgrade --reuse-values` from an earlier chart has neither security context among its values,
so this and the next template repeat the defaults.
*/}}
{{- define "rusd.containerSecurity" -}}
{{- if hasKey .Values "securityContext" -}}
{{ toYaml .Values.securityContext }}
{{- else -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end }}
{{- end }}

{{- /* Pod settings shared by the members and the hook job. */}}
{{- define "rusd.pod" -}}
automountServiceAccountToken: false
# A service named etcd would inject ETCD_* variables that look like flags.
enableServiceLinks: false
securityContext:
  {{- if hasKey .Values "podSecurityContext" }}
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
  {{- else }}
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
  {{- end }}
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- end }}

{{- /*
The pods that are not ready while a later one is. A rolling update starts at the last pod, and before
Kubernetes 1.37 it does not check the earlier ones, so it would take down another member.
A controller that does check them has set maxUnavailable.
*/}}
{{- define "rusd.podsBlockingUpdate" -}}
{{- $name := include "rusd.name" . }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $down := list }}
{{- $blocking := list }}
{{- range $i := until (int (min .Values.members (dig "spec" "replicas" 0 $running))) }}
{{- $pod := printf "%s-%d" $name $i }}
{{- $isReady := false }}
{{- range dig "status" "conditions" list (lookup "v1" "Pod" $.Release.Namespace $pod) }}
{{- $isReady = or $isReady (and (eq .type "Ready") (eq .status "True")) }}
{{- end }}
{{- if $isReady }}{{ $blocking = $down }}{{ else }}{{ $down = append $down $pod }}{{ end }}
{{- end }}
{{- if not (dig "spec" "updateStrategy" "rollingUpdate" "maxUnavailable" "" $running) }}{{ join ", " $blocking }}{{ end }}
{{- end }}

{{- /*
Whether Helm cannot change the number of pods to `members`: after `kubectl scale` the field has
another owner, and server-side apply (Helm 4) would fail after the job has removed members.
*/}}
{{- define "rusd.needsScaler" -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "rusd.name" .) }}
{{- $isApplied := false }}
{{- $isScaled := false }}
{{- range dig "metadata" "managedFields" list $running }}
{{- $isApplied = or $isApplied (eq .operation "Apply") }}
{{- $isScaled = or $isScaled (eq (dig "subresource" "" .) "scale") }}
{{- end }}
{{- $replicas := int (dig "spec" "replicas" 0 $running) }}
{{- /* An autoscaler does not scale up from 0. */}}
{{- if and $isApplied $isScaled (gt $replicas 0) (ne $replicas (int .Values.members)) }}true{{ end }}
{{- end }}
