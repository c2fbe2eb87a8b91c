{{- $scheme := ternary "https" "http" .Values.auth.client.secureTransport }}
{{- $domain := print "etcd-headless." .Release.Namespace ".svc.cluster.local" }}
{{- $peers := list }}
{{- range until (int .Values.replicaCount) }}{{ $peers = append $peers (printf "etcd-%d=%s://etcd-%d.%s:2380" . $scheme . $domain) }}{{ end }}
{{- $hook := dict }}
{{- range list "healthcheck" "prestop" "preupgrade" "snapshot" }}
{{- $_ := set $hook . (dict "command" (list (printf "/opt/bitnami/scripts/etcd/%s.sh" .))) }}
{{- end }}
{{- $own := dict "command" (default list .Values.command) }}
{{- if .Values.readinessProbe.enabled }}{{ $_ := set $own "readinessProbe" (dict "exec" $hook.healthcheck "periodSeconds" 3 "timeoutSeconds" 5) }}{{ end }}
{{- if and .Values.removeMemberOnContainerTermination (not .Values.command) }}
{{- $_ := set $own "lifecycle" (dict "preStop" (dict "exec" $hook.prestop)) }}
{{- end }}
{{- $mounts := dict "data" "/bitnami/etcd" }}
{{- if .Values.disasterRecovery.enabled }}{{ $_ := set $mounts "etcd-snapshotter" "/snapshots" }}{{ end }}
{{- if .Values.startFromSnapshot.enabled }}{{ $_ := set $mounts .Values.startFromSnapshot.existingClaim "/init-snapshot" }}{{ end }}
{{- $env := dict
  "ETCD_NAME" "$(POD)"
  "ETCD_INITIAL_CLUSTER_STATE" (ternary "existing" "new" (and .Values.removeMemberOnContainerTermination .Release.IsUpgrade))
  "ETCD_DATA_DIR" "/bitnami/etcd/data"
  "ETCD_INITIAL_CLUSTER" (join "," $peers)
  "ETCD_LISTEN_CLIENT_URLS" (print $scheme "://0.0.0.0:2379")
  "ETCD_LISTEN_PEER_URLS" (print $scheme "://0.0.0.0:2380")
  "ETCD_ADVERTISE_CLIENT_URLS" (printf "%s://$(POD).%s:2379,%s://%s:2379" $scheme $domain $scheme (replace "-headless" "" $domain))
  "ETCD_INITIAL_ADVERTISE_PEER_URLS" (printf "%s://$(POD).%s:2380" $scheme $domain)
  "ETCD_DISASTER_RECOVERY" (ternary "yes" "no" .Values.disasterRecovery.enabled)
  "ETCD_START_FROM_SNAPSHOT" (ternary "yes" "no" .Values.startFromSnapshot.enabled)
  "ETCD_INIT_SNAPSHOTS_DIR" "/init-snapshot"
  "ETCD_INIT_SNAPSHOT_FILENAME" (default "" .Values.startFromSnapshot.snapshotFilename) }}
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: etcd}
spec:
  replicas: {{ .Values.replicaCount }}
  serviceName: etcd-headless
  podManagementPolicy: Parallel
  updateStrategy: {{ toJson .Values.updateStrategy }}
  selector: {matchLabels: {app: etcd}}
  template:
    metadata: {labels: {{ merge (dict "app" "etcd") .Values.podLabels | toJson }}}
    spec:
      initContainers: {{ default list .Values.initContainers | toJson }}
      {{- include "pod" (dict "top" . "own" $own "env" $env "mounts" $mounts) | indent 6 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Gi}}}
{{- if .Values.preUpgradeJob.enabled }}
---
apiVersion: batch/v1
kind: Job
metadata: {name: etcd-pre-upgrade, annotations: {helm.sh/hook: pre-upgrade}}
spec:
  template:
    spec:
      restartPolicy: Never
      {{- $env = dict "ETCD_INITIAL_CLUSTER" (join "," $peers | replace ":2380" ":2379") }}
      {{- include "pod" (dict "top" . "own" $hook.preupgrade "env" $env "mounts" dict) | indent 6 }}
{{- end }}
{{- if .Values.disasterRecovery.enabled }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: etcd-snapshotter}
spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 2Gi}}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: etcd-snapshotter}
spec:
  schedule: {{ .Values.disasterRecovery.cronjob.schedule }}
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          {{- $env = dict "MY_STS_NAME" "etcd" "ETCD_CLUSTER_DOMAIN" $domain }}
          {{- include "pod" (dict "top" . "own" $hook.snapshot "env" $env "mounts" (pick $mounts "etcd-snapshotter")) | indent 10 }}
{{- end }}
