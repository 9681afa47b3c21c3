"""Continuous backup and point-in-time recovery.

See design/backups.md#continuous-backup and design/backups.md#restore-points.
"""
