# Cluster size: 1, 3, 5, 7 or 9. Change it with `helm upgrade`, never with `kubectl scale`: members
# must be removed from the cluster before their pods are deleted.
members: 3

image:
  # Set by scripts/package.sh, like the versions in Chart.yaml.
  repository: localhost/rusd/etcd
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent

storage:
  size: 8Gi
  # Defaults to the cluster's default storage class. Use a fast disk.
  className: ""

resources:
  requests:
    cpu: 100m
    memory: 256Mi

tls:
  # Name of a secret with the members' ca.crt, tls.crt and tls.key, as cert-manager issues it. The
  # certificate needs both server and client usages, and the names that `helm template` shows in
  # templates/tls.yaml. If empty, certificates valid for ten years are generated at the first
  # install. Set it with tools that only render charts, such as Argo CD, which would regenerate them
  # each time.
  secret: ""

# Extra server flags, such as --quota-backend-bytes=8589934592 or --auto-compaction-retention=1h.
flags: []

monitoring:
  # Create a PodMonitor and alert rules. Requires the Prometheus Operator.
  enabled: false
  # Create a Grafana dashboard, in a ConfigMap that Grafana's sidecar discovers.
  board: false

# Extra pod settings.
nodeSelector: {}
tolerations: []
podAnnotations: {}

clusterDomain: cluster.local
