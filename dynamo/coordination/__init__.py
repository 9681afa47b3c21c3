"""Coordination of one request over N replicas (the paper's sections 4.5 and 4.6).

Start with `writes.put` and `reads.get`. The modules here serve both reads and writes:

    state, tables, identity, request_ids     what a node's coordinators share
    forwarding, batch                        pass a request to an owner; divide a batch
    admission, load_shedding, deadlines      reject a request that cannot finish in time
    contention                               tells a client that its bulk work delays others
    peers, fitness, region_health            which nodes and regions are able to answer
    load_meter, hot_keys, write_visibility   measure load, hot keys and staleness
    client_requests, item_requests           classify messages
    failures                                 the failures that several coordinators report
"""
