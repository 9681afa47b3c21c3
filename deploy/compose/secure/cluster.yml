# ../cluster.yml with security on.

cluster:
  name: compose
  # Replace it (openssl rand -hex 16) before the first start if other clusters share the network.
  id: c0de0000000000000000000000000001

defaults:
  # The containers share one machine. For nodes on several, remove `host`.
  node: {port: 7400, listen_address: 0.0.0.0, host: compose, tracing: true}

# List every member: a new cluster is founded only if all of these are empty.
nodes:
  n1: {address: n1}
  n2: {address: n2}
  n3: {address: n3}

# Created at the first start; afterwards use `dynamo table`.
tables:
  cart: {n: 3, r: 2, w: 2, conflict_rule: siblings, pr: 0}
  session: {n: 3, r: 2, w: 2, conflict_rule: lww, sloppy: false}
  catalog: {n: 3, r: 1, w: 2, conflict_rule: lww}
  document: {n: 3, r: 2, w: 2, conflict_rule: crdt}
  ledger: {n: 3, r: 2, w: 2, conflict_rule: strong}

security:
  tls: {directory: /var/lib/dynamo-secrets/certs}
  authorization: required
  encryption_key_file: /var/lib/dynamo-secrets/keys
