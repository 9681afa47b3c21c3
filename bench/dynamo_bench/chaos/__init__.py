"""Fault injection against real node processes under load.

    run ─┬─ schedule   the faults, drawn from a seed
         ├─ faults     applies and heals them
         ├─ nodes      `dynamo-node` processes
         ├─ members    joins and leaves, through `dynamo member`
         ├─ network    partitions and delays, by namespaces or a proxy
         ├─ load       open-loop client processes that journal every operation
         └─ checks     the simulator's checkers, applied to the journals and the replicas

Unlike the simulator (`dynamo.testing`), this covers real sockets, threads, disks and clocks.
"""
