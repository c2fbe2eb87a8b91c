{{- /* Scale-down hook: before an upgrade or rollback, removes surplus members from the cluster while all pods are still running. */}}
{{- $name := include "rusd.name" . }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-keep
  labels:
    {{- include "rusd.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # Each attempt times out after one minute, and Helm after five.
  backoffLimit: 2
  template:
    metadata:
      labels:
        app.kubernetes.io/name: rusd-keep
        app.kubernetes.io/instance: {{ .Release.Name }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      restartPolicy: Never
      {{- include "rusd.pod" . | nindent 6 }}
      {{- with (.Values.job).nodeSelector | default .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with (.Values.job).tolerations | default .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: keep
          image: {{ include "rusd.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [rusd, keep, --if-deployed]
          args:
            {{- range $i := until (int .Values.members) }}
            - {{ $name }}-{{ $i }}
            {{- end }}
          # Still holds the previous member list. Argo CD also runs this job before the first sync,
          # when neither this nor the secret exists.
          envFrom:
            - configMapRef:
                name: {{ $name }}
                optional: true
          env:
            # Three failed readiness probes, and time for the Service to follow.
            - name: RUSD_KEEP_DRAIN_SECONDS
              value: "12"
            {{- include "rusd.environment" . | nindent 12 }}
          resources:
            {{- toYaml (.Values.job).resources | nindent 12 }}
          securityContext:
            {{- include "rusd.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - name: tls
              mountPath: /etc/rusd/tls
              readOnly: true
      volumes:
        - name: tls
          secret:
            secretName: {{ include "rusd.secret" . }}
            defaultMode: 0440
            optional: true
