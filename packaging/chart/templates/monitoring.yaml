{{- $name := include "rusd.name" . }}
{{- if .Values.monitoring.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels:
    {{- include "rusd.labels" . | nindent 4 }}
spec:
  # Sets the job name to `etcd`, which etcd's alerts and dashboards select on.
  jobLabel: app.kubernetes.io/component
  selector:
    matchLabels:
      {{- include "rusd.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels:
    {{- include "rusd.labels" . | nindent 4 }}
spec:
  {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.board }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-board
  labels:
    {{- include "rusd.labels" . | nindent 4 }}
    grafana_dashboard: "1"
data:
  rusd.json: |
    {{- .Files.Get "files/board.json" | nindent 4 }}
{{- end }}
