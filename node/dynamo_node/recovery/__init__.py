"""Quarantine, verification and recovery of a stopped node's data."""
