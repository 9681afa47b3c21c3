"""The index by time of the items that expiry and tombstone GC must visit (decision 028)."""
