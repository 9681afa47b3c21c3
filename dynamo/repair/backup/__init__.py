"""The node's side of snapshots and restores."""
