"""Find what has changed since the parent backup without reading the rest.

See design/backups.md#incremental-backups.
"""
