// This module takes the place of etcd's server in Kubernetes' tests. See embed/embed.go.
module go.etcd.io/etcd/server/v3

go 1.26.0
