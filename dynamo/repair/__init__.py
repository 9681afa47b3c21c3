"""The background work that makes replicas converge, and frees their space.

    handoff        delivers hints, and moves data after a ring change
    passes         anti-entropy: compares Merkle trees, and pulls the items that differ
    anti_entropy   keeps those trees up to date, and records when they last matched
    recovery       rebuilds a node's data after a disk loss or rollback
    gc             removes tombstones, expired values and dropped tables
    backup         serves snapshots and the log, and loads restores

Read repair belongs to the coordinator (`dynamo.coordination.reads.read_repair`).
"""
