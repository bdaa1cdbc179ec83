apiVersion: v2
name: detcd
description: A distributed key-value store with the etcd v3 API (beta chart)
type: application
# Both must match the version in Cargo.toml.
version: 1.1.0-rc.1
appVersion: 1.1.0-rc.1
kubeVersion: ">=1.27.0-0"
