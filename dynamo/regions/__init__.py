"""Replication of local tables between regions, and its watermarks (decisions 251 and 252)."""
