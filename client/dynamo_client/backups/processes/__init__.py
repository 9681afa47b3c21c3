"""Backups and restores of separate partitions in several processes."""
