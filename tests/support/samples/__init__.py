"""Sample records, messages, items and benchmark results."""
