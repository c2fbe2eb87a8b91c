# Makes kubeadm run rusd instead of etcd in a new cluster: `kubeadm init --config`. For an existing cluster see docs/migration.md.
# kubeadm pulls REPOSITORY/etcd:TAG. The tag begins with the etcd version that the members report, because kubeadm compares it.
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
etcd:
  local:
    # Both are set by scripts/package.sh.
    imageRepository: localhost/rusd
    imageTag: 0.0.0
