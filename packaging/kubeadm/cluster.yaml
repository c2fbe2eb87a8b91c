# Makes kubeadm run rusd instead of etcd in a new cluster: `kubeadm init --config`. For an existing cluster see docs/migration.md.
# kubeadm pulls REPOSITORY/etcd:TAG. The tag begins with the etcd version that the members report, because kubeadm compares it.
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
etcd:
  local:
    # Both are set by scripts/package.sh.
    imageRepository: localhost/rusd
    imageTag: 0.0.0
    # Lets `rusd undo` reach back two hours: see docs/kubernetes.md. Deleted Secrets stay on the disk for up to three,
    # and this is no protection against a lost disk. These are variables, because etcd would refuse unknown flags.
    extraEnvs:
      - name: ETCD_RUSD_BACKUP_TO
        value: file:///var/lib/etcd/undo
      - name: ETCD_RUSD_BACKUP_LOCAL_BYTES
        value: 2GiB
      - name: ETCD_RUSD_BACKUP_PLAINTEXT
        value: "true"
      - name: ETCD_RUSD_BACKUP_RETENTION
        value: 2h
      - name: ETCD_RUSD_BACKUP_BASE_INTERVAL
        value: 1h
