{{- /* The member list. Pods read it at startup, so scaling restarts no pod. */}}
{{- if not (has (int .Values.members) (list 1 3 5 7 9)) }}
{{- fail (printf "members must be 1, 3, 5, 7 or 9, not %v: an even size tolerates no more failures than the odd size below it" .Values.members) }}
{{- end }}
{{- $backup := .Values.backup | default dict }}
{{- $restore := $backup.restore | default dict }}
{{- if $backup.url }}
{{- if not (regexMatch "^(s3|gs|az)://" $backup.url) }}
{{- fail "backup.url must begin with s3://, gs:// or az://: the pods share no directory" }}
{{- end }}
{{- if not (or $backup.keySecret (eq (toString $backup.plaintext) "true")) }}
{{- fail "backup.url needs backup.keySecret, or backup.plaintext=true to upload without encryption" }}
{{- end }}
{{- end }}
{{- if or $restore.point $restore.url }}
{{- if not (regexMatch "^[0-9a-f]+(-[0-9]+){3}$" (toString $restore.point)) }}
{{- fail "backup.restore.point must be the --to-point that `rusd restore URL --dry-run` prints, so that all pods restore the same state" }}
{{- end }}
{{- if not $backup.url }}
{{- fail "backup.restore.point needs backup.url: the new cluster's backup is what prevents a second restore" }}
{{- end }}
{{- end }}
{{- $name := include "rusd.name" . }}
{{- $domain := include "rusd.domain" . }}
{{- $peers := list }}
{{- $clients := list }}
{{- range $i := until (int .Values.members) }}
{{- $peers = append $peers (printf "%s-%d=https://%s-%d.%s:2380" $name $i $name $i $domain) }}
{{- $clients = append $clients (printf "https://%s-%d.%s:2379" $name $i $domain) }}
{{- end }}
{{- /* Once any member has been ready the cluster exists, and pods without data wait to join it. After a failed install they bootstrap it. */}}
{{- $former := lookup "v1" "ConfigMap" .Release.Namespace $name }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $founded := or (eq (dig "data" "RUSD_FOUNDED" "" $former) "true") (gt (int (dig "status" "readyReplicas" 0 $running)) 0) }}
{{- with .Values.otherSite }}
{{- if not $.Values.tls.secret }}
{{- fail "otherSite needs tls.secret, with a certificate that the members of both sites accept" }}
{{- end }}
{{- $clients = concat $clients . }}
{{- $founded = true }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels:
    {{- include "rusd.labels" . | nindent 4 }}
data:
  ETCD_INITIAL_CLUSTER: {{ join "," $peers }}
  RUSD_JOIN_ENDPOINTS: {{ join "," $clients }}
  # For earlier releases, whose job runs before a rollback. The members' pods override it.
  ETCDCTL_ENDPOINTS: {{ join "," $clients }}
  RUSD_FOUNDED: {{ $founded | quote }}
  {{- if .Values.otherSite }}
  RUSD_JOIN_TWO_SITES: "true"
  {{- end }}
  {{- with $restore.point }}
  RUSD_JOIN_RESTORE_POINT: {{ . | quote }}
  RUSD_JOIN_RESTORE_URL: {{ $restore.url | default $backup.url | quote }}
  {{- end }}
