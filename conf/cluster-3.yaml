# Server 3 of three on one machine; `make cluster` starts all three. On separate machines, the files would differ only
# in names and addresses (docs/cluster.md). Other settings have the defaults shown in conf/single.yaml.

server:
  name: server-3
  data_dir: rewinddb_data/cluster-3

driver:
  address: 127.0.0.1
  port: 28017

cluster:
  # Across machines, use 0.0.0.0, an `advertise` address that the others can reach, and TLS.
  address: 127.0.0.1
  port: 29017
  # Joins with a token of `rewinddb member invite`: `rewinddb serve --config conf/cluster-3.yaml --join TOKEN`,
  # or the setting `join`. The token is needed only at the first start.

http:
  address: 127.0.0.1
  port: 8082

storage:
  # Three servers share this machine's memory.
  cache_bytes: 268_435_456
