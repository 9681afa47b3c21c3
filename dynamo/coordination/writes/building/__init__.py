"""The steps by which a coordinator turns a put and its own record into the next record.

`record_builder.build_record` chooses one of these:

    plain            the paper's write, for siblings and `lww`; start here
    crdt             a change of a CRDT document
    fast_paths       the same results with less decoding, for an overwrite and an increment

They are made of these steps:

    write            a put's inputs, its new version, and the result
    loading          decoding the record and the writer's context
    repeats          recognizing a put that was applied before
    future_stamps    noticing an `lww` value that would win only because clocks were set back
    ttl              a put's TTL, and how much of it has passed
    limits           the limits on a record's siblings, entries and bytes

No step stores or sends a record. A step refuses the put by raising `WriteRefused`,
`InvalidContext` or `CorruptData`, which `build_record` returns as a failure.
"""
