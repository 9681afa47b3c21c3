"""Garbage collection of strong items (design/strong-tables.md#collecting-deleted-items)."""
