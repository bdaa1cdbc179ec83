apiVersion: v2
name: detcd
description: A distributed key-value store with the etcd v3 API (beta chart)
type: application
# Both must match the version in Cargo.toml.
version: 1.0.0
appVersion: 1.0.0
kubeVersion: ">=1.27.0-0"
