"""Garbage collection of tombstones, expired values, history gaps and dropped tables."""
