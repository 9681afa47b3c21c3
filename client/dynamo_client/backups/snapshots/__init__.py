"""Take a snapshot of a cluster, and define its files."""
