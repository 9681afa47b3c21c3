"""Coordination of gets, queries, change streams and read repair.

Start with `get`, which is the paper's algorithm. A get passes through these modules:

    get, pending_get            ask R replicas, and respond once they have answered
    further_reads, freshness    ask more of them if one is slow or catching up
    sloppy_read                 asks fallback nodes if the owners are too few
    partial_answers             chooses among the partial responses of several coordinators
    quorum_read                 counts and merges the answers; clients use it too
    read_repair                 updates the replicas that were behind

The other modules add to that:

    grouped                     many gets in one message to each owner
    shared_records              one copy of a large record for all the gets that wait for it
    query, pages                a page of a range, merged from R replicas
    empty_partitions            extends a scan's page over empty partitions
    watch, region_cursors       a page of a change stream, collected from all members
    sampler                     measures how many reads are stale
"""
