"""Rehearses a failure on a local copy of a cluster, with a table for each candidate.

Nothing here knows the rules by which `tune` predicts survival, or the address of a real node. The
verdicts rest on responses and on the contents of disks. See design/performance.md#rehearsals.
"""
