# The cluster on which the tests in shared_cluster_project.py change users.
cluster: {name: users, id: local, partitions: 16}
nodes: {n1: {port: 7400}}
tables: {catalog: {n: 1, r: 1, w: 1}}
security: {authorization: permissive, tls: {mode: optional}}
