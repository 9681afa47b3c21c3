"""Restore a cluster or one table from a snapshot, a backup or a point in time."""
