"""The index by time of the items that expiry and tombstone GC must visit.

See design/records.md#the-due-index.
"""
