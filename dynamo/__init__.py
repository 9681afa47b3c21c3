"""The dynamo-kv library. Each layer imports only those listed before it.

The core does no I/O: `NodeCore.handle(event, now)` returns a list of effects.

    model, util      values: keys, version vectors, table settings
    ring             consistent hashing, preference lists and quorums
    records, crdt    an item's siblings and their merge; counters, sets and maps
    merkle, due      hash trees for anti-entropy; the index of expiry times
    messages         wire messages, events and effects
    component, ports the interfaces of the protocol's components and of storage
    exchanges        runs tasks that ask peers and wait for their replies
    pacing           limits the time that background work takes from requests
    coordination     sloppy quorums: puts, gets, queries and read repair
    replica          one owner's copy of an item
    repair           hinted handoff, anti-entropy, rebuilds, backups, expiry and tombstone GC
    membership       failure detection, ring and table changes, and rolling upgrades
    strong           linearizable tables (CASPaxos)
    regions          replication between regions
    security         authorization, rate limits and the audit log
    kernel           routes a node's events to the components above

The node and the client use the other packages around that core.

    toolkit          cluster.yml, processes, file readers, health checks and the staleness model
    encryption       keys and ciphers
    storage          the write-ahead log and LMDB
    wire             connections, TLS, tracing and the gRPC server
    codecs           encodings of keys and values
    operations       retry policies, and operations of several requests, such as scans
    transactions     transactional tables, their indexes and DynamoDB's items
    testing          the simulator, which runs the core in virtual time
"""
