"""Cluster membership: failure detection, ring and table changes, and rolling upgrades."""
