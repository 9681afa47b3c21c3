"""Replication of local tables between regions, and its watermarks.

See design/regions.md#shipping and design/regions.md#watermarks-and-lag.
"""
