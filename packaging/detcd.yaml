# What this member is called, and where it keeps its data.
name: default
data-dir: /var/lib/detcd/default.etcd

# Only clients on this machine can reach this member. Before you open it to others, protect it
# with certificates (tls.md), and say who may do what (users.md).
listen-client-urls: http://localhost:2379
advertise-client-urls: http://localhost:2379
listen-peer-urls: http://localhost:2380

# For three members, set these on each of them, with its own name and address:
#initial-advertise-peer-urls: http://10.0.0.1:2380
#initial-cluster: m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380,m3=http://10.0.0.3:2380

# `detcdutl example-config` prints all settings, and `detcdutl check --config-file FILE` checks a file.
