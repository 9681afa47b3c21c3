"""Anti-entropy (Dynamo paper, section 4.7): compares Merkle trees, and repairs the differences.

In a *pass*, one owner pulls what it lacks from a co-owner. All anti-entropy consists of passes:
within a region, between regions, and for strong tables.

    service     schedules passes; `records` and `registers` add the schedules of each kind of table
    backlog     holds passes back while the node receives many missed writes
    puller      the pass itself; `local` adapts it to a peer in the same region
    tasks       runs the generators of one pass, and resumes each when its response arrives
    responder   answers the puller's requests
"""
