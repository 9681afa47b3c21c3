"""What regions add to snapshots and restores (decisions 276 and 277)."""
