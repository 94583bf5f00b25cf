# Server 2 of three on one machine; `make cluster` starts all three. On separate machines, the files would differ only
# in names and addresses (docs/cluster.md). Other settings have the defaults shown in conf/single.yaml.

server:
  name: server-2
  data_dir: rewinddb_data/cluster-2

driver:
  address: 127.0.0.1
  port: 28016

cluster:
  # Across machines, use 0.0.0.0, an `advertise` address that the others can reach, and TLS.
  address: 127.0.0.1
  port: 29016
  # Joins with a token of `rewinddb member invite`: `rewinddb serve --config conf/cluster-2.yaml --join TOKEN`,
  # or the setting `join`. The token is needed only at the first start.

http:
  address: 127.0.0.1
  port: 8081

storage:
  # Three servers share this machine's memory.
  cache_bytes: 268_435_456
