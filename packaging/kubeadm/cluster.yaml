# Makes kubeadm run rusd instead of etcd: `kubeadm init --config` for a new cluster, `kubeadm upgrade apply --config` for an existing one.
# kubeadm pulls REPOSITORY/etcd:TAG. The tag begins with the etcd version that the members report, because kubeadm compares it.
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
etcd:
  local:
    # Both are set by scripts/package.sh.
    imageRepository: localhost/rusd
    imageTag: 0.0.0
