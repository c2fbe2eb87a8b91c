# Cluster size: 1, 3, 5, 7 or 9. Change it with `helm upgrade`, never with `kubectl scale`: members
# must be removed from the cluster before their pods are deleted.
members: 3

# The client URLs of the cluster's other site, such as [https://10.0.0.1:2379]. A new release then
# joins that cluster as its standbys: see docs/second-site.md.
otherSite: []

image:
  # Set by scripts/package.sh, like the versions in Chart.yaml.
  repository: localhost/rusd/etcd
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
# Such as [{name: registry-login}].
imagePullSecrets: []

storage:
  # It depends on the quota: see "Size a volume" in docs/quotas.md. The chart warns if it is too small,
  # assuming storage format 3 unless `flags` choose another. `rusd doctor` checks an existing volume.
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

auth:
  # With authentication enabled, the pods act as the user root: the members' certificate has that
  # common name. If yours cannot have it, name a secret with root's password in the key `password`.
  rootPasswordSecret: ""

# Continuous backup to object storage; see README.md.
backup:
  # Such as s3://bucket/path, gs://bucket/path or az://container/path. If empty, it is off.
  url: ""
  # Name of a secret with the output of `rusd backup key` in the key `key`.
  keySecret: ""
  # Upload without encryption, including all secrets in the store.
  plaintext: false
  # Name of a secret with the object store's credentials file in the key `credentials`.
  credentialsSecret: ""
  # Use the cloud identity of the node, or of serviceAccountName, instead.
  instanceRole: false
  # Durations such as 72h. If empty, the server's defaults apply.
  retention: ""
  baseInterval: ""
  verifyInterval: ""
  restore:
    # Start a new cluster from this --to-point, which `rusd restore URL --dry-run` prints. A pod that
    # has data, or finds a running cluster, ignores it.
    point: ""
    # The backup that has the point. Defaults to backup.url.
    url: ""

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
affinity: {}
podAnnotations: {}
podLabels: {}
priorityClassName: ""
# An existing service account for the members, for backup.instanceRole.
serviceAccountName: ""

# On OpenShift, which assigns the IDs, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

# The job that removes members before an upgrade.
job:
  resources:
    requests:
      cpu: 50m
      memory: 64Mi
  # Both default to those of the members.
  nodeSelector: {}
  tolerations: []

clusterDomain: cluster.local
