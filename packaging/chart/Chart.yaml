apiVersion: v2
name: rusd
description: A self-healing cluster of rusd, a drop-in replacement for etcd 3.7.
type: application
# Both are set by scripts/package.sh from the version in Cargo.toml.
version: 0.0.0
appVersion: 0.0.0
kubeVersion: ">=1.27.0-0"
