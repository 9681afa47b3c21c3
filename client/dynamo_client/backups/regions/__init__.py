"""What regions add to snapshots and restores (design/backups.md#regions)."""
