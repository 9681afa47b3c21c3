"""Coordination of puts, deletes, touches and outcome lookups.

Start with `put`, which is the paper's algorithm. A put passes through these modules:

    write_window, keyed_puts, fence_guard    hold back a large put, or one that needs a check first
    put_checks                               rejects a put that is invalid or has no room
    record_builder, building/                give the value a new version in the local record
    put, pending_put                         send that record to the owners, and wait for W copies
    follow_up                                ships it to other regions, and confirms increments

The other modules add to that:

    sloppy, fallbacks, non_owner             hints, for owners that are down, full or slow
    joint_write, extra_hints                 W copies in both rings, while a partition is moving
    grouped                                  many puts in one message to each owner
    record_cache                             recent records in decoded form
    documents, counters                      the rules for changing a CRDT document
    excerpts, increments                     the same changes with less decoding
    touch                                    extends a TTL without rewriting the value
    outcomes                                 finds out whether an unanswered write was applied
"""
