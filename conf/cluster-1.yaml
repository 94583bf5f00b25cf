# Server 1 of three on one machine; `make cluster` starts all three. On separate machines, the files would differ only
# in names and addresses (docs/cluster.md). Other settings have the defaults shown in conf/single.yaml.

server:
  name: server-1
  data_dir: rewinddb_data/cluster-1

driver:
  address: 127.0.0.1
  port: 28015

cluster:
  # Across machines, use 0.0.0.0, an `advertise` address that the others can reach, and TLS.
  address: 127.0.0.1
  port: 29015
  # The first server needs no token: it creates the cluster and invites the others.

http:
  address: 127.0.0.1
  port: 8080

storage:
  # Three servers share this machine's memory.
  cache_bytes: 268_435_456
