{{- $name := include "rusd.name" . }}
{{- $domain := include "rusd.domain" . }}
{{- $needsScaler := include "rusd.needsScaler" . }}
{{- $backup := .Values.backup | default dict }}
{{- $backupSecrets := dict }}
{{- if $backup.url }}
{{- with $backup.keySecret }}{{ $_ := set $backupSecrets "key" . }}{{ end }}
{{- with $backup.credentialsSecret }}{{ $_ := set $backupSecrets "credentials" . }}{{ end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "rusd.labels" . | nindent 4 }}
spec:
  {{- if not $needsScaler }}
  replicas: {{ .Values.members }}
  {{- end }}
  serviceName: {{ $name }}-peers
  # The first member cannot become ready until the second is running (quorum).
  podManagementPolicy: Parallel
  minReadySeconds: 5
  updateStrategy:
    {{- if include "rusd.podsBlockingUpdate" . }}
    type: OnDelete
    rollingUpdate: null
    {{- else }}
    type: RollingUpdate
    rollingUpdate:
      partition: 0
    {{- end }}
  selector:
    matchLabels:
      {{- include "rusd.selector" . | nindent 6 }}
  # Pods deleted without a membership change, as by `kubectl scale`, must be able to return with
  # their data. `join` moves a removed member's data aside.
  persistentVolumeClaimRetentionPolicy:
    whenScaled: Retain
    whenDeleted: Retain
  template:
    metadata:
      labels:
        {{- include "rusd.labels" . | nindent 8 }}
        app.kubernetes.io/component: etcd
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "rusd.pod" . | nindent 6 }}
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ . | quote }}
      {{- end }}
      terminationGracePeriodSeconds: 60
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "rusd.selector" . | nindent 14 }}
      containers:
        - name: etcd
          image: {{ include "rusd.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          # `join` adds this member to a running cluster, or replaces it if its volume was lost.
          # Otherwise it starts normally.
          command: [rusd, join]
          args:
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/etcd/data
            - --listen-client-urls=https://0.0.0.0:2379
            - --advertise-client-urls=https://$(POD_NAME).{{ $domain }}:2379
            - --listen-peer-urls=https://0.0.0.0:2380
            - --initial-advertise-peer-urls=https://$(POD_NAME).{{ $domain }}:2380
            - --initial-cluster-token={{ .Release.Namespace }}-{{ $name }}
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --cert-file=/etc/rusd/tls/tls.crt
            - --key-file=/etc/rusd/tls/tls.key
            - --trusted-ca-file=/etc/rusd/tls/ca.crt
            - --client-cert-auth
            - --peer-cert-file=/etc/rusd/tls/tls.crt
            - --peer-key-file=/etc/rusd/tls/tls.key
            - --peer-trusted-ca-file=/etc/rusd/tls/ca.crt
            - --peer-client-cert-auth
            {{- if not (contains "peer-cert-allowed-" (join " " .Values.flags)) }}
            # Clients have the same CA, but only the members' certificate has the pods' names.
            - --peer-cert-allowed-hostname=$(POD_NAME).{{ $domain }}
            {{- end }}
            {{- if $backup.url }}
            - {{ printf "--rusd-backup-to=%s" $backup.url | quote }}
            {{- range $file, $_ := $backupSecrets }}
            - --rusd-backup-{{ $file }}-file=/etc/rusd/backup-{{ $file }}/{{ $file }}
            {{- end }}
            {{- range $setting := list "plaintext" "instanceRole" "retention" "baseInterval" "verifyInterval" }}
            {{- /* A retention of 0 is a setting, too. */}}
            {{- $value := toString (get $backup $setting) }}
            {{- if not (has $value (list "" "false" "<nil>")) }}
            - {{ printf "--rusd-backup-%s=%s" (kebabcase $setting) $value | quote }}
            {{- end }}
            {{- end }}
            {{- end }}
            {{- range .Values.flags }}
            - {{ . | quote }}
            {{- end }}
          envFrom:
            - configMapRef:
                name: {{ $name }}
          env:
            - name: TMPDIR
              value: /scratch
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # Pod names are unique, so a member without data has lost its volume and can safely be
            # replaced. Do not set this elsewhere.
            - name: RUSD_JOIN_REPLACES
              value: "true"
            # A single endpoint, as `etcdctl snapshot save` requires.
            - name: ETCDCTL_ENDPOINTS
              value: https://$(POD_NAME).{{ $domain }}:2379
            {{- include "rusd.environment" . | nindent 12 }}
          ports:
            - name: client
              containerPort: 2379
            - name: peer
              containerPort: 2380
            - name: metrics
              containerPort: 2381
          {{- if semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version }}
          # The Service learns of a deletion at the same time as the kubelet, and needs a moment.
          lifecycle:
            preStop:
              sleep:
                seconds: 5
          {{- end }}
          # A healthy member may take long to start: it may wait for its peers or load a large
          # database.
          startupProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 360
          livenessProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 15
            failureThreshold: 8
          readinessProbe:
            httpGet:
              {{- if .Values.otherSite }}
              # A standby that was never ready would stop each rolling update.
              path: /readyz?exclude=non_learner
              {{- else }}
              path: /readyz
              {{- end }}
              port: metrics
            periodSeconds: 2
            timeoutSeconds: 15
            failureThreshold: 3
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            {{- include "rusd.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/etcd
            # For `rusd backup verify` and `rusd undo`, which must not fill the data volume.
            - name: tmp
              mountPath: /scratch
            - name: tls
              mountPath: /etc/rusd/tls
              readOnly: true
            {{- range $file, $_ := $backupSecrets }}
            - name: backup-{{ $file }}
              mountPath: /etc/rusd/backup-{{ $file }}
              readOnly: true
            {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      volumes:
        - name: tmp
          emptyDir: {}
        - name: tls
          secret:
            secretName: {{ include "rusd.secret" . }}
            defaultMode: 0440
        {{- range $file, $secret := $backupSecrets }}
        - name: backup-{{ $file }}
          secret:
            secretName: {{ $secret | quote }}
            defaultMode: 0440
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
{{- if $needsScaler }}
---
# Sets the number of pods in Helm's place, and needs no metrics for that. The next upgrade deletes it.
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $name }}
  labels:
    {{- include "rusd.labels" . | nindent 4 }}
spec:
  scaleTargetRef:
    apiVersion: apps/v1
    kind: StatefulSet
    name: {{ $name }}
  minReplicas: {{ .Values.members }}
  maxReplicas: {{ .Values.members }}
{{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels:
    {{- include "rusd.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "rusd.selector" . | nindent 6 }}
