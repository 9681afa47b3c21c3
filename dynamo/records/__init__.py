"""Item records: siblings, deduplication, expiry and their encodings."""
