# dynamo-kv cluster configuration. All settings: docs/reference/configuration.md.
#
#   dynamo-node up --config cluster.yml                all nodes on this machine, data in ./data
#   dynamo-node run --config cluster.yml --name n1     one node, in the foreground
#
# For several hosts: set a unique id (openssl rand -hex 16) and each node's address, then copy this
# file to every host. Beyond loopback, a node needs TLS; see docs/operate/deployment.md.

cluster:
  name: local
  # Peers with a different id are rejected. `local` works on one machine only: it is replaced by a
  # random id, stored in the file cluster-id next to the node directories.
  id: local
  # Q: a power of two; best at least 4 per node and 2 per worker. Cannot be changed later.
  partitions: 256

# Defaults for every node and table. durability: fsync, interval or memory.
# sloppy: use fallback nodes when owners are unreachable; false means strict quorums.
defaults:
  node: {address: 127.0.0.1, durability: fsync}
  table: {sloppy: true}

# port: native protocol, for peers and Python clients. metrics_port: Prometheus and /health.
# Optional: address; host, zone and region (failure domains); weight, workers, limits;
# listen_address and listen_port when they differ from the advertised ones (containers, NAT).
nodes:
  n1: {port: 7400, grpc_port: 7500, metrics_port: 7600, data: data/n1}
  n2: {port: 7401, grpc_port: 7501, metrics_port: 7601, data: data/n2}
  n3: {port: 7402, grpc_port: 7502, metrics_port: 7602, data: data/n3}
  n4: {port: 7403, grpc_port: 7503, metrics_port: 7603, data: data/n4}

# Tables created at the first start; afterwards use `dynamo table`.
# n: replicas; r, w: read and write quorums, which overlap when r + w > n. ttl: expiry, such as 30d.
# pr: how many of a sloppy read's r answers must come from the item's owners; by default 1.
# conflict_rule: siblings (keep concurrent writes), lww (last write wins), crdt (counters, sets and
# maps) or strong (linearizable).
tables:
  cart:     {id: 1, n: 3, r: 2, w: 2, conflict_rule: siblings, pr: 0}
  session:  {id: 2, n: 3, r: 2, w: 2, conflict_rule: lww, sloppy: false}
  catalog:  {id: 3, n: 3, r: 1, w: 2, conflict_rule: lww}
  document: {id: 7, n: 3, r: 2, w: 2, conflict_rule: crdt}
  ledger:   {id: 8, n: 3, r: 2, w: 2, conflict_rule: strong}

# A preset (lan, wan, local or test) and overrides, such as request_timeout_ms: 2000.
timing: {preset: local}

# Overrides of the size limits. Give all nodes the same.
limits: {}
